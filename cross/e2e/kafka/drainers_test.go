//go:build e2e && verify

package kafka

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"cistern/bridge/drain/kafkasink"
	"cistern/cross/internal/apachekafka"
	"cistern/gossip/base/await"
)

const day = 24 * time.Hour

// expireAfter returns the config for a broker that forgets a producer after d. The broker checks every 200 ms
// instead of the default 10 minutes.
func expireAfter(d time.Duration) map[string]string {
	return map[string]string{
		"producer.id.expiration.check.interval.ms": "200",
		"producer.id.expiration.ms":                fmt.Sprint(d.Milliseconds()),
	}
}

// Several gateways drain the same backlog concurrently. Each record arrives exactly once, even if the records
// are so old that the broker forgets their producer immediately (see bridge/drain/lease).
func TestDrainersOfOldBacklogDuplicateNothing(t *testing.T) {
	t.Parallel()
	b := startBroker(t, expireAfter(day))
	for _, c := range []struct {
		name    string
		age     time.Duration // of the records
		others  int           // number of drainers besides the first
		drained bool          // the first one has drained before
	}{
		{"new", 0, 1, true},
		{"13 hours old", 13 * time.Hour, 1, true},
		{"5 days old", 5 * day, 1, true},
		{"5 days old and never drained", 5 * day, 2, false},
		{"8 days old, with a retention of 7 days", 8 * day, 1, true},
	} {
		t.Run(c.name, func(t *testing.T) { drainTogether(t, b, c.age, c.others, c.drained) })
	}
}

// Two gateways send the same new records in batches with different boundaries. Kafka recognizes neither as a retry of
// the other, and rejects the one that overlaps.
func TestDrainersThatCutDifferentlyDuplicateNothing(t *testing.T) {
	t.Parallel()
	b := sharedBroker(t)
	log := newBacklog(newTopic(t, b, "cuts"), 0)
	log.fill(t, 1, 1)
	first := drainTo(t, b, log, newState(), nil)
	first.awaitDrained()
	second := drainTo(t, b, log, first.state.clone(), nil)
	for range 20 {
		log.fill(t, 300, 1)
		first.awaitDrained()
		second.awaitDrained()
	}
	first.stop()
	second.stop()
	if logs := first.logs.String() + second.logs.String(); !strings.Contains(logs, "OUT_OF_ORDER_SEQUENCE_NUMBER") {
		t.Error("Kafka rejected no batch, want some: the drainers did not overlap")
	}
	checkReceived(t, b, log, 0)
}

// Several gateways drain the same backlog to a broker that forgets producers after an hour.
func TestDrainersWithShortProducerExpiryDuplicateNothing(t *testing.T) {
	t.Parallel()
	drainTogether(t, startBroker(t, expireAfter(time.Hour)), 2*time.Hour, 2, true)
}

// drainTogether drains a backlog of records of this age with several drainers. If drained is true, the first one has
// drained other records before.
func drainTogether(t *testing.T, b *apachekafka.Broker, age time.Duration, others int, drained bool) {
	log := newBacklog(newTopic(t, b, "backlog"), 0)
	if drained {
		log.fill(t, 5, 10)
	}
	first := drainTo(t, b, log, newState(), nil)
	first.awaitDrained()
	first.stop()
	log.fillAged(t, 4000, 10, age)
	began := time.Now()
	var drainers []*drainer
	for range 1 + others {
		drainers = append(drainers, drainTo(t, b, log, first.state.clone(), nil))
	}
	// Only the one with the lease advances, so the others may wait for as long as the whole backlog takes.
	for furthest := int64(-1); furthest < log.HighWatermark(); {
		before := furthest
		await.True(t, func() bool {
			for _, g := range drainers {
				furthest = max(furthest, g.d.Status().Partitions[0].Cursor)
			}
			return furthest > before
		}, "progress of any drainer")
	}
	for _, g := range drainers {
		g.awaitDrained()
	}
	t.Logf("drained after %s", time.Since(began))
	for _, g := range drainers {
		g.stop()
	}
	checkReceived(t, b, log, 0)
}

// A gateway is replaced, and then the broker is killed, while an old backlog is drained.
func TestKillsWithOldBacklogLoseNothing(t *testing.T) {
	t.Parallel()
	b := startBroker(t, expireAfter(day))
	log := newBacklog(newTopic(t, b, "backlog"), 0)
	log.fillAged(t, 5000, 10, 5*day)
	awaitProgress := func(g *drainer, from int64) int64 {
		return g.awaitCursor(func(cursor int64) bool { return cursor > from })
	}

	first := &network{}
	g := drainTo(t, b, log, newState(), first.use)
	at := awaitProgress(g, 0)
	first.cut()
	g = drainTo(t, b, log, g.state.afterCrash(), nil) // the first one still runs, without a network

	at = awaitProgress(g, at)
	b.Kill()
	must(t, b.Start(t.Context()))
	awaitProgress(g, at)
	g.awaitDrained()
	g.stop()
	checkReceived(t, b, log, 0)
}

// network tracks all of a drain's connections so that it can cut them.
type network struct {
	mu    sync.Mutex
	conns []net.Conn
	isCut bool
}

func (n *network) use(c *kafkasink.Config) { c.Client.Dial = n.dial }

func (n *network) dial(ctx context.Context, protocol, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, protocol, address)
	n.mu.Lock()
	defer n.mu.Unlock()
	if err == nil && n.isCut {
		err = errors.Join(errors.New("the network is cut"), conn.Close())
	}
	if err != nil {
		return nil, err
	}
	n.conns = append(n.conns, conn)
	return conn, nil
}

func (n *network) cut() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.isCut = true
	for _, c := range n.conns {
		c.Close()
	}
}

// clone returns a copy of the state.
func (s *state) clone() *state {
	s.mu.Lock()
	defer s.mu.Unlock()
	return &state{durable: maps.Clone(s.latest), latest: maps.Clone(s.latest)}
}
