package main

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	tools "cistern/cross/build"
)

// builder compiles binaries from a copy of the source tree. Some are compiled twice, to check that the bytes
// are the same. The copy stays the same even if the tree is edited meanwhile.
type builder struct {
	source tools.Source // the copy
	dir    string       // temporary folder with the copy
}

func newBuilder(source tools.Source) (*builder, error) {
	dir, err := os.MkdirTemp("", "cistern-release-")
	if err != nil {
		return nil, err
	}
	b := &builder{source: source, dir: dir}
	b.source.Root = filepath.Join(dir, "first")
	if err := copyTree(b.source.Root, source.Root); err != nil {
		b.close()
		return nil, fmt.Errorf("copying %s: %w", source.Root, err)
	}
	return b, nil
}

func (b *builder) close() { os.RemoveAll(b.dir) }

// notSource are folders at the top of the tree that have no source.
var notSource = map[string]bool{".git": true, "build": true, "cistern-data": true}

// copyTree copies files and folders. It skips links: the source tree has none.
func copyTree(to, from string) error {
	return filepath.WalkDir(from, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name, err := filepath.Rel(from, path)
		if err != nil {
			return err
		}
		switch {
		case d.IsDir() && notSource[name]:
			return filepath.SkipDir
		case d.IsDir():
			return os.MkdirAll(filepath.Join(to, name), 0o755)
		case !d.Type().IsRegular():
			return nil
		}
		b, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		return os.WriteFile(filepath.Join(to, name), b, 0o644)
	})
}

// name returns the file name of a target's binary.
func (b *builder) name(t target) string { return "cistern_" + b.source.Version + "_" + t.name }

// compile compiles the agent for a target.
func (b *builder) compile(ctx context.Context, t target, binary string, env ...string) error {
	if err := b.source.Build(ctx, append(env, t.env...), binary, tools.Agent); err != nil {
		return fmt.Errorf("%s: %w", t.name, err)
	}
	return nil
}
