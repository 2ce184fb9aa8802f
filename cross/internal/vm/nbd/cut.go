package nbd

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
)

// Cut counts what happened to the blocks that were unflushed at a power cut.
type Cut struct {
	Lost int
	Torn int // some sectors were written and the rest were lost
	Kept int
}

func (c Cut) String() string {
	return fmt.Sprintf("of %d unflushed blocks %d were lost, %d torn, %d kept", c.Lost+c.Torn+c.Kept, c.Lost, c.Torn, c.Kept)
}

// PowerCut cuts the power now. All requests fail until Restore is called.
func (c *Card) PowerCut(seed uint64) Cut {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cutPower(seed)
	return c.cut
}

// CutAfter schedules a power cut during the n-th write from now. That write gets no response. PowerLost
// reports the cut.
func (c *Card) CutAfter(n int64, seed uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cutAt = c.writes + max(1, n)
	c.cutSeed = seed
}

// PowerLost returns a channel that is closed at the next power cut.
func (c *Card) PowerLost() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.powerLost
}

// Restore turns the power back on and returns the result of the cut.
func (c *Card) Restore() Cut {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.off {
		c.off = false
		c.powerLost = make(chan struct{})
	}
	return c.cut
}

// cutPower picks a random outcome for each unflushed block. Half are lost, a quarter are kept, and a quarter
// are torn, meaning that each sector is lost or kept independently.
func (c *Card) cutPower(seed uint64) {
	if c.off {
		return
	}
	random := rand.New(rand.NewPCG(seed, seed))
	c.cut = Cut{}
	for _, number := range slices.Sorted(maps.Keys(c.cache)) {
		keep := uint8(0)
		switch random.IntN(4) {
		case 0:
			c.cut.Kept++
			keep = allSectors
		case 1:
			c.cut.Torn++
			keep = uint8(random.Uint32())
		default:
			c.cut.Lost++
		}
		// If the write to the file fails, the block is lost, which a power cut may do to any block anyway.
		_ = c.writeBlock(number, keep)
		delete(c.cache, number)
	}
	c.order = nil
	c.off = true
	c.cutAt = 0
	close(c.powerLost)
}
