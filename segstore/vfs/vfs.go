// Package vfs defines the file operations that the journal needs, as the interfaces [FS] and [File].
//
// [OS] is the real file system. For tests, package vfstest provides file systems that fail or lose power.
//
// The journal makes only these assumptions about a device:
//
//   - A write survives a power failure once Sync has returned nil.
//   - After a power failure, an unsynced write may be present completely, partially (in 512-byte sectors) or
//     not at all, independently of other writes.
//   - A write never changes bytes outside its own 4 KiB pages, even if it is torn.
//   - A new or renamed file keeps its name once SyncDir on its directory has returned nil.
package vfs

import "io"

// PageSize is the unit in which the disk and the page cache are written.
const PageSize = 4096

// FS is a file system. Names are paths, and errors are those of package os unless noted otherwise.
type FS interface {
	// Create creates a file for reading and writing. It fails with [fs.ErrExist] if the file already exists.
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
	// Lock locks a file, creating it if necessary, until the returned Closer is closed. It fails with
	// [ErrLocked] if this or another process already holds the lock.
	Lock(name string) (io.Closer, error)
}

// File is an open file. ReadAt and WriteAt are safe for concurrent use.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	// Sync makes earlier writes and the file size durable (fdatasync). After an error, any write since the
	// last successful Sync may be lost, even if the next Sync succeeds.
	Sync() error
	// Size returns the length in bytes.
	Size() (int64, error)
	// DropCache makes later reads come from the device instead of memory.
	DropCache() error
}

// Allocator is a File that can reserve space without writing it.
type Allocator interface {
	File
	// Allocate extends an empty file to size bytes, which read as zeros and are reserved on the device. Not
	// every file system supports it.
	Allocate(size int64) error
}

// MemoryReader is a File that can read cached data without accessing the device.
type MemoryReader interface {
	File
	// ReadMemory is like ReadAt but returns false if some of the bytes are only on the device.
	ReadMemory(b []byte, off int64) (ok bool, err error)
}

// ReadMemory calls f.ReadMemory if f is a [MemoryReader], and returns false otherwise. Errors come from the
// file system.
func ReadMemory(f File, b []byte, off int64) (ok bool, err error) {
	if m, isReader := f.(MemoryReader); isReader {
		return m.ReadMemory(b, off)
	}
	return false, nil
}
