package mqtt

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/segstore/ingest"
)

// lastReviewer waits for a record, and returns its Reviewer.
func (g *gateway) lastReviewer() ingest.Reviewer {
	g.store.await(1)
	return g.store.pending[len(g.store.pending)-1].from.Reviewer
}

func TestReview(t *testing.T) {
	var (
		delayed     = ingest.Wait{IsDelayed: true}
		stalled     = ingest.Wait{IsDelayed: true, IsStalled: true}
		interrupted = ingest.Wait{IsDelayed: true, IsInterrupted: true}
		superseded  = ingest.Wait{IsDelayed: true, IsInterrupted: true, IsSuperseded: true}

		stays       = func(*client) {}
		givesUp     = func(c *client) { c.nc.Close() }
		disconnects = func(c *client) { c.write([]byte{byte(packet.TypeDisconnect) << 4, 0}) }
		goesOn      = func(c *client) { time.Sleep(servedFor); c.ping() }
	)
	for name, test := range map[string]struct {
		qos    byte
		retain bool
		then   func(*client)
		wait   ingest.Wait
		want   ingest.Decision
	}{
		"QoS 1 waits for a slow failover":          {1, false, stays, stalled, ingest.Send},
		"QoS 1 is the newest after a cut":          {1, false, stays, interrupted, ingest.Send},
		"QoS 1 is superseded":                      {1, false, stays, superseded, ingest.Withdraw},
		"QoS 1 waits, and the client gives up":     {1, false, givesUp, delayed, ingest.Withdraw},
		"QoS 1 is on time, and the client is gone": {1, false, givesUp, ingest.Wait{}, ingest.Send},
		"QoS 1 waits after a DISCONNECT":           {1, false, disconnects, stalled, ingest.Send},

		"QoS 2 waits for a slow disk":   {2, false, stays, delayed, ingest.Send},
		"QoS 2 stalls":                  {2, false, stays, stalled, ingest.Withdraw},
		"QoS 2 waits through a cut":     {2, false, stays, interrupted, ingest.Withdraw},
		"QoS 2 outlasts its connection": {2, false, givesUp, ingest.Wait{}, ingest.Withdraw},

		"a reading waits":                             {0, false, givesUp, interrupted, ingest.Send},
		"a reading is superseded":                     {0, false, givesUp, superseded, ingest.Archive},
		"a state waits":                               {0, true, givesUp, interrupted, ingest.Send},
		"the last state before a cut is superseded":   {0, true, stays, superseded, ingest.Withdraw},
		"a state from throughout a cut is superseded": {0, true, goesOn, superseded, ingest.Archive},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := start(t, inMemory)
				defer g.store.commit(-1)
				c, _ := g.resume(packet.V311, "press")
				test.wait.Since = time.Now()
				p := packet.Publish{Topic: []byte("a"), QoS: test.qos, Retain: test.retain, PacketID: uint16(test.qos), Payload: []byte("1")}
				c.write(p.AppendTo(nil, packet.V311))
				r := g.lastReviewer()
				test.then(c)
				synctest.Sleep(2 * commitWait)
				if got := r.Review(test.wait); got != test.want {
					t.Errorf("got decision %d, want %d", got, test.want)
				}
				// The client resends all that it has no ack for, so no later message may be stored ahead of them.
				if got := r.Review(ingest.Wait{}); test.qos > 0 && got != test.want {
					t.Errorf("the next message: got decision %d, want %d", got, test.want)
				}
			})
		})
	}
}

// A client whose message is withdrawn has to reconnect. Its will is published only if it does not.
func TestWithdrawalIsNoReasonForWill(t *testing.T) {
	for qos := range byte(2) {
		synctest.Test(t, func(t *testing.T) {
			g := start(t, inMemory)
			defer g.store.commit(-1)
			c := g.connect(packet.V311, "press", func(p *packet.Connect) {
				p.HasWill = true
				p.Will.Topic = []byte("offline")
			})
			p := packet.Publish{Topic: []byte("a"), QoS: qos, Retain: true, PacketID: uint16(qos), Payload: []byte("1")}
			c.write(p.AppendTo(nil, packet.V311))
			g.lastReviewer().Review(ingest.Wait{IsSuperseded: true, Since: time.Now()})
			takePending := func() (all []uncommitted) {
				g.store.mu.Lock()
				defer g.store.mu.Unlock()
				all, g.store.pending = g.store.pending, nil
				return all
			}
			record := takePending()[0]
			record.done.Complete(record.seq, -1, ingest.ErrWithdrawn)

			synctest.Sleep(session.ReconnectGrace - time.Second)
			if wills := takePending(); g.Connections() > 0 || len(wills) > 0 {
				t.Errorf("QoS %d: %d connections and %d wills, want none of either", qos, g.Connections(), len(wills))
			}
			synctest.Sleep(time.Minute)
			g.store.commit(-1)
			if wills := g.store.records("mqtt"); len(wills) != 1 {
				t.Errorf("QoS %d: %d wills of a client that did not come back, want 1", qos, len(wills))
			}
		})
	}
}

func TestReviewOfWill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory)
		defer g.store.commit(-1)
		ctx, reconnect := context.WithCancel(t.Context())
		g.PublishWill(ctx, "press", session.Owner{}, &session.Will{Message: packet.Publish{Topic: []byte("offline")}}, func(error) {})
		r := g.lastReviewer()
		if r.Review(ingest.Wait{IsDelayed: true, IsStalled: true}) != ingest.Send {
			t.Error("a will that waits for a failover is withdrawn")
		}
		if r.Review(ingest.Wait{IsInterrupted: true}) != ingest.Withdraw {
			t.Error("a will that has waited through a cut is sent")
		}
		reconnect()
		if r.Review(ingest.Wait{IsDelayed: true}) != ingest.Withdraw {
			t.Error("a will that is still waiting when its client is back is sent")
		}
	})
}
