package agent

import (
	"fmt"
	"testing"

	"cistern/agent/config"
	"cistern/agent/status"
	"cistern/bridge/drain"
	"cistern/gossip/await"
	"cistern/gossip/metadata"
)

// paused returns the numbers of partitions that a gateway drains, and of those that are paused.
func (a *Agent) paused() (drained, paused int) {
	for _, p := range a.outbox.Drain.Status().Partitions {
		drained++
		if p.Paused {
			paused++
		}
	}
	return drained, paused
}

// TestPauseOnSite: each gateway can pause and resume the drain of the whole site. A partition stays paused when another
// gateway takes over its drain, and when its gateway restarts.
func TestPauseOnSite(t *testing.T) {
	uplink := newAgent(t, "[uplink.kafka]\nbrokers = ['127.0.0.1:1']").config.Uplink
	g1 := startSite(t, func(c *config.Config) { c.Uplink = uplink })
	defer g1.g0.removeG1(t)
	g0 := g1.g0
	wantPaused := func(when string, first, second int) {
		t.Helper()
		await.True(t, func() bool {
			a, pausedA := g0.paused()
			b, pausedB := 0, 0
			if second > 0 {
				b, pausedB = g1.paused()
			}
			return a == first && b == second && pausedA == first && pausedB == second
		}, "%s: %d and %d partitions to be drained, all paused", when, first, second)
	}
	order := func(a *Agent, on bool) {
		t.Helper()
		answer, err := a.outbox.PauseDrain(t.Context(), status.PauseOrder{Partition: status.AllPartitions, On: on})
		if got := fmt.Sprint(answer.Done); err != nil || got != "[mqtt/0 mqtt/1 mqtt/2 mqtt/3]" || len(answer.Elsewhere) > 0 {
			t.Fatalf("pause %v at %s: got %+v, %v; want all partitions of mqtt", on, a.config.Gateway.Name, answer, err)
		}
	}
	order(g0, true)
	wantPaused("by g0", 2, 2)
	for _, a := range []*Agent{g0, g1.Agent} { // each of them may have quarantined records of all partitions
		for n := range int32(4) {
			key := drain.StateKey(metadata.PartitionID{Stream: "mqtt", Partition: n})
			await.True(t, func() bool { return drain.IsPaused(a.outbox.Cursors.Get(key)) }, "%s to know that partition %d is paused", a.config.Gateway.Name, n)
		}
	}
	g1.stop()
	wantPaused("g1 has stopped", 4, 0)
	g1.start(2)
	wantPaused("g1 is back", 2, 2)
	order(g1.Agent, false)
	for _, a := range []*Agent{g0, g1.Agent} {
		if _, paused := a.paused(); paused != 0 {
			t.Errorf("%s has %d paused partitions after g1 has resumed all", a.config.Gateway.Name, paused)
		}
	}
}
