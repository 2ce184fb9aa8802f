//go:build e2e

package kafka

import (
	"syscall"
	"testing"
	"time"

	"cistern/cross/internal/apachekafka"
	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// The gateway is killed while it has requests in flight to a paused broker, and once more while it is
// draining. After each restart it continues without losing or duplicating records. This test runs for every
// change.
func TestKillWithRequestsInFlight(t *testing.T) {
	t.Parallel()
	b := startBroker(t, apachekafka.LongSessions)
	g := startGateway(t, b, "mode = \"sequence\"\n") // in the table [uplink.kafka]
	l := rig.NewLedger()
	fleet := rig.StartFleet(t.Context(), g.Address, l, 4, 20*time.Millisecond)
	awaitAcked := func(n int64) {
		t.Helper()
		must(t, l.AwaitAcked(await.Context(t), n))
	}
	awaitMoreRecords(t, b)

	must(t, syscall.Kill(b.PID(), syscall.SIGSTOP))
	awaitAcked(200)
	g.Kill()
	must(t, syscall.Kill(b.PID(), syscall.SIGCONT))
	must(t, g.Start(await.Context(t)))
	awaitAcked(100)

	awaitMoreRecords(t, b)
	g.Kill()
	must(t, g.Start(await.Context(t)))
	awaitAcked(100)

	must(t, fleet.Stop())
	must(t, g.AwaitDrained(await.Context(t), nil))
	v, err := l.Compare(func(visit func(topic string, payload []byte)) error {
		return fakekafka.NewReader(b.Addr()).Each(await.Context(t), metadata.DefaultStream, func(r fakekafka.Record) { visit(r.Key, r.Value) })
	})
	must(t, err)
	t.Logf("%d messages acknowledged, %d records upstream", v.Acked, v.Arrived)
	if !v.OK() {
		t.Errorf("%d lost, %d duplicated, %d out of order, %d invented, want none; %s", v.Lost, v.Duplicated, v.Reordered, v.Invented, v.Example)
	}
}
