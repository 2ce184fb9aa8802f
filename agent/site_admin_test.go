//go:build e2e

package agent

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/drain"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// In TestStolenDiskCannotDeleteRecords, a gateway running from a stolen disk reconfigures the site's streams so that
// records would be deleted before they reach the upstream. The other gateways keep the records, drain them,
// and report the change.
func TestStolenDiskCannotDeleteRecords(t *testing.T) {
	t.Parallel()
	w := newMoveTest(t).newGateway()
	w.config.Status.Report = 0
	a, stop := w.start()
	defer func() { stop() }()
	made := metadata.DefaultStreamConfig("made-by-a-client")
	made.FromClient = true
	if _, err := a.site.Submit(await.Context(t), metadata.Change{PutStream: &metadata.PutStream{Config: made}}); err != nil {
		t.Fatal(err)
	}
	await.True(t, func() bool { return a.store.Log(metadata.PartitionID{Stream: made.Name}) != nil }, "a replica of the new stream")

	names := []string{made.Name, "mqtt"}
	for _, name := range names {
		c := a.site.Image().Streams[name].Config
		c.SiteOnly, c.DropUndrained, c.WhenFull, c.RetentionTime, c.Acks = true, true, metadata.DropOldest, time.Millisecond, metadata.AcksNone
		if _, err := a.site.Submit(await.Context(t), metadata.Change{PutStream: &metadata.PutStream{Config: c, Alter: true}}); err != nil {
			t.Fatal(err)
		}
	}
	await.True(t, func() bool { return slices.Equal(a.Status().Site.ConfigDiffs, names) }, "the changed streams in the status")
	w.publish(a, 3)
	a.append(t, metadata.PartitionID{Stream: made.Name}, batch.Record{Value: []byte("x")})
	for range 2 { // the second time after a restart
		for _, name := range names {
			c, _ := a.store.Stream(name)
			c.Acks = a.stream(name).Acks
			safety := func(c metadata.StreamConfig) metadata.StreamConfig {
				return metadata.StreamConfig{SiteOnly: c.SiteOnly, DropUndrained: c.DropUndrained, WhenFull: c.WhenFull, RetentionTime: c.RetentionTime, Acks: c.Acks}
			}
			if diff := cmp.Diff(safety(metadata.DefaultStreamConfig(name)), safety(c)); diff != "" {
				t.Errorf("%s: this gateway's config (-previous +got):\n%s", name, diff)
			}
		}
		stop()
		a, stop = w.start()
	}
	w.startUpstream()
	await.True(t, func() bool { return a.Status().BacklogTotal().Records <= 1 }, "the records of mqtt to be drained")
	w.checkUpstream()
}

// TestElectEvacuated checks that an operator cannot make an evacuated gateway the leader, since it would lose
// leadership immediately.
func TestElectEvacuated(t *testing.T) {
	t.Parallel()
	w := newMoveTest(t).newGateway()
	a, stop := w.start()
	defer stop()
	req := api.ElectRequest{Stream: metadata.DefaultStream, To: a.config.Gateway.Name}
	if response, err := a.site.Replicated.Elect(await.Context(t), req); err != nil || response.Leader != req.To {
		t.Errorf("before the evacuation: got %+v, %v", response, err)
	}
	if err := a.site.Replicated.Evacuate(await.Context(t), api.MemberRequest{Name: req.To, On: true}); err != nil {
		t.Fatal(err)
	}
	await.True(t, func() bool { m, _ := a.site.Quorum.Image().Member(req.To); return m.Evacuated }, "the evacuation")
	if response, err := a.site.Replicated.Elect(await.Context(t), req); err == nil || !strings.Contains(err.Error(), "--undo") {
		t.Errorf("after it: got %+v, %v, want an error with a hint", response, err)
	}
}

// paused returns how many partitions a gateway drains, and how many of those are paused.
func (a *Agent) paused() (drained, paused int) {
	for _, p := range a.upstream.Drain.Status().Partitions {
		drained++
		if p.Paused {
			paused++
		}
	}
	return drained, paused
}

// TestPauseOnSite checks that any gateway can pause and resume the drain for the whole site. A partition
// stays paused when another gateway takes over its drain, and when its gateway restarts.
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
	req := func(a *Agent, on bool) {
		t.Helper()
		response, err := a.upstream.PauseDrain(t.Context(), api.PauseRequest{Partition: api.AllPartitions, On: on})
		if got := fmt.Sprint(response.Done); err != nil || got != "[mqtt/0 mqtt/1 mqtt/2 mqtt/3]" || len(response.Failed) > 0 {
			t.Fatalf("pause %v at %s: got %+v, %v; want all partitions of mqtt", on, a.config.Gateway.Name, response, err)
		}
	}
	req(g0, true)
	wantPaused("by g0", 2, 2)
	for _, a := range []*Agent{g0, g1.Agent} { // either may hold dead letters from any partition
		for n := range int32(4) {
			key := drain.StateKey(metadata.PartitionID{Stream: "mqtt", Partition: n})
			await.True(t, func() bool { return drain.IsPaused(a.upstream.Cursors.Get(key)) }, "%s to know that partition %d is paused", a.config.Gateway.Name, n)
		}
	}
	g1.stop()
	wantPaused("g1 has stopped", 4, 0)
	g1.start(2)
	wantPaused("g1 is back", 2, 2)
	req(g1.Agent, false)
	for _, a := range []*Agent{g0, g1.Agent} {
		if _, paused := a.paused(); paused != 0 {
			t.Errorf("%s has %d paused partitions after g1 has resumed all", a.config.Gateway.Name, paused)
		}
	}
}
