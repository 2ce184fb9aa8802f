// Package boltfile opens bbolt files that may have been corrupted on disk.
//
// Given a corrupt file, bbolt either panics or reads a mapped page past the end of the file, which kills the
// process. This package returns [ErrDamaged] instead. Start with [Open].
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

// ErrDamaged is returned if part of the file is missing or corrupt.
var ErrDamaged = errors.New("damaged")

// pageBytes is the file's page size, even on boards with larger memory pages.
const pageBytes = 4096

// minBytes is the size of an empty file: two meta pages.
const minBytes = 2 * pageBytes

// lockTimeout is how long Open waits for another process to close the file.
const lockTimeout = 2 * time.Second

// Open opens the file at path, creating it with the given buckets if necessary. It reads every key in order
// to detect missing pages. bbolt does not checksum values, so the caller must add its own checksums.
//
// It returns [ErrDamaged] if the file is corrupt or lacks one of the buckets, and a descriptive error if
// another process has it open. Other errors come from the file system.
func Open(path string, buckets ...string) (*File, error) {
	// Sync the directory, or a power loss could remove the new directory or the new file.
	dir := filepath.Dir(path)
	if err := errors.Join(atomicfile.MkdirAll(dir, 0o700), atomicfile.SyncDir(dir)); err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	switch info, err := os.Stat(path); {
	case errors.Is(err, os.ErrNotExist):
		if err := create(path, buckets); err != nil {
			return nil, fmt.Errorf("create %s: %w", path, err)
		}
	case err == nil && info.Size() < minBytes: // bbolt would reinitialize an empty file
		return nil, fmt.Errorf("open %s: file is only %d bytes: %w", path, info.Size(), ErrDamaged)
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
	writeMu sync.Mutex  // held during Update and Close, because bbolt may never release its own lock
	broken  atomic.Bool // Update found corruption, and bbolt may hold its locks forever
}

// errBroken is returned by all calls after an Update has found corruption.
var errBroken = fmt.Errorf("closed after an earlier write found damage: %w", ErrDamaged)

// View runs fn in a read-only transaction, like [bolt.DB.View]. It returns [ErrDamaged] if the file is
// corrupt.
func (f *File) View(fn func(*bolt.Tx) error) error {
	if f.broken.Load() {
		return errBroken
	}
	return Guard(func() error { return f.db.View(fn) })
}

// Update runs fn in a read-write transaction, like [bolt.DB.Update]. It returns [ErrDamaged] if the file is
// corrupt. All later calls to View and Update then fail with the same error, because bbolt may still hold its
// locks.
func (f *File) Update(fn func(*bolt.Tx) error) error {
	f.writeMu.Lock()
	defer f.writeMu.Unlock()
	if f.broken.Load() {
		return errBroken
	}
	err := Guard(func() error { return f.db.Update(fn) })
	if errors.Is(err, ErrDamaged) {
		f.broken.Store(true)
	}
	return err
}

// Close closes the file. If an Update has found corruption, Close returns nil and the file stays open until
// the process exits. Otherwise it returns [ErrDamaged] if bbolt panics, or an error from the file system.
func (f *File) Close() error {
	f.writeMu.Lock()
	defer f.writeMu.Unlock()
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
		return nil, errors.New("another process has it open")
	case errors.Is(err, bolterrors.ErrInvalid), errors.Is(err, bolterrors.ErrChecksum), errors.Is(err, bolterrors.ErrVersionMismatch):
		return nil, fmt.Errorf("%w: %w", err, ErrDamaged)
	}
	return db, err
}

// options returns the options for a small file on flash storage. The freelist is stored in the file.
// Otherwise bbolt would rebuild it on a separate goroutine, where a corrupt page would kill the process.
func options() *bolt.Options {
	return &bolt.Options{Timeout: lockTimeout, FreelistType: bolt.FreelistMapType, PageSize: pageBytes, InitialMmapSize: 1 << 20}
}

// create writes the file atomically, because a power loss while bbolt initializes a file would leave it
// incomplete.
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

// readKeys reads every key in order to detect missing pages.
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

// Guard runs fn and returns its error, or [ErrDamaged] if bbolt panics or reads an unmapped page.
func Guard(fn func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("bbolt: %v: %w", r, ErrDamaged)
		}
	}()
	return fn()
}
