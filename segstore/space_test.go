package segstore

import (
	"errors"
	"math"
	"testing"

	"cistern/gossip/metadata"
	"cistern/segstore/vfs/vfstest"
)

// Room matches what the store then accepts without further repacking, regardless of which records are
// drained.
func TestAvailableBytes(t *testing.T) {
	for name, prepare := range map[string]func(s *Store, old, rare *Log){
		"none is drained":               func(*Store, *Log, *Log) {},
		"half is drained":               func(_ *Store, old, _ *Log) { old.Release(old.EndOffset() / 2) },
		"a rare stream holds a segment": func(_ *Store, old, _ *Log) { old.Release(old.EndOffset()) },
		"all is drained": func(_ *Store, old, rare *Log) {
			old.Release(old.EndOffset())
			rare.Release(rare.EndOffset())
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := openWithStream(t, Config{Dir: "store", FS: vfstest.NewPowerCut(), SegmentBytes: MinSegmentBytes, MaxBytes: 32 * MinSegmentBytes}, 3)
			defer s.Close()
			log := func(p int32) *Log { return s.Log(metadata.PartitionID{Stream: "a", Partition: p}) }
			write := func(g *Log, count int) (written int64) {
				for repacked := s.Stats().RepackWritten; count > 0; count-- {
					before := s.Stats()
					if err := appendValue(s, g, t, noise(3950)); errors.Is(err, ErrFull) {
						break
					} else if err != nil {
						t.Fatal(err)
					}
					if now := s.Stats(); now.RepackWritten == repacked {
						written += now.BytesWritten - before.BytesWritten
					}
				}
				return written
			}
			for range 3 {
				write(log(1), 1)
				write(log(0), 100)
			}
			s.AvailableBytes(t.Context(), math.MaxInt64) // its results are cached and must be invalidated when their reasons no longer apply
			prepare(s, log(0), log(1))
			for s.repacker.repackForSpace() { // as background repacking would within minutes, so the rare records pin no segment
			}
			s.applyRetention()
			space := s.AvailableBytes(t.Context(), math.MaxInt64)
			if written := write(log(2), math.MaxInt); written > space*11/10 || written < space*9/10 {
				t.Errorf("%d bytes were reported available, but %d were written", space, written)
			}
			if space := s.AvailableBytes(t.Context(), math.MaxInt64); space > MinSegmentBytes/2 {
				t.Errorf("a full store reports %d bytes available", space)
			}
		})
	}
}
