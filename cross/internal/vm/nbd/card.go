// Package nbd simulates an SD card that can lose power. Start with Card. Server exposes it to an emulator as
// a Network Block Device (NBD).
//
// A Card is a volatile write cache on top of a sparse file. In a power cut, each unflushed block is lost,
// fully written or partially written. A seed decides which, so a cut is reproducible. Just killing the
// emulator would not have this effect, because the host's cache would keep all writes.
//
// A Card can also ignore flushes. A test with such a card must lose records, which proves that the test can
// detect data loss.
package nbd

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
)

const (
	sectorBytes = 512
	blockBytes  = 4096
	sectors     = blockBytes / sectorBytes

	// maxCacheBlocks limits the cache to 64 MiB. When it is full, the oldest blocks are written back.
	maxCacheBlocks = 64 << 20 / blockBytes
)

// ErrCut is returned while the card has no power.
var ErrCut = errors.New("the card has no power")

// ErrRange is returned for an access beyond the end of the card.
var ErrRange = errors.New("beyond the end of the card")

// Card is a simulated SD card. It implements slot.Disk.
type Card struct {
	file *os.File // the medium
	size int64

	mu            sync.Mutex
	cache         map[int64]*block // blocks that are not on the medium yet, by block number
	order         []int64          // keys of cache, oldest first; may include blocks that have been written back
	ignoreFlushes bool
	off           bool          // no power
	powerLost     chan struct{} // closed at a power cut
	writes        int64         // number of writes since the card was opened
	cutAt         int64         // the value of writes at which to cut the power; 0 if no cut is scheduled
	cutSeed       uint64
	cut           Cut // result of the last power cut
}

// block is a block in the cache.
type block struct {
	data [blockBytes]byte
	mask uint8 // one bit for each sector that is newer than on the medium
}

// Open opens a file as a card of the same size.
func Open(name string) (*Card, error) {
	f, err := os.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err == nil && (info.Size() == 0 || info.Size()%blockBytes != 0) {
		err = fmt.Errorf("%s has %d bytes, want a multiple of %d", name, info.Size(), blockBytes)
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	return &Card{file: f, size: info.Size(), cache: make(map[int64]*block), powerLost: make(chan struct{})}, nil
}

// Close writes the cache back and closes the file.
func (c *Card) Close() error {
	return errors.Join(c.WriteBack(), c.file.Close())
}

// Size returns the size in bytes.
func (c *Card) Size() int64 { return c.size }

// IgnoreFlushes makes the card acknowledge flushes without writing anything.
func (c *Card) IgnoreFlushes(ignore bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ignoreFlushes = ignore
}

// ReadAt reads from the cache and the medium.
func (c *Card) ReadAt(p []byte, off int64) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.checkAccess(len(p), off); err != nil {
		return 0, err
	}
	if n, err := c.file.ReadAt(p, off); err != nil {
		return n, err
	}
	forEachBlock(p, off, func(number int64, at int, chunk []byte) {
		if b := c.cache[number]; b != nil {
			b.copyDirty(chunk, at)
		}
	})
	return len(p), nil
}

// copyDirty copies the block's dirty sectors into p, which starts at byte offset at within the block.
func (b *block) copyDirty(p []byte, at int) {
	for i := range p {
		if b.mask&(1<<((at+i)/sectorBytes)) != 0 {
			p[i] = b.data[at+i]
		}
	}
}

// WriteAt writes into the cache.
func (c *Card) WriteAt(p []byte, off int64) (int, error) { return c.write(p, off, false) }

// WriteThrough writes to the medium before it returns. NBD calls this FUA, "force unit access".
func (c *Card) WriteThrough(p []byte, off int64) (int, error) { return c.write(p, off, true) }

func (c *Card) write(p []byte, off int64, through bool) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.checkAccess(len(p), off); err != nil {
		return 0, err
	}
	c.writes++
	var failed error
	forEachBlock(p, off, func(number int64, at int, chunk []byte) {
		failed = errors.Join(failed, c.writeToCache(number, at, chunk))
	})
	if c.writes == c.cutAt {
		c.cutPower(c.cutSeed)
		return 0, ErrCut
	}
	if through && !c.ignoreFlushes {
		forEachBlock(p, off, func(number int64, _ int, _ []byte) {
			failed = errors.Join(failed, c.writeBlock(number, allSectors))
		})
		c.cleanOrder()
	}
	for len(c.order) > maxCacheBlocks && failed == nil {
		failed = c.writeBlock(c.order[0], allSectors)
		c.order = c.order[1:]
	}
	if failed != nil {
		return 0, failed
	}
	return len(p), nil
}

// writeToCache writes part of a block into the cache. If the data covers only part of a sector, that sector
// is first read from the medium, because the cache holds whole sectors.
func (c *Card) writeToCache(number int64, at int, chunk []byte) error {
	b := c.cache[number]
	if b == nil {
		b = &block{}
		c.cache[number] = b
		c.order = append(c.order, number)
	}
	end := at + len(chunk)
	for s := at / sectorBytes; s*sectorBytes < end; s++ {
		begin := s * sectorBytes
		if partial := at > begin || end < begin+sectorBytes; partial && b.mask&(1<<s) == 0 {
			if _, err := c.file.ReadAt(b.data[begin:begin+sectorBytes], number*blockBytes+int64(begin)); err != nil {
				return err
			}
		}
		b.mask |= 1 << s
	}
	copy(b.data[at:], chunk)
	return nil
}

// Sync flushes the cache to the medium, unless the card ignores flushes. It does not sync the file, because a
// power failure of the host is not simulated.
func (c *Card) Sync() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.off {
		return ErrCut
	}
	if c.ignoreFlushes {
		return nil
	}
	return c.writeCache()
}

// WriteBack writes the cache to the medium, even if the card ignores flushes. A real card does this in the
// background as long as it has power, for example after the guest resets.
func (c *Card) WriteBack() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.off {
		return nil // the power cut has emptied the cache
	}
	return c.writeCache()
}

func (c *Card) writeCache() error {
	for _, number := range c.order {
		if err := c.writeBlock(number, allSectors); err != nil {
			return err
		}
	}
	c.order = c.order[:0]
	return nil
}

const allSectors = 1<<sectors - 1

// writeBlock writes a block's dirty sectors to the medium and removes the block from the cache. Sectors whose
// bit is not set in keep are lost. The block's number remains in c.order.
func (c *Card) writeBlock(number int64, keep uint8) error {
	b := c.cache[number]
	if b == nil {
		return nil
	}
	for s := range sectors {
		if b.mask&keep&(1<<s) == 0 {
			continue
		}
		if _, err := c.file.WriteAt(b.data[s*sectorBytes:(s+1)*sectorBytes], number*blockBytes+int64(s)*sectorBytes); err != nil {
			return err
		}
	}
	delete(c.cache, number)
	return nil
}

// cleanOrder removes the blocks that are no longer cached from c.order.
func (c *Card) cleanOrder() {
	c.order = slices.DeleteFunc(c.order, func(number int64) bool { return c.cache[number] == nil })
}

func (c *Card) checkAccess(n int, off int64) error {
	switch {
	case c.off:
		return ErrCut
	case off < 0 || off > c.size || int64(n) > c.size-off:
		return fmt.Errorf("%d bytes at %d of %d: %w", n, off, c.size, ErrRange)
	}
	return nil
}

// forEachBlock splits p, which is at offset off on the card, at block boundaries. It calls visit for each
// chunk with the block number and the chunk's offset within that block.
func forEachBlock(p []byte, off int64, visit func(number int64, at int, chunk []byte)) {
	for len(p) > 0 {
		at := int(off % blockBytes)
		n := min(len(p), blockBytes-at)
		visit(off/blockBytes, at, p[:n])
		p = p[n:]
		off += int64(n)
	}
}
