package mqtt

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/ingest"
)

// lastSender returns the Sender of the newest uncommitted record.
func (s *store) lastSender() ingest.Sender {
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pending[len(s.pending)-1].from
}

func TestPatienceOfADevice(t *testing.T) {
	const ms = time.Millisecond
	type step struct{ silence, want time.Duration }
	for name, steps := range map[string][]step{
		"a sensor":               {{time.Hour, 0}, {time.Second, 0}, {600 * ms, 300 * ms}, {100 * ms, 50 * ms}, {time.Hour, maxAckDelay}},
		"back to back":           {{0, 0}, {0, 0}, {10 * ms, 0}, {19 * ms, 0}},
		"bursts":                 {{0, 0}, {0, 0}, {time.Second, 0}, {0, 0}, {time.Second, 0}, {0, 0}},
		"a sensor after a burst": slices.Concat(make([]step, 2), slices.Repeat([]step{{time.Second, 0}}, burstMemory), []step{{time.Second, maxAckDelay}}),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := start(t, inMemory)
				time.Sleep(time.Minute)
				c := g.connect(packet.V311, "dev")
				for i, s := range steps {
					time.Sleep(s.silence)
					c.publish("a", 1, 1)
					if got := g.store.lastSender(); got.Patience != s.want || got.HasUnacked {
						t.Errorf("message %d: got %+v, want a patience of %s", i, got, s.want)
					}
					time.Sleep(300 * ms) // the time that it waits does not count
					g.store.commit(-1)
					c.expectAckOf(packet.TypePuback, 1)
				}
			})
		})
	}
}

// A device on a slow link sends back to back if its silence is only the round trip.
func TestRoundTripIsNotSilence(t *testing.T) {
	const rtt = 60 * time.Millisecond
	for silence, want := range map[time.Duration]time.Duration{rtt: 0, 2 * rtt: 0, 2*rtt + 100*time.Millisecond: 50 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			g := start(t, inMemory)
			time.Sleep(time.Minute)
			c := g.connect(packet.V311, "dev")
			for i := range shortVisit + 1 {
				time.Sleep(silence)
				c.publish("a", 1, 1)
				if got := g.store.lastSender().Patience; i == shortVisit && got != want {
					t.Errorf("after a silence of %s: got a patience of %s, want %s", silence, got, want)
				}
				g.connectedClients()[0].pace.networkMillis = networkMillis(rtt) // a pipe has no round-trip time
				g.store.commit(-1)
				c.expectAckOf(packet.TypePuback, 1)
			}
		})
	}
}

func TestPatienceOfAMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory, func(s *setup) {
			s.RouteList = append([]record.Route{
				{Filter: "local", Stream: "local", Acks: metadata.AcksAll, Local: true},
				{Filter: "fast", Stream: "fast", Acks: metadata.AcksNone},
			}, DefaultRoutes()...)
		})
		c := g.connect(packet.V311, "dev")
		id := uint16(0)
		check := func(what, topic string, qos byte, want time.Duration, hasUnacked bool) {
			t.Helper()
			id++
			c.publish(topic, qos, id*uint16(min(qos, 1)))
			if got := g.store.lastSender(); got.Patience != want || got.HasUnacked != hasUnacked || got.Topic != topic {
				t.Errorf("%s: got %+v, want a patience of %s", what, got, want)
			}
		}
		check("the first message", "a", 0, 0, false)
		check("the second one", "a", 0, 0, false)
		check("QoS 0", "a", 0, ingest.Unawaited, false)
		check("a local stream", "local", 0, ingest.Unawaited, false)
		time.Sleep(time.Second)
		check("the first one at QoS 1", "a", 1, 0, false)
		g.store.commit(-1)
		c.expectAckOf(packet.TypePuback, id)
		time.Sleep(time.Second)
		check("QoS 2", "a", 2, 0, false)
		check("acks = 0", "fast", 1, ingest.Unawaited, true)
		for range smallWindow - 3 {
			check("several values at once", "a", 1, maxAckDelay, true)
		}
		check("a full window", "a", 1, 0, true)
		autoCommit(g).store.commit(-1)
		c.nc.Close()
	})
}

// The server ends the wait of a client's records when it waits for them itself, or the client leaves.
func TestServerHurriesRecords(t *testing.T) {
	for name, do := range map[string]func(*client){
		"SUBSCRIBE":  func(c *client) { c.sendSubscribe(0, "other") },
		"connection": func(c *client) { c.nc.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var hurried atomic.Bool
				g := start(t, inMemory, func(s *setup) { s.Hurry = func() { hurried.Store(true) } })
				c := g.connect(packet.V311, "dev")
				c.publish("a", 0, 0)
				c.publish("a", 0, 0)
				c.publish("a", 1, 1)
				synctest.Wait()
				if hurried.Load() {
					t.Error("the records were hurried without a reason")
				}
				do(c)
				synctest.Wait()
				if !hurried.Load() {
					t.Error("the records are still waiting")
				}
				c.nc.Close()
				g.store.commit(-1)
			})
		})
	}
}
