// Package vfs has the file operations that the journal needs: [FS] and [File].
//
// [OS] is the real file system. Package vfstest has file systems that fail or
// lose power, for tests.
//
// The journal assumes only this of a device:
//
//   - Writes survive a power cut once Sync has returned nil.
//   - After a power cut, an unsynced write may be there completely, partly (in
//     sectors of 512 bytes) or not at all, independent of other writes.
//   - A write changes no byte outside its own pages of 4 KiB, even if it is torn.
//   - A new or renamed name survives once SyncDir of its folder has returned nil.
package vfs

import "io"

// PageSize is the unit in which flash and page cache are written.
const PageSize = 4096

// FS is a file system. Names are paths, as in package os.
type FS interface {
	// Create creates a file for reading and writing. It fails with fs.ErrExist if
	// the name exists.
	Create(name string) (File, error)
	// Open opens an existing file for reading and writing.
	Open(name string) (File, error)
	// OpenRead opens an existing file for reading.
	OpenRead(name string) (File, error)
	Rename(from, to string) error
	Remove(name string) error
	MkdirAll(dir string) error
	// List returns the names (not paths) in dir, sorted.
	List(dir string) ([]string, error)
	// SyncDir makes creations, renames and removals in dir durable.
	SyncDir(dir string) error
	// Free returns the free space in the file system of dir, in bytes.
	Free(dir string) (int64, error)
	// Lock locks a file until the lock is closed, and creates the file if needed. It
	// fails with ErrLocked if the file is locked, by this process or another one.
	Lock(name string) (io.Closer, error)
}

// File is one open file. ReadAt and WriteAt may be called from several
// goroutines at once.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	// Sync makes earlier writes and the size durable (fdatasync). After an error, any
	// write since the last successful Sync may be lost, even if the next Sync succeeds.
	Sync() error
	// Size returns the length in bytes.
	Size() (int64, error)
	// DropCache makes later reads come from the device instead of memory.
	DropCache() error
}

// Allocator is a File that can reserve space without writing it.
type Allocator interface {
	File
	// Allocate makes an empty file size bytes long. They read as zeros, and have room on the device. Not every file system can do so.
	Allocate(size int64) error
}

// MemoryReader is a File that can read from memory only.
type MemoryReader interface {
	File
	// ReadMemory is like ReadAt. It returns false if some of the bytes are only on the device.
	ReadMemory(b []byte, off int64) (ok bool, err error)
}

// ReadMemory calls the method of f, if it has one.
func ReadMemory(f File, b []byte, off int64) (ok bool, err error) {
	if m, isReader := f.(MemoryReader); isReader {
		return m.ReadMemory(b, off)
	}
	return false, nil
}
