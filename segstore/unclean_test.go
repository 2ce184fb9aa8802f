package segstore

import (
	"slices"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/vfs/vfstest"
)

// A disk does not honor fsync, and a power cut loses acknowledged records. Every Open reports the partitions
// as unclean until ForgetUnclean is called. The loss is detected thanks to a clean shutdown or a new leader
// epoch.
func TestLostSyncsMakeUnclean(t *testing.T) {
	for name, stop := range map[string]bool{"clean stop": true, "leader epoch": false} {
		t.Run(name, func(t *testing.T) {
			p := vfstest.NewPowerCut()
			s := openWithStream(t, crashConfig(p), 2)
			mustAppend(t, s.Log(pid(0)), "kept")
			s.Close()
			s = openStore(t, crashConfig(noSync{p}))
			defer s.Close() // without stop, only after the power cut
			for epoch := range int32(2) {
				for i := range 2 {
					g := s.Log(pid(i))
					mustCommit(t, verbatim(g, g.EndOffset(), 5+epoch, makeBatch(t, "lost")))
				}
			}
			if stop {
				s.Close()
			}
			after := p.Crash(1, vfstest.Tear{Sector: 4096, Unsynced: vfstest.Lost})
			for range 2 {
				s := openStore(t, crashConfig(after))
				if got := s.Unclean(); !slices.Equal(got, []metadata.PartitionID{pid(0), pid(1)}) {
					t.Errorf("unclean %v, want both", got)
				}
				s.Close()
			}
			s = openStore(t, crashConfig(after))
			await.NoError(t, s.ForgetUnclean())
			s.Close()
			s = openStore(t, crashConfig(after))
			defer s.Close()
			if u := s.Unclean(); len(u) > 0 {
				t.Errorf("unclean after ForgetUnclean: %v, want none", u)
			}
		})
	}
}
