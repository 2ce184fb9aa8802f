package mqtt

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// receiver is a subscriber that follows the QoS 2 protocol.
type receiver struct {
	*client
	pending  map[uint16]bool // packet IDs that are waiting for a PUBREL
	payloads []string        // payloads passed on to the application
}

// handle reads and responds to at most n packets.
func (r *receiver) handle(n int) {
	for range n {
		r.nc.SetReadDeadline(time.Now().Add(2 * time.Second))
		h, body, err := r.in.Next()
		if err != nil {
			return
		}
		var response []byte
		if h.Type == packet.TypePubrel {
			var p packet.Ack
			r.check(p.Decode(r.v, body))
			delete(r.pending, p.PacketID)
			response = packet.AppendAck(nil, r.v, packet.TypePubcomp, p.PacketID, packet.Success)
		} else {
			var p packet.Publish
			r.check(p.Decode(r.v, h.Flags, body))
			if !r.pending[p.PacketID] {
				r.payloads = append(r.payloads, string(p.Payload))
			}
			r.pending[p.PacketID] = true
			response = packet.AppendAck(nil, r.v, packet.TypePubrec, p.PacketID, packet.Success)
		}
		r.nc.SetWriteDeadline(time.Now().Add(time.Second))
		r.nc.Write(response) // fails if the gateway is shutting down
	}
}

// A gateway fails at a random point between PUBLISH and PUBCOMP. Its subscriber resumes on another gateway,
// and receives each QoS 2 message exactly once and in order.
func TestQoS2DeliveredOnceAcrossGateways(t *testing.T) {
	for seed := range uint64(60) {
		synctest.Test(t, func(t *testing.T) { runQoS2Subscriber(t, seed) })
	}
}

func runQoS2Subscriber(t *testing.T, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 4))
	site, logs := &siteSessions{states: map[string]*session.State{}, open: map[string]bool{}}, newStore()
	r := &receiver{pending: map[uint16]bool{}}
	var sessions *gatewaySessions
	connect := func() {
		sessions = &gatewaySessions{siteSessions: site, logs: logs}
		g := start(t, inMemory, func(c *setup) { c.Logs, c.Sessions = logs.Logs, sessions })
		r.client, _ = g.resume(versions[seed%2], "valve")
	}
	connect()
	r.subscribe("a", 2)
	var want []string
	for range 60 {
		switch rng.IntN(6) {
		case 0:
			site.mu.Lock()
			sessions.failed = true
			site.mu.Unlock()
			r.handle(rng.IntN(4)) // the gateway can still reach its client, but not its site
			r.nc.Close()
			connect()
		case 1, 2, 3:
			want = append(want, fmt.Sprint(len(want)))
			logs.log(metadata.PartitionID{Stream: "mqtt"}).append(batch.Record{Key: []byte("a"), Value: []byte(want[len(want)-1]),
				Headers: []batch.RecordHeader{{Key: "mqtt.qos", Value: []byte("2")}}})
		default:
			r.handle(rng.IntN(8))
		}
	}
	r.handle(1000)
	if !slices.Equal(r.payloads, want) {
		t.Errorf("seed %d: got %v, want %v", seed, r.payloads, want)
	}
}

// During shutdown, the server completes the QoS 2 deliveries that are in flight, so the next gateway
// redelivers none of them.
func TestStopCompletesQoS2Deliveries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := &siteSessions{states: map[string]*session.State{}, open: map[string]bool{}}
		g := autoCommit(start(t, inMemory, func(c *setup) { c.Sessions = &gatewaySessions{siteSessions: site} }))
		r := &receiver{pending: map[uint16]bool{}}
		r.client, _ = g.resume(packet.V311, "valve")
		r.subscribe("a", 2)
		pub := g.connect(packet.V311, "pub")
		pub.publish("a", 2, 1)
		pub.expectAck(packet.TypePubrec)
		synctest.Wait()
		var stopping sync.WaitGroup
		stopping.Go(g.stop)
		time.Sleep(commitWait / 2)
		r.handle(3)
		stopping.Wait()
		if left := site.states["valve"].Unacked; len(r.payloads) != 1 || len(left) > 0 {
			t.Errorf("got %d messages, and the session has deliveries %+v; want 1 and none", len(r.payloads), left)
		}
	})
}

// QoS 1 deliveries, and deliveries to a client without a session, do not cause a session to be saved.
func TestOnlyQoS2DeliveriesAreSaved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := &siteSessions{states: map[string]*session.State{}, open: map[string]bool{}}
		g := autoCommit(start(t, inMemory, func(c *setup) { c.Sessions = &gatewaySessions{siteSessions: site} }))
		withSession, _ := g.resume(packet.V311, "valve")
		withSession.subscribe("a", 1)
		without := g.connect(packet.V311, "panel")
		without.subscribe("a", 2)
		before := site.saves
		g.connect(packet.V311, "pub").publish("a", 2, 1)
		withSession.expectPublish()
		without.expectPublish()
		synctest.Wait()
		if site.saves != before {
			t.Errorf("%d sessions were saved, want 0", site.saves-before)
		}
	})
}
