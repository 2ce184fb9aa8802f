package export

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/transfer"
	"cistern/gossip/metadata"
	"cistern/segstore/vfs"
)

// ManifestName is the name of the manifest in an export's directory.
const ManifestName = "manifest.json"

const (
	manifestVersion  = 1
	formatKafka      = "kafka" // the files are Kafka log segments
	maxManifestBytes = 16 << 20
	partialSuffix    = ".partial" // suffix of a manifest that is being written
)

// Move is the state of a move, which says whether the exporting gateway still drains the records.
type Move string

// States of a move.
const (
	Copied  Move = ""        // not moved; the gateway drains them
	Pending Move = "pending" // the gateway may still drain them
	Done    Move = "done"    // the gateway's drain skips them
)

// Manifest lists the partitions and files of an export. Its JSON form is a stable interface: fields may be
// added, but are never renamed.
//
// Its JSON is stored in exports, so the keys must not change.
type Manifest struct {
	Version  int    `json:"version"`
	ID       string `json:"id"` // random
	Format   string `json:"format"`
	Producer string `json:"producer"` // name of the exporting application
	transfer.Origin
	Created    time.Time    `json:"created"`
	Move       Move         `json:"move,omitempty"`
	Partitions []*Partition `json:"partitions"`
}

// Partition is one partition of an export.
type Partition struct {
	Stream      string `json:"stream"`
	Partition   int32  `json:"partition"`
	FirstOffset int64  `json:"first_offset"`
	NextOffset  int64  `json:"next_offset"` // the last offset plus 1
	Records     int64  `json:"records"`
	Bytes       int64  `json:"bytes"`
	SiteOnly    bool   `json:"site_only,omitempty"` // the gateway does not drain the stream
	// InDoubt is true if the gateway may also have sent the first records upstream.
	InDoubt bool            `json:"in_doubt,omitempty"`
	Lost    []transfer.Span `json:"lost,omitempty"` // records that could not be read
	// Drained lists the records that the gateway sent upstream before the move finished. They are not
	// imported.
	Drained []transfer.Span `json:"drained,omitempty"`
	// Move becomes Pending before the drain is asked to skip the records, and Done once it has responded.
	Move  Move    `json:"move,omitempty"`
	Files []*File `json:"files"`
}

// Covers reports whether one of the ranges contains offset.
func Covers(all []transfer.Span, offset int64) bool {
	return slices.ContainsFunc(all, func(s transfer.Span) bool { return s.FirstOffset <= offset && offset <= s.LastOffset })
}

// File is one file of a partition. Name is relative to the export's directory.
type File struct {
	Name        string `json:"name"`
	FirstOffset int64  `json:"first_offset"`
	NextOffset  int64  `json:"next_offset"`
	Records     int64  `json:"records"`
	Bytes       int64  `json:"bytes"`
	SHA256      string `json:"sha256"`
}

// ID returns the partition's ID.
func (p *Partition) ID() metadata.PartitionID {
	return metadata.PartitionID{Stream: p.Stream, Partition: p.Partition}
}

// setDrained sets Drained to all records outside the given ranges.
func (p *Partition) setDrained(skipped []drain.Range) {
	next := p.FirstOffset
	for _, r := range append(skipped, drain.Range{From: p.NextOffset, To: p.NextOffset}) {
		if r.From > next {
			p.Drained = append(p.Drained, transfer.Span{FirstOffset: next, LastOffset: r.From - 1})
		}
		next = max(next, r.To)
	}
}

// Size returns the total number of records and bytes across all partitions.
func (m *Manifest) Size() (records, bytes int64) {
	for _, p := range m.Partitions {
		records += p.Records
		bytes += p.Bytes
	}
	return records, bytes
}

// ReadManifest reads the manifest of the export in dir. It returns [fs.ErrNotExist] if the export is
// incomplete. It also fails if the manifest is malformed or has an unknown version or format.
func ReadManifest(dir string) (*Manifest, error) { return readManifest(vfs.OS, dir) }

func readManifest(fsys vfs.FS, dir string) (*Manifest, error) {
	f, err := fsys.OpenRead(filepath.Join(dir, ManifestName))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	m := new(Manifest)
	err = json.NewDecoder(io.NewSectionReader(f, 0, maxManifestBytes)).Decode(m)
	if err == nil {
		err = m.validate()
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", filepath.Join(dir, ManifestName), err)
	}
	return m, nil
}

// validate returns an error if the manifest has an unknown format or lists files outside the export's
// directory. The records themselves are checked by the importing gateway.
func (m *Manifest) validate() error {
	switch {
	case m.Version != manifestVersion:
		return fmt.Errorf("version %d, but this binary only supports %d: it was written by a newer release", m.Version, manifestVersion)
	case m.Format != formatKafka:
		return fmt.Errorf("the format is %q; only %s can be imported", m.Format, formatKafka)
	}
	for _, p := range m.Partitions {
		if p == nil || slices.ContainsFunc(p.Files, func(f *File) bool { return f == nil || !filepath.IsLocal(f.Name) }) {
			return errors.New("a partition is missing, or one of its files is outside the export")
		}
	}
	return nil
}

// writeManifest atomically creates or replaces the manifest in dir. A power cut leaves either the old one or
// the new one.
func writeManifest(fsys vfs.FS, dir string, m *Manifest) error {
	b, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return err
	}
	path := filepath.Join(dir, ManifestName)
	if err := fsys.Remove(path + partialSuffix); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	f, err := fsys.Create(path + partialSuffix)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(append(b, '\n'), 0)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := fsys.Rename(path+partialSuffix, path); err != nil {
		return err
	}
	return fsys.SyncDir(dir)
}
