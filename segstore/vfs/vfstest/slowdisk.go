package vfstest

import (
	"sync"
	"time"

	"cistern/segstore/vfs"
)

// SlowDisk delays the writes and flushes of the underlying file system to simulate an SD card. An operation
// starts only when all earlier ones have finished. Reads are delayed only if SlowReads is set.
//
// Set the delays before first use. They include the time that the underlying file system takes.
type SlowDisk struct {
	vfs.FS
	PerWrite time.Duration // for every write, in addition to PerPage
	PerPage  time.Duration // for every 4 KiB page that a write touches
	PerFlush time.Duration // for every Sync and SyncDir

	SlowReads bool // reads take as long as writes, as if nothing were cached

	mu        sync.Mutex
	busyUntil time.Time // when all operations so far will have finished
}

// NewSlowDisk wraps under with the delays of a typical SD card.
func NewSlowDisk(under vfs.FS) *SlowDisk {
	return &SlowDisk{
		FS:       under,
		PerWrite: 200 * time.Microsecond,
		PerPage:  100 * time.Microsecond,
		PerFlush: 4 * time.Millisecond,
	}
}

// SetFlush changes PerFlush while the file system is in use.
func (d *SlowDisk) SetFlush(cost time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.PerFlush = cost
}

// flush schedules a flush and returns the time at which it will finish.
func (d *SlowDisk) flush() (done time.Time) {
	d.mu.Lock()
	cost := d.PerFlush
	d.mu.Unlock()
	return d.schedule(cost)
}

// schedule schedules an operation that takes cost and returns the time at which it will finish.
func (d *SlowDisk) schedule(cost time.Duration) (done time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if now := time.Now(); d.busyUntil.Before(now) {
		d.busyUntil = now
	}
	d.busyUntil = d.busyUntil.Add(cost)
	return d.busyUntil
}

// Create implements vfs.FS.
func (d *SlowDisk) Create(name string) (vfs.File, error) { return d.wrap(d.FS.Create(name)) }

// Open implements vfs.FS.
func (d *SlowDisk) Open(name string) (vfs.File, error) { return d.wrap(d.FS.Open(name)) }

// OpenRead implements vfs.FS.
func (d *SlowDisk) OpenRead(name string) (vfs.File, error) { return d.wrap(d.FS.OpenRead(name)) }

func (d *SlowDisk) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return &slowFile{File: f, disk: d}, nil
}

// SyncDir implements vfs.FS.
func (d *SlowDisk) SyncDir(dir string) error {
	done := d.flush()
	err := d.FS.SyncDir(dir)
	time.Sleep(time.Until(done))
	return err
}

// slowFile is an open file of a SlowDisk.
type slowFile struct {
	vfs.File
	disk *SlowDisk
}

// WriteAt implements vfs.File.
func (f *slowFile) WriteAt(b []byte, off int64) (int, error) {
	done := f.disk.schedule(f.disk.PerWrite + time.Duration(pagesTouched(off, len(b)))*f.disk.PerPage)
	n, err := f.File.WriteAt(b, off)
	time.Sleep(time.Until(done))
	return n, err
}

// ReadAt implements vfs.File.
func (f *slowFile) ReadAt(b []byte, off int64) (int, error) {
	if f.disk.SlowReads {
		done := f.disk.schedule(f.disk.PerWrite + time.Duration(pagesTouched(off, len(b)))*f.disk.PerPage)
		defer func() { time.Sleep(time.Until(done)) }()
	}
	return f.File.ReadAt(b, off)
}

// ReadMemory implements vfs.MemoryReader.
func (f *slowFile) ReadMemory(b []byte, off int64) (ok bool, err error) {
	if f.disk.SlowReads {
		return false, nil
	}
	return vfs.ReadMemory(f.File, b, off)
}

// Sync implements vfs.File.
func (f *slowFile) Sync() error {
	done := f.disk.flush()
	err := f.File.Sync()
	time.Sleep(time.Until(done))
	return err
}

// pagesTouched returns the number of pages that the bytes off through off+n-1 span.
func pagesTouched(off int64, n int) int64 {
	if n == 0 {
		return 0
	}
	return (off+int64(n)-1)/vfs.PageSize - off/vfs.PageSize + 1
}
