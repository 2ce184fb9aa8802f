package vfstest

import (
	"io"
	"io/fs"
	"math/rand/v2"
	"slices"
	"syscall"

	"cistern/segstore/vfs"
)

// page is immutable once it is part of a content. Each write creates a new page, so a crash copies pointers
// rather than bytes.
type page = [vfs.PageSize]byte

// content holds the bytes of a file. Pages that were never written are nil and read as zeros.
type content struct {
	size  int64
	pages []*page
}

func (c *content) page(i int) *page {
	if i < len(c.pages) && c.pages[i] != nil {
		return c.pages[i]
	}
	return &zeroPage
}

var zeroPage page

// set stores pg as page i and extends the file to at least size bytes.
func (c *content) set(i int, pg *page, size int64) {
	if i >= len(c.pages) {
		c.pages = append(c.pages, make([]*page, i+1-len(c.pages))...)
	}
	c.pages[i] = pg
	c.size = max(c.size, size)
}

// trim removes the bytes past the end of the file.
func (c *content) trim() {
	last := int(c.size / vfs.PageSize)
	if last >= len(c.pages) {
		return
	}
	rest := int(c.size % vfs.PageSize)
	if rest == 0 {
		c.pages = c.pages[:last]
		return
	}
	end := *c.page(last)
	clear(end[rest:])
	c.pages = append(c.pages[:last:last], &end)
}

// inode is a file or a directory.
type inode struct {
	isDir bool

	cache  content   // the content as processes see it
	device content   // the content on the device
	dirty  []version // written since the last Sync, oldest first
	failed []version // were dirty when a Sync failed, and are never written again
}

// version is the state of a page after one write.
type version struct {
	write int64 // sequence number of the write; damage treats all pages of a write alike
	index int   // index of the page in the file
	page  *page
	size  int64 // size of the file
}

func (ino *inode) write(write int64, b []byte, off int64) {
	for len(b) > 0 {
		i := int(off / vfs.PageSize)
		at := int(off % vfs.PageSize)
		pg := &page{}
		if len(b) < vfs.PageSize || at > 0 {
			*pg = *ino.cache.page(i)
		}
		done := copy(pg[at:], b)
		b = b[done:]
		off += int64(done)
		ino.cache.set(i, pg, off)
		ino.dirty = append(ino.dirty, version{write: write, index: i, page: pg, size: ino.cache.size})
	}
}

func (ino *inode) sync() {
	for _, v := range ino.dirty {
		ino.device.set(v.index, v.page, v.size)
		ino.failed = slices.DeleteFunc(ino.failed, func(f version) bool { return f.index == v.index }) // if the failed version was written at all, it was before v
	}
	ino.dirty = nil
}

// loseDirty simulates a failed Sync on Linux. The pages stay in the cache but are marked clean, so the next
// Sync succeeds without writing them.
func (ino *inode) loseDirty() {
	ino.failed = append(ino.failed, ino.dirty...)
	ino.dirty = nil
}

// dropCache replaces the clean pages in the cache with those on the device.
func (ino *inode) dropCache() {
	ino.failed = nil // a later crash must not bring them back
	ino.cache.pages = slices.Clone(ino.device.pages)
	for _, v := range ino.dirty {
		ino.cache.set(v.index, v.page, v.size)
	}
}

// crash returns a copy of the inode with content that it could have after a power cut.
func (ino *inode) crash(rng *rand.Rand, tear Tear) *inode {
	after := content{size: ino.device.size, pages: slices.Clone(ino.device.pages)}
	unsynced := ino.dirty
	if tear.Unsynced == Mixed || tear.Unsynced == Noisy {
		unsynced = slices.Concat(ino.failed, ino.dirty) // some may have been written before the error
	}
	damage := damage{rng: rng, tear: tear, outcome: tear.Unsynced}
	for _, v := range unsynced {
		damage.apply(&after, v)
	}
	after.trim()
	device := content{size: after.size, pages: slices.Clone(after.pages)}
	return &inode{isDir: ino.isDir, cache: after, device: device}
}

// damage selects which unsynced versions of one file reach the device. It first makes a decision per write,
// because independent decisions per sector would almost never keep or lose a large write in its entirety.
type damage struct {
	rng     *rand.Rand
	tear    Tear
	write   int64   // the most recent write
	outcome Outcome // Lost or Kept; any other value means that the write is torn
	odds    float64 // probability that a sector of a torn write survives
}

// apply writes v to the device completely, partially or not at all.
func (d *damage) apply(device *content, v version) {
	if (d.tear.Unsynced == Mixed || d.tear.Unsynced == Noisy) && v.write != d.write {
		d.write = v.write
		d.outcome = [...]Outcome{Lost, Kept, d.tear.Unsynced}[d.rng.IntN(3)]
		d.odds = d.rng.Float64()
	}
	switch d.outcome {
	case Lost:
	case Kept:
		device.set(v.index, v.page, v.size)
	default:
		device.set(v.index, d.torn(*device.page(v.index), v.page), v.size*int64(d.rng.IntN(2)))
	}
}

// torn returns old with some of its sectors replaced by those of next.
func (d *damage) torn(old page, next *page) *page {
	sector := d.tear.sector()
	for at := 0; at < vfs.PageSize; at += sector {
		into := old[at : at+sector]
		switch {
		case d.rng.Float64() < d.odds:
			copy(into, next[at:])
		case d.tear.Unsynced == Noisy && d.rng.IntN(4) == 0:
			for i := range into {
				into[i] = byte(d.rng.Uint32())
			}
		}
	}
	return &old
}

// powerCutFile is an open file of a PowerCut.
type powerCutFile struct {
	fs       *PowerCut
	name     string
	node     *inode
	writable bool
	closed   bool
}

func (f *powerCutFile) usable(op string) error {
	if f.closed {
		return pathError(op, f.name, fs.ErrClosed)
	}
	return f.fs.powered(op, f.name)
}

// ReadAt implements vfs.File.
func (f *powerCutFile) ReadAt(b []byte, off int64) (int, error) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if err := f.usable("read"); err != nil {
		return 0, err
	}
	if off < 0 {
		return 0, pathError("read", f.name, fs.ErrInvalid)
	}
	c := &f.node.cache
	n := 0
	for n < len(b) && off < c.size {
		end := min(vfs.PageSize, c.size-off/vfs.PageSize*vfs.PageSize)
		done := copy(b[n:], c.page(int(off / vfs.PageSize))[off%vfs.PageSize:end])
		n += done
		off += int64(done)
	}
	if n < len(b) {
		return n, io.EOF
	}
	return n, nil
}

// WriteAt implements vfs.File.
func (f *powerCutFile) WriteAt(b []byte, off int64) (int, error) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if err := f.usable("write"); err != nil {
		return 0, err
	}
	switch {
	case off < 0:
		return 0, pathError("write", f.name, fs.ErrInvalid)
	case !f.writable:
		return 0, pathError("write", f.name, syscall.EBADF)
	case off > capacity-int64(len(b)):
		return 0, pathError("write", f.name, syscall.ENOSPC)
	}
	happens, err := f.fs.mutate("write", f.name)
	if happens {
		f.node.write(f.fs.ops, b, off)
	}
	if err != nil {
		return 0, err
	}
	return len(b), nil
}

// Sync implements vfs.File. It does not make the file's name durable.
func (f *powerCutFile) Sync() error {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if err := f.usable("sync"); err != nil {
		return err
	}
	happens, err := f.fs.mutate("sync", f.name)
	if happens && err == nil {
		f.node.sync()
	}
	return err
}

func (f *powerCutFile) loseDirty() {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	f.node.loseDirty()
}

// Size implements vfs.File.
func (f *powerCutFile) Size() (int64, error) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	return f.node.cache.size, f.usable("size")
}

// DropCache implements vfs.File.
func (f *powerCutFile) DropCache() error {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if err := f.usable("dropcache"); err != nil {
		return err
	}
	f.node.dropCache()
	return nil
}

// Close implements vfs.File. It does not sync.
func (f *powerCutFile) Close() error {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if f.closed {
		return pathError("close", f.name, fs.ErrClosed)
	}
	f.closed = true
	return nil
}
