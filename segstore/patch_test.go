package segstore

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"testing"

	"cistern/gossip/base/await"
	"cistern/segstore/batch"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

// replicaPair holds two replicas of the same records. Tests damage store and patch it from peer.
type replicaPair struct {
	t           testing.TB
	disk        *vfstest.PowerCut // store's disk
	store, peer *Store
	epoch       int32
}

func newReplicaPair(t testing.TB) *replicaPair {
	t.Helper()
	pair := &replicaPair{t: t, disk: vfstest.NewPowerCut(), epoch: 1}
	pair.store = openStore(t, pair.config(pair.disk))
	pair.peer = openStore(t, pair.config(vfstest.NewPowerCut()))
	t.Cleanup(func() { pair.store.Close(); pair.peer.Close() })
	for _, s := range []*Store{pair.store, pair.peer} {
		await.NoError(t, errors.Join(s.PutStream(testStream("a", crashPartitions-1)), s.PutStream(testStream("b", 1))))
	}
	return pair
}

func (pair *replicaPair) config(fsys vfs.FS) Config {
	c := crashConfig(fsys)
	c.MaxBytes = 64 * MinSegmentBytes
	return c
}

// append appends a batch to both stores. Each record is about size bytes.
func (pair *replicaPair) append(p, records, size int) {
	pair.t.Helper()
	var values []string
	end := pair.peer.Log(pid(p)).EndOffset()
	for i := range records {
		values = append(values, fmt.Sprintf("%d-%d-", p, end+int64(i))+padded(7, size))
	}
	b := makeBatch(pair.t, values...)
	batch.Stamp(b, end, pair.epoch)
	for _, s := range []*Store{pair.store, pair.peer} {
		mustCommit(pair.t, Entry{Log: s.Log(pid(p)), Batch: b, Verbatim: true})
	}
}

func (pair *replicaPair) appendMany(batches, p, records, size int) {
	pair.t.Helper()
	for range batches {
		pair.append(p, records, size)
	}
}

// withFaults reopens store on a file system that supports fault injection.
func (pair *replicaPair) withFaults() *vfstest.Faulty {
	f := vfstest.NewFaulty(pair.disk)
	pair.store.Close()
	pair.store = openStore(pair.t, pair.config(f))
	return f
}

// fill appends batches of varying sizes to all partitions, with increasing epochs.
func (pair *replicaPair) fill(batches int) {
	pair.t.Helper()
	rng := rand.New(rand.NewPCG(3, 3))
	for i := range batches {
		if i%17 == 16 {
			pair.epoch++
		}
		pair.append(i%crashPartitions, 1+rng.IntN(4), []int{30, 500, 9000}[rng.IntN(3)])
	}
}

// restart closes store, calls damage, and reopens it.
func (pair *replicaPair) restart(damage func()) {
	pair.t.Helper()
	await.NoError(pair.t, pair.store.Close())
	damage()
	pair.store = openStore(pair.t, pair.config(pair.disk))
}

// flip flips a bit in one of store's files.
func (pair *replicaPair) flip(path string, pos int64) {
	pair.t.Helper()
	b := make([]byte, 1)
	pair.change(path, func(f vfs.File) error {
		if _, err := f.ReadAt(b, pos); err != nil {
			return err
		}
		b[0] ^= 0x10
		_, err := f.WriteAt(b, pos)
		return err
	})
}

func (pair *replicaPair) change(path string, fn func(vfs.File) error) {
	pair.t.Helper()
	f, err := pair.disk.Open(path)
	if err == nil {
		err = errors.Join(fn(f), f.Sync(), f.Close())
	}
	await.NoError(pair.t, err)
}

// wipe overwrites a segment.
func (pair *replicaPair) wipe(seg *segmentInfo) {
	pair.change(pair.store.pool.path(seg.slot), func(f vfs.File) error {
		_, err := f.WriteAt(bytes.Repeat([]byte{0xa5}, int(seg.size)), 0)
		return err
	})
}

// repair reads all of store's records, patches the lost ones from peer, and returns how many were lost.
func (pair *replicaPair) repair(maxSize int) (lost int64) {
	pair.t.Helper()
	for p := range crashPartitions {
		a, b := pair.store.Log(pid(p)), pair.peer.Log(pid(p))
		patched := int64(-1)
		for at := a.StartOffset(); at < a.EndOffset(); {
			out, err := a.Read(at, nil, maxSize)
			if c := (*CorruptError)(nil); errors.As(err, &c) {
				if c.FirstOffset > at || c.LastOffset < at || c.FirstOffset <= patched {
					pair.t.Fatalf("read at %d, patched up to %d: got %v, want an error for this offset and later ones", at, patched, err)
				}
				fetched := fetch(pair.t, b, c.FirstOffset, maxSize)
				if _, err := a.Patch(fetched); err != nil {
					pair.t.Fatalf("patch for %v: %v", c, err)
				}
				next := nextOf(pair.t, fetched)
				lost += min(next, c.LastOffset+1) - c.FirstOffset
				patched = next - 1
				continue
			}
			await.NoError(pair.t, err)
			at = nextOf(pair.t, out)
		}
	}
	return lost
}

// fetch reads as many batches at an offset as fit in maxSize bytes, but at least one.
func fetch(t testing.TB, g *Log, at int64, maxSize int) []byte {
	t.Helper()
	out, err := g.Read(at, nil, maxSize)
	await.NoError(t, err)
	return out
}

// fetchTo returns all batches from at to next-1.
func fetchTo(t testing.TB, g *Log, at, next int64) (out []byte) {
	t.Helper()
	for at < next {
		out = append(out, fetch(t, g, at, 1)...)
		at = nextOf(t, out)
	}
	return out
}

// nextOf returns the offset after the last batch.
func nextOf(t testing.TB, batches []byte) (next int64) {
	t.Helper()
	for len(batches) > 0 {
		h, err := batch.ParseHeader(batches)
		await.NoError(t, err)
		next, batches = h.NextOffset(), batches[h.Size():]
	}
	return next
}

// wantSame fails the test unless both replicas have the same batches, beginning at the start offsets of
// store's logs.
func (pair *replicaPair) wantSame() {
	pair.t.Helper()
	for p := range crashPartitions {
		a, b := pair.store.Log(pid(p)), pair.peer.Log(pid(p))
		if a.EndOffset() != b.EndOffset() {
			pair.t.Fatalf("partition %d ends at %d, want %d as on the other replica", p, a.EndOffset(), b.EndOffset())
		}
		var x, y []byte
		for at := a.StartOffset(); at < a.EndOffset(); at = nextOf(pair.t, x) {
			x = append(x, fetch(pair.t, a, at, 3000)...)
		}
		for at := a.StartOffset(); at < b.EndOffset(); at = nextOf(pair.t, y) {
			y = append(y, fetch(pair.t, b, at, 3000)...)
		}
		if !bytes.Equal(x, y) {
			pair.t.Fatalf("partition %d: read %d bytes, want the %d bytes of the other replica", p, len(x), len(y))
		}
	}
}

// Bits are flipped at random in sealed segments, with the store open or closed, and the lost records are
// patched from another replica. All records must then be readable, even after a restart.
func TestPatchRepairsBitFlips(t *testing.T) {
	seeds := uint64(6)
	if testing.Short() {
		seeds = 2
	}
	for seed := range seeds {
		for _, closed := range []bool{false, true} {
			t.Run(fmt.Sprint(seed, closed), func(t *testing.T) {
				pair := newReplicaPair(t)
				pair.fill(150)
				rng := rand.New(rand.NewPCG(seed, 9))
				damage := func() {
					for seg := pair.store.segments.from(1, 0); seg.sealed.Load(); seg = pair.store.segments.from(1, seg.id+1) {
						for range 1 + rng.IntN(3) {
							pair.flip(pair.store.pool.path(seg.slot), rng.Int64N(MinSegmentBytes))
						}
					}
				}
				if closed {
					pair.restart(damage)
				} else {
					damage()
				}
				lost := pair.repair(1 + rng.IntN(30000))
				if lost == 0 {
					t.Fatal("no record was lost")
				}
				pair.wantSame()
				if st := pair.store.Stats(); st.PatchedRecords < lost || st.Patches == 0 || st.PatchedBytes == 0 {
					t.Errorf("got stats %+v, want at least %d patched records", st, lost)
				}
				pair.restart(func() {})
				pair.wantSame()
				if again := pair.repair(1000); again != 0 {
					t.Errorf("%d records are lost after the restart, want none", again)
				}
			})
		}
	}
}

// A whole segment is lost, as if an erase block had failed. All its records are reported as lost and can be
// patched.
func TestPatchRepairsLostSegment(t *testing.T) {
	for at := range 5 {
		t.Run(fmt.Sprint(at), func(t *testing.T) {
			pair := newReplicaPair(t)
			pair.fill(150)
			n := 0
			for seg := pair.store.segments.from(1, 0); seg != nil; seg = pair.store.segments.from(1, seg.id+1) {
				n++
			}
			if n < 7 {
				t.Fatalf("%d segments, want 7 or more", n)
			}
			seg := pair.store.segments.from(1, 0)
			for range at {
				seg = pair.store.segments.from(1, seg.id+1)
			}
			x, err := pair.store.indexOf(seg)
			await.NoError(t, err)
			held := int64(0)
			for _, e := range x {
				held += e.Next - e.Base
			}
			pair.restart(func() { pair.wipe(seg) })
			if lost := pair.repair(20000); lost != held {
				t.Errorf("%d records were lost, want %d: those of the segment", lost, held)
			}
			pair.wantSame()
			pair.restart(func() {})
			pair.wantSame()
			for p := range crashPartitions {
				if first, last, ok, err := pair.store.Log(pid(p)).Hole(0); ok || err != nil {
					t.Errorf("partition %d: got a hole from %d to %d (%v), want none", p, first, last, err)
				}
				if s := pair.store.Log(pid(p)).StartOffset(); s != 0 {
					t.Errorf("partition %d starts at %d, want 0", p, s)
				}
			}
		})
	}
}

func (pair *replicaPair) patchFiles() (names []string) {
	pair.t.Helper()
	all, err := pair.store.fs.List(pair.store.cfg.segmentDir())
	await.NoError(pair.t, err)
	for _, n := range all {
		if strings.Contains(n, packSuffix) {
			names = append(names, filepath.Join(pair.store.cfg.segmentDir(), n))
		}
	}
	return names
}
