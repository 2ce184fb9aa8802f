package segstore

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

// timesTest compares searches by time with linear scans. Some records arrive late, some arrive before their
// gateway's clock has been set, and others have timestamps in the future.
type timesTest struct {
	*testing.T
	*rand.Rand
	cfg   Config
	store *Store
	times [2][]int64    // timestamps of each partition's records, as readers see them
	open  time.Duration // how long the store has been open
	off   time.Duration

	isWallWrong bool // the store has the time only from UseTime
}

func (tt *timesTest) now() int64 { return (tt.open + tt.off).Milliseconds() + 1_700_000_000_000 }

func (tt *timesTest) log(p int) *Log {
	return tt.store.Log(metadata.PartitionID{Stream: "a", Partition: int32(p)})
}

func (tt *timesTest) append(p int) {
	b := batch.NewBuilder(metadata.CodecNone)
	kind := tt.IntN(20)
	for range 1 + tt.IntN(3) {
		at := tt.now()
		stored := at
		switch {
		case kind < 4:
			at -= tt.Int64N(1 + 2*tt.open.Milliseconds())
			stored = at
		case kind == 4:
			at += tt.Int64N(1e9)
			stored = at
		case kind == 5:
			stored = tt.Int64N(1e6)
		}
		if _, err := b.Append(&batch.Record{Timestamp: stored, Value: make([]byte, tt.IntN(9000))}); err != nil {
			tt.Fatal(err)
		}
		tt.times[p] = append(tt.times[p], at)
	}
	if kind == 5 {
		b.MarkClockUnset()
	}
	encoded, err := b.AppendTo(nil, batch.NoProducer)
	if err == nil {
		_, err = tt.store.Commit(Entry{Log: tt.log(p), Batch: encoded})
	}
	if err != nil {
		tt.Fatal(err)
	}
}

// search returns the offset of the first record that is not older than t.
func (tt *timesTest) search(p int, t int64) int64 {
	g := tt.log(p)
	for at := g.StartOffset(); ; at++ {
		next := g.OffsetForTime(at, t)
		if next < at || next > g.HighWatermark() {
			tt.Fatalf("time %d, starting at offset %d: got offset %d, the log ends at %d", t, at, next, g.HighWatermark())
		}
		if at = next; at == g.HighWatermark() || tt.times[p][at] >= t {
			return at
		}
	}
}

func (tt *timesTest) check() {
	for _, seg := range tt.store.segments.byID {
		if seg.sealed.Load() && seg.age == 0 {
			tt.Fatalf("segment %d has no age", seg.id)
		}
	}
	for p := range tt.times {
		end := tt.log(p).HighWatermark()
		for range 10 {
			t := tt.now() - tt.Int64N(1+(tt.open+tt.off).Milliseconds()) + tt.Int64N(1e7)
			want := tt.log(p).StartOffset()
			for want < end && tt.times[p][want] < t {
				want++
			}
			if got := tt.search(p, t); got != want {
				tt.Fatalf("partition %d, time %d: got offset %d, want %d; the log has %d to %d", p, t, got, want, tt.log(p).StartOffset(), end)
			}
		}
	}
}

func (tt *timesTest) reopen() {
	if tt.store != nil {
		if err := tt.store.Close(); err != nil {
			tt.Fatal(err)
		}
		tt.off += time.Duration(tt.Int64N(int64(time.Hour)))
	}
	tt.store = openStore(tt, tt.cfg)
	if tt.isWallWrong {
		tt.store.UseTime(func() (r TimeReading) {
			r.Add(time.UnixMilli(tt.now()))
			return r
		})
	}
}

func (tt *timesTest) run() {
	tt.reopen()
	defer func() { tt.store.Close() }()
	c := testStream("a", int32(len(tt.times)))
	c.RetentionBytes, c.DropUndrained = 12*MinSegmentBytes, true
	if err := tt.store.PutStream(c); err != nil {
		tt.Fatal(err)
	}
	for range 400 {
		tt.open += time.Duration(tt.Int64N(int64(2 * time.Minute)))
		p := tt.IntN(len(tt.times))
		g := tt.log(p)
		switch tt.IntN(60) {
		case 0:
			tt.reopen()
		case 1:
			tt.store.applyRetention()
		case 2: // as if there were more segments
			g.mu.Lock()
			g.thinExtents()
			g.mu.Unlock()
		case 3:
			cut := max(g.StartOffset(), g.EndOffset()-tt.Int64N(20))
			if _, err := tt.store.Commit(Entry{Log: g, Truncate: true, Offset: cut}); err != nil {
				tt.Fatal(err)
			}
			tt.times[p] = tt.times[p][:g.EndOffset()]
		case 4, 5, 6:
			tt.check()
		default:
			tt.append(p)
		}
	}
	tt.check()
}

func TestOffsetForTime(t *testing.T) {
	seeds := uint64(40)
	if testing.Short() {
		seeds = 8
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			m := &timesTest{T: t, Rand: rand.New(rand.NewPCG(seed, 0)), isWallWrong: seed%2 == 1}
			wall := func() time.Time {
				if m.isWallWrong {
					return time.UnixMilli(m.now()).Add(-72 * time.Hour)
				}
				return time.UnixMilli(m.now())
			}
			m.cfg = Config{Dir: "store", FS: vfs.FS(vfstest.NewPowerCut()), SegmentBytes: MinSegmentBytes, MaxBytes: 200 * MinSegmentBytes,
				Clock: Clock{Wall: wall, Mono: func() time.Duration { return m.open }}}
			m.run()
		})
	}
}

// A search in a long log reads few records, because all extents span a similar number of segments.
func TestExtentsOfLongLog(t *testing.T) {
	const segments = 20_000
	g := &Log{}
	for i := range segments {
		g.extend(uint64(i), int64(10*i), segment.LatestTime(int64(i)*10_000))
	}
	if n := len(g.extents); n > maxExtents || n < maxExtents/2 {
		t.Fatalf("%d extents, want %d at most", n, maxExtents)
	}
	for i, x := range g.extents {
		next := uint64(segments)
		if i+1 < len(g.extents) {
			next = g.extents[i+1].segment
		}
		if n := next - x.segment; n > 4*segments/maxExtents {
			t.Errorf("extent %d spans %d segments", i, n)
		}
		if want := segment.LatestTime(int64(next-1) * 10_000); x.times != want {
			t.Errorf("extent %d has times %d, want %d", i, x.times, want)
		}
	}
}
