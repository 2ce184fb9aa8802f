package segstore

import (
	"testing"

	"cistern/gossip/base/await"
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
