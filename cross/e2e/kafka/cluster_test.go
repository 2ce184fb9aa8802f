//go:build e2e && verify

package kafka

import (
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"cistern/agent/api"
	"cistern/cross/internal/apachekafka"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// startCluster starts a cluster of several brokers. Its tests are not parallel: starting the brokers takes all cores.
func startCluster(t *testing.T, brokers int, properties map[string]string) []*apachekafka.Broker {
	t.Helper()
	all, err := apachekafka.NewCluster(t.Context(), libs, apachekafka.Options{Dir: t.TempDir(), Properties: properties}, brokers)
	must(t, err)
	for _, b := range all {
		t.Cleanup(b.Kill)
	}
	forAllBrokers(t, all, func(b *apachekafka.Broker) error { return b.Start(t.Context()) })
	return all
}

// awaitInSync waits until all replicas are in sync, so that the next broker may be restarted.
func awaitInSync(t *testing.T, b *apachekafka.Broker) {
	t.Helper()
	a := admin(t, b)
	await.True(t, func() bool {
		m, err := a.Metadata(await.Context(t))
		must(t, err)
		inSync := len(m.Topics) > 0
		m.Topics.EachPartition(func(p kadm.PartitionDetail) { inSync = inSync && len(p.ISR) == len(p.Replicas) })
		return inSync
	}, "all replicas to be in sync")
}

// awaitMoreInCluster waits until more records arrive at the cluster.
func awaitMoreInCluster(t *testing.T, b *apachekafka.Broker) {
	t.Helper()
	a, before := admin(t, b), int64(-1)
	await.True(t, func() bool {
		ends, err := a.ListEndOffsets(await.Context(t), metadata.DefaultStream)
		end, ok := ends.Lookup(metadata.DefaultStream, 0)
		if err != nil || !ok || end.Err != nil {
			return false // the partition may have no leader for a moment
		}
		if before < 0 {
			before = end.Offset
		}
		return end.Offset > before
	}, "more records to arrive")
}

// warnings collects all warnings about the upstream that a gateway has reported.
type warnings struct {
	mu      sync.Mutex
	details map[api.Code]string
}

// collectWarnings polls a gateway's status until the test ends.
func collectWarnings(t *testing.T, g *rig.Gateway) *warnings {
	w := &warnings{details: map[api.Code]string{}}
	stop, done := make(chan struct{}), make(chan struct{})
	t.Cleanup(func() { close(stop); <-done })
	go func() {
		defer close(done)
		for {
			if d, err := g.Status(t.Context()); err == nil {
				w.add(d)
			}
			select {
			case <-stop:
				return
			case <-time.After(200 * time.Millisecond):
			}
		}
	}()
	return w
}

func (w *warnings) add(d *api.Document) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, h := range d.Health {
		if h.Code == api.UplinkDown || h.Code == api.DrainStopped || h.Code == api.DeadLettersQueued {
			w.details[h.Code] = h.Detail
		}
	}
}

func (w *warnings) expectNone(t *testing.T) {
	t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, code := range slices.Sorted(maps.Keys(w.details)) {
		t.Errorf("got warning %s: %s, want none", code, w.details[code])
	}
}

// setQuotas sets quotas for all clients. The value 0 removes a quota.
func setQuotas(t *testing.T, b *apachekafka.Broker, quotas map[string]float64) {
	t.Helper()
	entry := kadm.AlterClientQuotaEntry{Entity: kadm.ClientQuotaEntity{{Type: "client-id"}}}
	for key, value := range quotas {
		entry.Ops = append(entry.Ops, kadm.AlterClientQuotaOp{Key: key, Value: value, Remove: value == 0})
	}
	altered, err := admin(t, b).AlterClientQuotas(await.Context(t), []kadm.AlterClientQuotaEntry{entry})
	must(t, err)
	must(t, altered[0].Err)
}

// Quotas throttle the drain, and then the brokers go through a rolling restart. Each record arrives exactly
// once and in order, and the gateway raises no warnings.
func TestQuotasAndRollingRestarts(t *testing.T) {
	brokers := startCluster(t, 3, nil)
	g := startGateway(t, brokers[0], "")
	warnings := collectWarnings(t, g)
	l := rig.NewLedger()
	fleet := rig.StartFleet(t.Context(), g.Address, l, 4, 20*time.Millisecond)
	awaitMoreInCluster(t, brokers[0])
	for key, value := range map[string]float64{"producer_byte_rate": 2000, "request_percentage": 0.5} {
		setQuotas(t, brokers[0], map[string]float64{key: value})
		must(t, l.AwaitAcked(await.Context(t), 1000))
		setQuotas(t, brokers[0], map[string]float64{key: 0})
		awaitMoreInCluster(t, brokers[0])
	}
	for i, b := range brokers {
		must(t, b.Stop())
		awaitMoreInCluster(t, brokers[(i+1)%len(brokers)])
		must(t, b.Start(t.Context()))
		awaitInSync(t, b)
	}
	must(t, fleet.Stop())
	for g.AwaitDrained(await.Context(t), nil) != nil { // on a slow host the backlog is larger too
		awaitMoreInCluster(t, brokers[0])
	}
	warnings.expectNone(t)
	v, err := l.Compare(func(visit func(topic string, payload []byte)) error {
		for _, r := range readRecords(t, brokers[0], metadata.DefaultStream) {
			visit(string(r.Key), r.Value)
		}
		return nil
	})
	must(t, err)
	t.Logf("%d messages acknowledged, %d records upstream", v.Acked, v.Arrived)
	if !v.OK() {
		t.Errorf("%d lost, %d duplicated, %d out of order, %d invented, want none; %s", v.Lost, v.Duplicated, v.Reordered, v.Invented, v.Example)
	}
}
