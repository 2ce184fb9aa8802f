// Package boltfile opens bbolt files that flash may have damaged.
//
// On a damaged file, bbolt panics, or reads a mapped page beyond the end of the file, which
// ends the process. This package returns ErrDamaged instead. Begin with Open.
package boltfile

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"cistern/gossip/base/atomicfile"
)

// ErrDamaged is returned if a part of the file is missing or changed.
var ErrDamaged = errors.New("damaged")

// pageBytes is the page size of the file, also on boards whose memory has larger pages.
const pageBytes = 4096

// bytesMin is the size of an empty file: two meta pages.
const bytesMin = 2 * pageBytes

// lockWait is how long Open waits for another process to close the file.
const lockWait = 2 * time.Second

// Open opens the file at path, or creates it with these buckets. It reads all keys, so
// that it finds missing pages. bbolt has no checksums of values: the caller has to add them.
//
// The error is ErrDamaged for a damaged file, and names the reason if another process has
// opened the file.
func Open(path string, buckets ...string) (*File, error) {
	// Sync the folder, or a power cut could remove the new folder or the new file.
	dir := filepath.Dir(path)
	if err := errors.Join(atomicfile.MkdirAll(dir, 0o700), atomicfile.SyncDir(dir)); err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	switch info, err := os.Stat(path); {
	case errors.Is(err, os.ErrNotExist):
		if err := create(path, buckets); err != nil {
			return nil, fmt.Errorf("create %s: %w", path, err)
		}
	case err == nil && info.Size() < bytesMin: // bbolt would initialise an empty file again
		return nil, fmt.Errorf("open %s: it has %d bytes: %w", path, info.Size(), ErrDamaged)
	}
	db, err := open(path)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	f := &File{db: db}
	if err := f.readKeys(buckets); err != nil {
		return nil, fmt.Errorf("open %s: %w", path, errors.Join(err, f.Close()))
	}
	return f, nil
}

// File is an open bbolt file. Its methods are safe for concurrent use.
type File struct {
	db      *bolt.DB
	writing sync.Mutex  // held during Update and Close. bbolt may never release its own lock
	broken  atomic.Bool // Update has found damage. bbolt may hold its locks for ever
}

// errBroken is returned by all calls after an Update that found damage.
var errBroken = fmt.Errorf("closed after an earlier write found damage: %w", ErrDamaged)

// View runs fn in a read-only transaction: see bolt.DB.View.
func (f *File) View(fn func(*bolt.Tx) error) error {
	if f.broken.Load() {
		return errBroken
	}
	return Guard(func() error { return f.db.View(fn) })
}

// Update runs fn in a transaction: see bolt.DB.Update. After an Update that has found damage,
// all calls fail, since bbolt may still hold its locks.
func (f *File) Update(fn func(*bolt.Tx) error) error {
	f.writing.Lock()
	defer f.writing.Unlock()
	if f.broken.Load() {
		return errBroken
	}
	err := Guard(func() error { return f.db.Update(fn) })
	if errors.Is(err, ErrDamaged) {
		f.broken.Store(true)
	}
	return err
}

// Close closes the file. After an Update that has found damage, the file stays open until the
// process ends.
func (f *File) Close() error {
	f.writing.Lock()
	defer f.writing.Unlock()
	if f.broken.Load() {
		return nil
	}
	return Guard(f.db.Close)
}

// Stats returns bbolt's statistics.
func (f *File) Stats() bolt.Stats { return f.db.Stats() }

func open(path string) (db *bolt.DB, err error) {
	err = Guard(func() (err error) {
		db, err = bolt.Open(path, 0o600, options())
		return err
	})
	switch {
	case errors.Is(err, bolterrors.ErrTimeout):
		return nil, errors.New("another process has opened it")
	case errors.Is(err, bolterrors.ErrInvalid), errors.Is(err, bolterrors.ErrChecksum), errors.Is(err, bolterrors.ErrVersionMismatch):
		return nil, fmt.Errorf("%w: %w", err, ErrDamaged)
	}
	return db, err
}

// options returns the options for a small file on flash. The free list is stored in the file.
// Otherwise bbolt would scan for it on a goroutine of its own, where a damaged page ends the process.
func options() *bolt.Options {
	return &bolt.Options{Timeout: lockWait, FreelistType: bolt.FreelistMapType, PageSize: pageBytes, InitialMmapSize: 1 << 20}
}

// create writes the file atomically. A power cut while bbolt initialises a file would leave it incomplete.
func create(path string, buckets []string) error {
	return atomicfile.Write(path, func(f *os.File) error {
		db, err := open(f.Name())
		if err != nil {
			return err
		}
		err = db.Update(func(tx *bolt.Tx) error {
			for _, b := range buckets {
				if _, err := tx.CreateBucketIfNotExists([]byte(b)); err != nil {
					return err
				}
			}
			return nil
		})
		return errors.Join(err, db.Close())
	})
}

// readKeys reads all keys, and so finds missing pages.
func (f *File) readKeys(buckets []string) error {
	return f.View(func(tx *bolt.Tx) error {
		for _, name := range buckets {
			b := tx.Bucket([]byte(name))
			if b == nil {
				return fmt.Errorf("bucket %q is missing: %w", name, ErrDamaged)
			}
			if err := b.ForEach(func(_, _ []byte) error { return nil }); err != nil {
				return err
			}
		}
		return nil
	})
}

// Guard runs fn, and returns ErrDamaged if bbolt panics or reads an unmapped page.
func Guard(fn func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("bbolt: %v: %w", r, ErrDamaged)
		}
	}()
	return fn()
}
