package export

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"time"

	"cistern/bridge/transfer"
	"cistern/segstore/vfs"
)

// fileBytes is the size at which a file is closed and the partition rolls over to a new one. Tests lower it.
var fileBytes int64 = 64 << 20

// maxLost is the maximum number of lost ranges that the manifest lists per partition.
const maxLost = 100

// Options configures Export.
type Options struct {
	Dir      string // created if it does not exist; must be empty
	Producer string // name of the exporting application, for the manifest
	Query    transfer.Query
	Progress func(bytes int64) // called with the size of each write
	FS       vfs.FS            // the file system that contains Dir
}

var (
	// ErrNotEmpty is returned if the directory contains other files.
	ErrNotEmpty = errors.New("the directory is not empty")
	// ErrNotMoved is returned if the files are complete but the move failed.
	ErrNotMoved = errors.New("the records are exported, but the gateway may still drain them")
)

// Export writes the records that match o.Query to o.Dir. If there are none, it writes nothing and returns a
// manifest without partitions. If o.Dir contains an export with an unfinished move, Export just completes
// that move.
//
// It returns [ErrNotEmpty] if o.Dir is not empty, [ErrDamaged] if the files of a move fail verification, and
// [ErrNotMoved] if the files were written but the move failed. Other errors come from the source or the file
// system.
func Export(ctx context.Context, from Source, o Options) (*Manifest, error) {
	m, err := readManifest(o.FS, o.Dir)
	if err != nil || m.Move != Pending || !o.Query.Move {
		if m, err = o.write(ctx, from); err != nil || m.Move != Pending {
			return m, err
		}
	}
	if err := o.move(ctx, from, m); err != nil {
		return m, fmt.Errorf("%w: %w", ErrNotMoved, err)
	}
	return m, nil
}

// write writes all files and the manifest.
func (o *Options) write(ctx context.Context, from Source) (*Manifest, error) {
	m := &Manifest{Version: manifestVersion, ID: fmt.Sprintf("%016x", rand.Uint64()), Format: formatKafka, Producer: o.Producer,
		Created: time.Now().UTC().Truncate(time.Millisecond)}
	w := &writer{Options: o, m: m}
	err := from.Export(ctx, o.Query, w.add)
	if err = errors.Join(err, w.finish()); err != nil || len(m.Partitions) == 0 {
		return m, err
	}
	if o.Query.Move {
		m.Move = Pending
		if err := m.verify(o.FS, o.Dir); err != nil { // the files will be the only copy
			return m, err
		}
	}
	return m, writeManifest(o.FS, o.Dir, m)
}

// move makes the gateway's drain skip the exported records, one partition at a time.
func (o *Options) move(ctx context.Context, from Source, m *Manifest) error {
	for _, p := range m.Partitions {
		if p.Move == Done {
			continue
		}
		retrying := p.Move == Pending
		p.Move = Pending
		if err := writeManifest(o.FS, o.Dir, m); err != nil {
			return err
		}
		result, err := from.Move(ctx, transfer.MoveRequest{Store: m.Store, Export: m.ID, Partition: p.ID(), To: p.NextOffset})
		if err != nil {
			return err
		}
		p.InDoubt, p.Move = result.InDoubt, Done
		if retrying && len(result.Skipped) == 0 {
			p.InDoubt = true // either the previous attempt skipped the records or the gateway drained them
		} else {
			p.setDrained(result.Skipped)
		}
	}
	m.Move = Done
	return writeManifest(o.FS, o.Dir, m)
}

// writer writes the files of an export.
type writer struct {
	*Options
	m    *Manifest
	p    *Partition // the current partition; nil before the first fragment
	f    *File      // the current file of p
	file vfs.File   // the open handle for f, or nil
	sum  hash.Hash  // checksum of f
}

// add writes one fragment. The fragments of a partition arrive consecutively.
func (w *writer) add(frag *transfer.Fragment) error {
	if w.p == nil {
		w.m.Origin = frag.Origin
		if err := w.prepare(); err != nil {
			return err
		}
	}
	if w.p == nil || w.p.ID() != frag.Partition {
		if err := w.finish(); err != nil {
			return err
		}
		w.p = &Partition{Stream: frag.Partition.Stream, Partition: frag.Partition.Partition, SiteOnly: frag.SiteOnly, FirstOffset: frag.First, Files: []*File{}}
		w.m.Partitions = append(w.m.Partitions, w.p)
	}
	w.p.NextOffset = frag.Next
	if frag.Lost != "" {
		if len(w.p.Lost) < maxLost {
			w.p.Lost = append(w.p.Lost, transfer.Span{FirstOffset: frag.First, LastOffset: frag.Next - 1, Cause: frag.Lost})
		}
		return nil
	}
	if w.file == nil || w.f.Bytes >= fileBytes {
		if err := errors.Join(w.finish(), w.begin(frag.First)); err != nil {
			return err
		}
	}
	if _, err := w.file.WriteAt(frag.Batches, w.f.Bytes); err != nil {
		return err
	}
	w.sum.Write(frag.Batches)
	size := int64(len(frag.Batches))
	w.f.NextOffset, w.f.Records, w.f.Bytes = frag.Next, w.f.Records+frag.Records, w.f.Bytes+size
	w.p.Records, w.p.Bytes = w.p.Records+frag.Records, w.p.Bytes+size
	w.Progress(size)
	return nil
}

// prepare creates the directory. It returns ErrNotEmpty if the directory is not empty.
func (w *writer) prepare() error {
	// Sync the parent so that the new directory survives a power cut.
	if err := errors.Join(w.FS.MkdirAll(w.Dir), w.FS.SyncDir(filepath.Dir(w.Dir))); err != nil {
		return err
	}
	if names, err := w.FS.List(w.Dir); err != nil || len(names) > 0 {
		return cmp.Or(err, fmt.Errorf("%s: %w", w.Dir, ErrNotEmpty))
	}
	return nil
}

// begin creates the partition's next file.
func (w *writer) begin(first int64) (err error) {
	w.f = &File{Name: fmt.Sprintf("%s-%d/%020d.log", w.p.Stream, w.p.Partition, first), FirstOffset: first}
	w.p.Files, w.sum = append(w.p.Files, w.f), sha256.New()
	if strings.ContainsAny(w.p.Stream, `/\`) { // this may run as root, so a gateway must not be able to choose where it writes
		return fmt.Errorf("the gateway sent the invalid stream name %.80q", w.p.Stream)
	}
	path := filepath.Join(w.Dir, w.f.Name)
	if err := w.FS.MkdirAll(filepath.Dir(path)); err != nil {
		return err
	}
	w.file, err = w.FS.Create(path)
	return err
}

// finish syncs and closes the current file, and syncs its directories.
func (w *writer) finish() error {
	if w.file == nil {
		return nil
	}
	w.f.SHA256 = hex.EncodeToString(w.sum.Sum(nil))
	err := errors.Join(w.file.Sync(), w.file.Close(), w.FS.SyncDir(filepath.Join(w.Dir, filepath.Dir(w.f.Name))), w.FS.SyncDir(w.Dir))
	w.file = nil
	return err
}
