package uplink

import (
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/segstore"
	"cistern/segstore/vfs/vfstest"
)

// A note lasts for a day of running time, and the next one does not bring it back.
func TestNotesExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := segstore.Config{Dir: "/data", FS: vfstest.NewPowerCut(), SegmentBytes: segstore.MinSegmentBytes, MaxBytes: 64 * segstore.MinSegmentBytes}
		store, err := segstore.Open(cfg)
		await.NoError(t, err)
		want := func(when string, records int64) {
			t.Helper()
			if got := drain.LoadPossibleDuplicates(notes{store}).Records(); got != records {
				t.Errorf("%s: got %d records, want %d", when, got, records)
			}
		}
		time.Sleep(2 * noteTTL)
		await.NoError(t, drain.AddPossibleDuplicates(notes{store}, status.InDoubtRange{Last: 9}))
		await.NoError(t, store.Close())
		time.Sleep(2 * noteTTL)
		store, err = segstore.Open(cfg)
		await.NoError(t, err)
		defer store.Close()
		time.Sleep(noteTTL - time.Minute)
		want("after a restart", 10)
		time.Sleep(time.Minute)
		want("after a day", 0)
		await.NoError(t, drain.AddPossibleDuplicates(notes{store}, status.InDoubtRange{First: 10, Last: 11}))
		want("after another report", 2)
	})
}
