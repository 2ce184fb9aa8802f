//go:build e2e

package agent

import (
	"slices"
	"testing"

	"cistern/agent/admin/topics"
	"cistern/agent/config"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// awaitMark waits until the history has one message of a topic, which is "waiting", "unknown" or "unmarked".
func (a *Agent) awaitMark(t *testing.T, topic, want string) {
	t.Helper()
	await.True(t, func() bool {
		h, err := a.status.Topics.History(t.Context(), topics.HistoryQuery{Topic: topic})
		if err != nil || len(h.Messages) != 1 {
			return false
		}
		m := h.Messages[0]
		i := slices.IndexFunc(h.Waiting, func(w topics.Waiting) bool { return w.Log == m.Log && w.From <= m.Offset && m.Offset < w.To })
		switch {
		case i < 0:
			return want == "unmarked"
		case h.Waiting[i].Unknown:
			return want == "unknown"
		}
		return want == "waiting"
	}, "%s to be %s on %s", topic, want, a.config.Gateway.Name)
}

func TestHistoryMarksWaitingMessages(t *testing.T) {
	t.Parallel()
	for order, follower := range map[string]struct{ sent, unsent string }{
		config.OrderStrict:    {"unmarked", "waiting"},
		config.OrderLiveFirst: {"unknown", "unknown"},
	} {
		t.Run(order, func(t *testing.T) {
			t.Parallel()
			upstream := newUpstream(t, 1)
			local, err := config.Parse("local", []byte("[[stream]]\nname = 'local'\ndrain = false"))
			await.NoError(t, err)
			localStream, _ := local.Stream("local")
			g := runTwo(t, func(_ int, c *config.Config) {
				c.Uplink.Kafka.Brokers, c.Uplink.Order = upstream.ListenAddrs(), order
				c.Streams = append(c.Streams, localStream)
			})
			g[0].awaitMQTT(t)
			g[1].awaitMQTT(t)
			g[0].publish(t, 0, "sent", "1")
			g[0].awaitMark(t, "sent", "unmarked")
			upstream.Close()
			g[0].publish(t, 0, "unsent", "2")
			g[0].append(t, metadata.PartitionID{Stream: "local"}, batch.Record{Key: []byte("local")})
			g[0].awaitMark(t, "unsent", "waiting")
			g[0].awaitMark(t, "local", "unmarked")
			g[1].awaitMark(t, "sent", follower.sent)
			g[1].awaitMark(t, "unsent", follower.unsent)
			g[1].awaitMark(t, "local", "unmarked")
		})
	}
}
