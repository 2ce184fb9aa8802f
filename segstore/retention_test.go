package segstore

import (
	"errors"
	"io/fs"
	"testing"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/segment"
	"cistern/segstore/vfs/vfstest"
)

// A failover moves the released offset back while retention is freeing drained records. They are not dropped.
func TestRewindDuringRetentionIsNoDrop(t *testing.T) {
	s := openStore(t, crashConfig(vfstest.NewPowerCut()))
	defer s.Close()
	c := testStream("a", 1)
	c.RetentionBytes = 1
	await.NoError(t, s.PutStream(c))
	g := s.Log(pid(0))
	for range 20 {
		mustAppend(t, g, "x")
	}
	g.Release(g.EndOffset())
	g.BeforeFree(func() { g.SetCursor(0) })
	s.applyRetention()
	if g.StartOffset() == 0 || g.Dropped() > 0 {
		t.Errorf("got the log start %d and %d dropped records, want a later start and none", g.StartOffset(), g.Dropped())
	}
}

// A file of another segment size is removed rather than reused. Like a slot, it has to stay until a list of the live
// segments without it is durable, or the next Open reports it as lost.
func TestFileOfOldSegmentSizeWaitsForLiveList(t *testing.T) {
	for name, test := range map[string]struct{ completesPass, isClean bool }{
		"power cut during the pass": {},
		"power cut after the pass":  {completesPass: true},
		"clean stop":                {completesPass: true, isClean: true},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBacklog(t, 64, func(c *metadata.StreamConfig) { c.RetentionTime = time.Minute })
			fill := func() {
				for range 30 {
					mustAppend(t, b.first(), noise(10_000))
				}
			}
			fill()
			oldFile := b.pool.path(b.segments.from(b.first().lane.index, 0).slot)
			await.NoError(t, b.Close())
			cfg := b.cfg
			cfg.SegmentBytes *= 2
			b.Store = openStore(t, cfg)
			b.clock.advance(time.Hour)
			fill()
			b.first().Release(b.first().EndOffset())

			b.applyRetention()
			if b.first().StartOffset() == 0 {
				t.Fatal("no records have expired")
			}
			if test.completesPass {
				b.maintain()
				if _, err := b.disk.OpenRead(oldFile); !errors.Is(err, fs.ErrNotExist) {
					t.Errorf("opening the expired file: got %v, want fs.ErrNotExist", err)
				}
				wantAccounted(t, b.Store)
			}
			if test.isClean {
				await.NoError(t, b.Close())
			}
			await.NoError(t, b.disk.SyncDir(cfg.segmentDir())) // the file system may persist a removal at any time
			cfg.FS = b.disk.Crash(1, vfstest.Tear{})
			s := openStore(t, cfg)
			defer s.Close()
			if damage, unclean := s.Damage(), s.Unclean(); len(damage)+len(unclean) > 0 {
				t.Errorf("got the damage %q and the unclean partitions %v, want none", damage, unclean)
			}
		})
	}
}

// A lower limit may come with a smaller segment size, and the store then starts without a spare slot. However full its
// last segment is, it must get the list of live segments written, or it would reject records forever.
func TestSmallerSegmentsAfterLoweredLimit(t *testing.T) {
	const oldSize = 2 * MinSegmentBytes
	for extra := range oldSize / segment.PageSize {
		cfg := (&testClock{}).config(vfstest.NewPowerCut(), 64)
		cfg.SegmentBytes = oldSize
		s := openWithStream(t, cfg, 1)
		for range 12 {
			mustAppend(t, s.Log(pid(0)), noise(50_000))
		}
		for range extra {
			mustAppend(t, s.Log(pid(0)), "one page")
		}
		await.NoError(t, s.Close())

		cfg.SegmentBytes = MinSegmentBytes
		cfg.MaxBytes = 6 * MinSegmentBytes
		s = openStore(t, cfg)
		l := s.Log(pid(0))
		l.Release(l.EndOffset())
		for range 3 {
			s.maintain()
		}
		if err := appendValue(s, l, t, noise(30_000)); err != nil {
			t.Errorf("%d more pages: appending to the drained store: %v", extra, err)
		}
		wantAccounted(t, s)
		await.NoError(t, s.Close())
	}
}
