package uplink

import (
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/drain"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

func TestRetiredStreamAwaitsReplay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := open(t, "")
		p := metadata.PartitionID{Stream: "mqtt"}
		g.append(t, p, batch.Record{})
		g.store.State().Put(drain.StateKey(p), drain.EncodeCursor(drain.NewCursor(1)))
		g.store.Log(p).Release(1)
		g.config.Streams = nil
		await.True(t, func() bool { return g.Retirer.IsRetired(p.Stream) }, "the stream to be retired")
		for _, awaitsReplay := range []bool{true, false} {
			g.Retirer.awaitsReplay = func(*segstore.Log) bool { return awaitsReplay }
			isExpired := false
			for range 2 {
				g.Retirer.Poll(func(*segstore.Log) int64 { isExpired = true; return 0 })
				time.Sleep(RetiredGrace)
			}
			if isExpired == awaitsReplay {
				t.Errorf("awaits a replay: %t; expired: %t", awaitsReplay, isExpired)
			}
		}
	})
}
