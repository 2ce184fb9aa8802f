//go:build e2e

package agent

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/health/digest"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

func hasWarning(d *api.Document, code api.Code) bool {
	return slices.ContainsFunc(d.Health, func(w api.ActiveWarning) bool { return w.Code == code })
}

// A standalone gateway with a backlog joins a site and goes away before the uplink returns. The other gateway
// drains that backlog ahead of the site's own records, and keeps warning about a record that the first one
// had lost.
func TestBacklogFromBeforeTheSite(t *testing.T) {
	t.Parallel()
	const before, after = 20, 5
	p, port := metadata.PartitionID{Stream: "mqtt"}, porttest.Number(t)
	uplink := newAgent(t, fmt.Sprintf("[uplink.kafka]\nbrokers = ['127.0.0.1:%d']\ntopic = '{stream}'\n", port)).config.Uplink
	configs := twoNodeConfigs(t)
	configs[0].Uplink, configs[1].Uplink = uplink, uplink
	var want []string
	publish := func(a *Agent, n int) {
		for range n {
			want = append(want, fmt.Sprint(len(want)))
			a.append(t, p, batch.Record{Value: []byte(want[len(want)-1]), Timestamp: time.Now().UnixMilli()})
		}
	}

	standalone := configs[1]
	standalone.Site = config.Site{}
	g1 := New(standalone, "test", testLog(t))
	stop := run(t, g1)
	g1.awaitMQTT(t)
	publish(g1, before)
	damaged := metadata.PartitionID{Stream: "mqtt", Partition: 1}
	g1.append(t, damaged, batch.Record{Value: []byte("counted as lost"), Timestamp: time.Now().UnixMilli()})
	g1.store.Log(damaged).ConfirmLoss(0, 0)
	stop()

	g0, g1 := New(configs[0], "test", testLog(t)), New(configs[1], "test", testLog(t))
	run(t, g0)
	stop = run(t, g1)
	await.True(t, func() bool { return len(g1.warnings.Active()) > 0 }, "g1 to be open")
	if d := g1.Status(); !hasWarning(d, api.UnderReplicated) || digest.Durability(d).OneCopy != before+1 {
		t.Errorf("before the site is formed: got %+v and the warnings %+v, want %d records with one copy", digest.Durability(d), d.Health, before+1)
	}
	electFirst(t, g0)
	g0.awaitMQTT(t)
	g1.awaitMQTT(t)
	publish(g0, after)
	await.True(t, func() bool {
		return digest.Durability(g1.Status()) == api.Durability{Lost: 1} && digest.Durability(g0.Status()) == api.Durability{Lost: 1}
	}, "both gateways to have all records, and to know of the loss")
	pause := api.PauseRequest{Stream: "mqtt", Partition: 0, On: true}
	for _, pause.On = range []bool{true, false} {
		await.True(t, func() bool { // the drains may not have started
			response, _ := g0.upstream.PauseDrain(t.Context(), pause)
			return len(response.Done) == 2
		}, "%+v to apply to mqtt/0 and its orphaned log", pause)
	}
	g0.removeG1(t)
	stop()

	upstream := newUpstream(t, 4, kfake.Ports(port))
	g0.upstream.Drain.RetryNow()
	var got []string
	for _, r := range consume(t, upstream.ListenAddrs()[0], before+after+1) {
		if string(r.Value) != "counted as lost" {
			got = append(got, string(r.Value))
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("upstream has %q, want %q", got, want)
	}
	if d := g0.Status(); !hasWarning(d, api.RecordsLost) {
		t.Errorf("after g1 was removed: got the warnings %+v, want %s", d.Health, api.RecordsLost)
	}
	if _, err := g0.reporter.Dismiss(t.Context(), api.DismissRequest{}); err != nil {
		t.Fatal(err)
	}
	if d := g0.Status(); hasWarning(d, api.RecordsLost) {
		t.Errorf("after the dismissal: got the warnings %+v", d.Health)
	}
}

// The site forgets a loss once the gateway that reported it can read the records again.
func TestSiteLossIsWithdrawn(t *testing.T) {
	t.Parallel()
	configs, p := twoNodeConfigs(t), metadata.PartitionID{Stream: "mqtt"}
	g0, g1 := New(configs[0], "test", testLog(t)), New(configs[1], "test", testLog(t))
	run(t, g0)
	run(t, g1)
	electFirst(t, g0)
	g0.awaitMQTT(t)
	g1.awaitMQTT(t)
	g0.append(t, p, batch.Record{Value: []byte("readable")})
	await.True(t, func() bool { return g0.store.Log(p).HighWatermark() == 1 }, "the record to be committed")
	loss := metadata.Loss{Cause: metadata.LossDamaged, Gateway: "g0", Store: fmt.Sprintf("%x", g0.store.ID()), Records: 1}
	_, err := g0.site.Propose(t.Context(), metadata.Change{PutLoss: &loss})
	await.NoError(t, err)
	await.True(t, func() bool { return len(g1.Status().Site.Losses) == 1 }, "the site to have the loss")
	g0.store.AddLoss(p, 0, 0)
	_, err = g0.store.Log(p).Read(0, nil, 1)
	await.NoError(t, err)
	await.True(t, func() bool { return len(g1.Status().Site.Losses) == 0 }, "the site to forget it")
}
