package vfs

import (
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

func (o osFS) Free(dir string) (int64, error) {
	var st unix.Statfs_t
	err := unix.Statfs(dir, &st)
	if parent := filepath.Dir(dir); err == unix.ENOENT && parent != dir { // dir does not exist yet
		return o.Free(parent)
	}
	if err != nil {
		return 0, &os.PathError{Op: "statfs", Path: dir, Err: err}
	}
	return int64(st.Bavail) * int64(st.Bsize), nil
}

// Sync calls fdatasync. fsync would need a second flush to store the new mtime in the file system's journal.
func (f *osFile) Sync() error {
	for {
		err := unix.Fdatasync(f.fd)
		if err == nil {
			return nil
		}
		if err != unix.EINTR {
			return &os.PathError{Op: "fdatasync", Path: f.Name(), Err: err}
		}
	}
}

// Allocate implements Allocator.
func (f *osFile) Allocate(size int64) error {
	return os.NewSyscallError("fallocate", unix.Fallocate(f.fd, 0, 0, size))
}

// ReadMemory implements MemoryReader using the page cache. On a file system that cannot tell whether the data
// is cached, it does an ordinary read.
func (f *osFile) ReadMemory(b []byte, off int64) (ok bool, err error) {
	n, err := unix.Preadv2(f.fd, [][]byte{b}, off, unix.RWF_NOWAIT)
	switch err {
	case nil:
		return n == len(b), nil
	case unix.EAGAIN, unix.EINTR:
		return false, nil
	}
	_, err = f.ReadAt(b, off)
	return true, err
}

func (f *osFile) DropCache() error {
	if err := unix.Fadvise(f.fd, 0, 0, unix.FADV_DONTNEED); err != nil {
		return &os.PathError{Op: "fadvise", Path: f.Name(), Err: err}
	}
	return nil
}
