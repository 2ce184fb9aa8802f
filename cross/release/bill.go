package main

import (
	"context"
	"crypto/sha256"
	"os"

	"cistern/cross/licence"
)

// bill is the bill of materials of one binary.
type bill struct {
	name    string // file name
	version string
	commit  string
	target  string
	seconds int64             // time of the commit
	sum     [sha256.Size]byte // of the file
	terms   licence.Terms
	parts   []licence.Part // modules and the standard library, by path
}

// bill makes the bill of materials of a binary.
func (b *builder) bill(ctx context.Context, t target, binary string) (bill, error) {
	content, err := os.ReadFile(binary)
	if err != nil {
		return bill{}, err
	}
	bom := bill{
		name: b.name(t), version: b.source.Version, commit: b.source.Commit, target: t.name, seconds: b.source.Seconds,
		sum: sha256.Sum256(content),
	}
	if bom.terms, err = licence.Read(b.source.Root); err != nil {
		return bill{}, err
	}
	bom.parts, err = licence.Parts(ctx, binary, b.source.Go)
	return bom, err
}

// add adds the parts of another binary.
func (b *bill) add(more bill) {
	b.terms, b.version = more.terms, more.version
	b.parts = licence.Merge(b.parts, more.parts)
}
