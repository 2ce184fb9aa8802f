package vfstest

import (
	"sync"
	"time"

	"cistern/segstore/vfs"
)

// SlowCard delays the writes and flushes of the underlying file system to simulate an SD card. An operation
// starts only when all earlier ones have finished. Reads are delayed only if SlowReads is set.
//
// Set the delays before first use. They include the time that the underlying file system takes.
type SlowCard struct {
	vfs.FS
	PerWrite time.Duration // for every write, in addition to PerPage
	PerPage  time.Duration // for every 4 KiB page that a write touches
	PerFlush time.Duration // for every Sync and SyncDir

	SlowReads bool // reads take as long as writes, as if nothing were cached

	mu   sync.Mutex
	free time.Time // when all operations so far will have finished
}

// NewSlowCard wraps under with the delays of a typical SD card.
func NewSlowCard(under vfs.FS) *SlowCard {
	return &SlowCard{
		FS:       under,
		PerWrite: 200 * time.Microsecond,
		PerPage:  100 * time.Microsecond,
		PerFlush: 4 * time.Millisecond,
	}
}

// SetFlush changes PerFlush while the file system is in use.
func (c *SlowCard) SetFlush(cost time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.PerFlush = cost
}

// flush schedules a flush and returns the time at which it will finish.
func (c *SlowCard) flush() (done time.Time) {
	c.mu.Lock()
	cost := c.PerFlush
	c.mu.Unlock()
	return c.work(cost)
}

// work schedules an operation that takes cost and returns the time at which it will finish.
func (c *SlowCard) work(cost time.Duration) (done time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now := time.Now(); c.free.Before(now) {
		c.free = now
	}
	c.free = c.free.Add(cost)
	return c.free
}

// Create implements vfs.FS.
func (c *SlowCard) Create(name string) (vfs.File, error) { return c.wrap(c.FS.Create(name)) }

// Open implements vfs.FS.
func (c *SlowCard) Open(name string) (vfs.File, error) { return c.wrap(c.FS.Open(name)) }

// OpenRead implements vfs.FS.
func (c *SlowCard) OpenRead(name string) (vfs.File, error) { return c.wrap(c.FS.OpenRead(name)) }

func (c *SlowCard) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return &slowFile{File: f, card: c}, nil
}

// SyncDir implements vfs.FS.
func (c *SlowCard) SyncDir(dir string) error {
	done := c.flush()
	err := c.FS.SyncDir(dir)
	time.Sleep(time.Until(done))
	return err
}

// slowFile is an open file of a SlowCard.
type slowFile struct {
	vfs.File
	card *SlowCard
}

// WriteAt implements vfs.File.
func (f *slowFile) WriteAt(b []byte, off int64) (int, error) {
	done := f.card.work(f.card.PerWrite + time.Duration(pagesTouched(off, len(b)))*f.card.PerPage)
	n, err := f.File.WriteAt(b, off)
	time.Sleep(time.Until(done))
	return n, err
}

// ReadAt implements vfs.File.
func (f *slowFile) ReadAt(b []byte, off int64) (int, error) {
	if f.card.SlowReads {
		done := f.card.work(f.card.PerWrite + time.Duration(pagesTouched(off, len(b)))*f.card.PerPage)
		defer func() { time.Sleep(time.Until(done)) }()
	}
	return f.File.ReadAt(b, off)
}

// ReadMemory implements vfs.MemoryReader.
func (f *slowFile) ReadMemory(b []byte, off int64) (ok bool, err error) {
	if f.card.SlowReads {
		return false, nil
	}
	return vfs.ReadMemory(f.File, b, off)
}

// Sync implements vfs.File.
func (f *slowFile) Sync() error {
	done := f.card.flush()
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
