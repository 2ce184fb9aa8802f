package nbd

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
)

const testBlocks = 64

func newCard(t *testing.T, blocks int) (*Card, string) {
	t.Helper()
	name := filepath.Join(t.TempDir(), "card")
	must(t, os.WriteFile(name, nil, 0o600))
	must(t, os.Truncate(name, int64(blocks)*blockBytes))
	c, err := Open(name)
	must(t, err)
	t.Cleanup(func() { c.Close() })
	return c, name
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func write(t *testing.T, c *Card, off int64, b []byte) {
	t.Helper()
	_, err := c.WriteAt(b, off)
	must(t, err)
}

func read(t *testing.T, c *Card, off int64, n int) []byte {
	t.Helper()
	b := make([]byte, n)
	_, err := c.ReadAt(b, off)
	must(t, err)
	return b
}

func filled(n int, with byte) []byte { return bytes.Repeat([]byte{with}, n) }

// Random reads must return the same data as a slice that received the same writes.
func TestReadReturnsLastWrite(t *testing.T) {
	c, name := newCard(t, testBlocks)
	want := make([]byte, testBlocks*blockBytes)
	r := rand.New(rand.NewPCG(1, 1))
	for range 2000 {
		off, n := r.IntN(len(want)), 1+r.IntN(3*blockBytes)
		n = min(n, len(want)-off)
		switch r.IntN(10) {
		case 0:
			must(t, c.Sync())
		case 1:
			b := filled(n, byte(r.Uint32()))
			copy(want[off:], b)
			_, err := c.WriteThrough(b, int64(off))
			must(t, err)
		case 2, 3, 4:
			if !bytes.Equal(read(t, c, int64(off), n), want[off:off+n]) {
				t.Fatalf("%d bytes at %d differ from the data written", n, off)
			}
		default:
			b := filled(n, byte(r.Uint32()))
			copy(want[off:], b)
			write(t, c, int64(off), b)
		}
	}
	must(t, c.Close())
	got, err := os.ReadFile(name)
	must(t, err)
	if !bytes.Equal(got, want) {
		t.Error("after Close the file differs from the data written")
	}
}

// Flushed blocks survive with any seed. An unflushed sector has either its old or its new contents.
func TestCutLosesOnlyUnflushedBlocks(t *testing.T) {
	var all Cut
	for seed := range uint64(50) {
		c, _ := newCard(t, testBlocks)
		write(t, c, 0, filled(testBlocks*blockBytes, 'o'))
		must(t, c.Sync())
		write(t, c, 0, filled(testBlocks/2*blockBytes, 'n'))
		cut := c.PowerCut(seed)
		if cut.Lost+cut.Torn+cut.Kept != testBlocks/2 {
			t.Fatalf("seed %d: got %v, want %d unflushed blocks", seed, cut, testBlocks/2)
		}
		if _, err := c.ReadAt(make([]byte, 1), 0); !errors.Is(err, ErrCut) {
			t.Fatalf("reading without power: got %v, want %v", err, ErrCut)
		}
		c.Restore()
		if back := read(t, c, testBlocks/2*blockBytes, testBlocks/2*blockBytes); !bytes.Equal(back, filled(len(back), 'o')) {
			t.Fatalf("seed %d: a flushed block has changed", seed)
		}
		for s := range testBlocks / 2 * sectors {
			b := read(t, c, int64(s)*sectorBytes, sectorBytes)
			if !bytes.Equal(b, filled(sectorBytes, 'o')) && !bytes.Equal(b, filled(sectorBytes, 'n')) {
				t.Fatalf("seed %d: sector %d is neither old nor new", seed, s)
			}
		}
		all = Cut{all.Lost + cut.Lost, all.Torn + cut.Torn, all.Kept + cut.Kept}
	}
	if total := all.Lost + all.Torn + all.Kept; all.Lost < total/3 || all.Torn < total/6 || all.Kept < total/6 {
		t.Errorf("50 cuts: got %v, want about half lost, a quarter torn and a quarter kept", all)
	}
}

func TestSameSeedGivesSameCut(t *testing.T) {
	contentAfterCut := func(seed uint64) []byte {
		c, name := newCard(t, testBlocks)
		write(t, c, 0, filled(testBlocks*blockBytes, 'x'))
		c.PowerCut(seed)
		b, err := os.ReadFile(name)
		must(t, err)
		return b
	}
	if !bytes.Equal(contentAfterCut(7), contentAfterCut(7)) {
		t.Error("two cuts with the same seed differ")
	}
	if bytes.Equal(contentAfterCut(7), contentAfterCut(8)) {
		t.Error("two cuts with different seeds are the same")
	}
}

func TestWriteThroughSurvivesCut(t *testing.T) {
	for seed := range uint64(8) {
		c, _ := newCard(t, testBlocks)
		write(t, c, 0, filled(blockBytes, 'a'))
		_, err := c.WriteThrough(filled(sectorBytes, 'b'), sectorBytes)
		must(t, err)
		c.PowerCut(seed)
		c.Restore()
		if !bytes.Equal(read(t, c, sectorBytes, sectorBytes), filled(sectorBytes, 'b')) {
			t.Fatalf("seed %d: a write-through was lost", seed)
		}
	}
}

func TestCardThatIgnoresFlushesLosesBlocks(t *testing.T) {
	c, _ := newCard(t, testBlocks)
	c.IgnoreFlushes(true)
	write(t, c, 0, filled(testBlocks*blockBytes, 'x'))
	must(t, c.Sync())
	if cut := c.PowerCut(1); cut.Lost == 0 {
		t.Errorf("got no lost block, want some: %v", cut)
	}
}

func TestCutAfterCutsDuringThatWrite(t *testing.T) {
	c, _ := newCard(t, testBlocks)
	powerLost := c.PowerLost()
	c.CutAfter(3, 1)
	for i := range int64(2) {
		write(t, c, i*blockBytes, filled(blockBytes, 'x'))
	}
	select {
	case <-powerLost:
		t.Fatal("the power was cut before the third write")
	default:
	}
	if _, err := c.WriteAt(filled(blockBytes, 'x'), 0); !errors.Is(err, ErrCut) {
		t.Fatalf("the third write: got %v, want %v", err, ErrCut)
	}
	<-powerLost
	if err := c.Sync(); !errors.Is(err, ErrCut) {
		t.Errorf("a flush without power: got %v, want %v", err, ErrCut)
	}
	if cut := c.Restore(); cut.Lost+cut.Torn+cut.Kept != 2 {
		t.Errorf("got %v, want 2 unflushed blocks", cut)
	}
	write(t, c, 0, filled(blockBytes, 'y'))
	must(t, c.Sync())
}

func TestFullCacheWritesOldestBlocksBack(t *testing.T) {
	const more = 10
	c, _ := newCard(t, maxCacheBlocks+more)
	for i := range int64(maxCacheBlocks + more) {
		write(t, c, i*blockBytes, filled(blockBytes, 'x'))
	}
	if len(c.cache) != maxCacheBlocks {
		t.Errorf("%d blocks in the cache, want %d", len(c.cache), maxCacheBlocks)
	}
	c.PowerCut(1)
	c.Restore()
	if !bytes.Equal(read(t, c, 0, more*blockBytes), filled(more*blockBytes, 'x')) {
		t.Error("the oldest blocks were not written back")
	}
}

func TestInvalidOffsetsAndSizesAreRejected(t *testing.T) {
	c, name := newCard(t, 1)
	for _, off := range []int64{-1, 1, blockBytes, blockBytes + 1} {
		if _, err := c.WriteAt(make([]byte, blockBytes), off); !errors.Is(err, ErrRange) {
			t.Errorf("a block at %d: got %v, want %v", off, err, ErrRange)
		}
	}
	must(t, os.Truncate(name, 100))
	if _, err := Open(name); err == nil {
		t.Error("a file of 100 bytes was opened as a card, want an error")
	}
}
