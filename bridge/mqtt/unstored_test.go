package mqtt

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// fullGateway is a gateway whose "mqtt" stream can be made full. Topics below local/ go to a stream that
// never fills up.
type fullGateway struct {
	*gateway
	full  atomic.Bool
	panel *client // subscribes to all topics
}

func (g *fullGateway) MayBeFull() bool                    { return false }
func (g *fullGateway) IsFull(p metadata.PartitionID) bool { return g.full.Load() && p.Stream == "mqtt" }

func startFull(t *testing.T, change ...func(*setup)) *fullGateway {
	g := &fullGateway{}
	g.gateway = start(t, append([]func(*setup){inMemory, func(c *setup) {
		c.RouteList = []record.Route{{Filter: "local/#", Stream: "local", Local: true, Acks: metadata.AcksAll}, DefaultRoutes()[0]}
		c.Disks = g
		c.Limits.ResendDelay = 2 * time.Second
	}}, change...)...)
	g.store.checkRecord = func(p metadata.PartitionID, _ *batch.Record) error {
		if g.IsFull(p) {
			return ingest.ErrFull
		}
		return nil
	}
	g.panel = g.connect(packet.V311, "panel")
	g.panel.subscribe("#", 1)
	synctest.Wait()
	return g
}

func payload(text string) func(*packet.Publish) {
	return func(p *packet.Publish) { p.Payload = []byte(text) }
}

// wantOnly checks that the client receives exactly these messages, formatted as "payload QoS", and no other
// packet.
func (c *client) wantOnly(want ...string) {
	c.t.Helper()
	var got []string
	for range want {
		p := c.expectPublish()
		got = append(got, fmt.Sprint(string(p.Payload), " ", p.QoS))
	}
	if !slices.Equal(got, want) {
		c.t.Fatalf("got %q, want %q", got, want)
	}
	synctest.Wait()
	c.ping()
}

// Subscribers receive each QoS 0 message exactly once and in order while the disk fills up and empties, no
// matter how the rejection is reported.
func TestQoS0WhileTheDiskFills(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := startFull(t)
		sensor := g.connect(packet.V311, "sensor")
		send := func(text string) {
			sensor.publish("level", 0, 0, payload(text))
			synctest.Wait()
		}
		g.full.Store(true)
		send("1")
		g.panel.wantOnly("1 0")

		g.full.Store(false)
		send("2")
		g.full.Store(true)
		send("3") // must not overtake the uncommitted one
		g.store.commit(-1)
		g.panel.wantOnly("2 0", "3 0")

		g.full.Store(false)
		send("4")
		g.store.commitError = ingest.ErrFull // the leader rejects it later
		g.store.commit(-1)
		g.panel.wantOnly("4 0")

		g.store.commitError = nil
		for _, text := range []string{"5", "6"} {
			time.Sleep(time.Second)
			send(text)
			g.store.commit(-1)
		}
		g.full.Store(true)
		send("7")
		g.panel.wantOnly("5 0", "6 0", "7 0")
		if got := g.count.dropped.Get(); got != 4 {
			t.Errorf("%d messages were counted as dropped, want 4", got)
		}
	})
}

// A record can get stuck on its leader because the followers are full. Subscribers receive it promptly and in
// order, and do not receive it again when it is committed.
func TestQoS0StuckBehindFullFollowers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := startFull(t)
		sensor := g.connect(packet.V311, "sensor")
		send := func(text string, full bool) {
			g.full.Store(full)
			sensor.publish("level", 0, 0, payload(text))
			synctest.Wait()
			g.full.Store(true)
		}
		send("1", true)
		send("2", false)
		send("3", true)
		g.panel.wantOnly("1 0", "2 0", "3 0")
		send("4", false) // nothing follows it
		g.panel.wantOnly("4 0")
		g.store.commit(-1)
		g.panel.wantOnly()
	})
}

// A QoS 1 message is delivered but not acknowledged. Resending it does not cause another delivery until it is
// stored.
func TestQoS1WhileTheDiskIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := startFull(t)
		autoCommit(g.gateway)
		g.full.Store(true)
		sendAll := func() *client {
			c := g.connect(packet.V311, "switch")
			for i, text := range []string{"ON", "OFF", "ON"} {
				c.publish("lamp", 1, uint16(1+i), payload(text))
			}
			return c
		}
		c := sendAll()
		c.publish("lamp", 2, 4, payload("exactly once"))
		g.panel.wantOnly("ON 0", "OFF 0", "ON 0")
		c.expectEndAfter(packet.QuotaExceeded, 2*time.Second)
		sendAll().expectEnd(packet.QuotaExceeded)
		g.panel.wantOnly()

		g.full.Store(false)
		c = sendAll()
		for id := range uint16(3) {
			c.expectAckOf(packet.TypePuback, 1+id)
		}
		g.panel.wantOnly("ON 1", "OFF 1", "ON 1")
	})
}

// A device that takes part in local control stays connected while its readings are deferred, and is made to
// resend them once there is space.
func TestControllerStaysConnectedWhileTheDiskIsFull(t *testing.T) {
	for name, connect := range map[string]func(*fullGateway) *client{
		"subscriber": func(g *fullGateway) *client {
			c := g.connect(packet.V311, "c")
			c.subscribe("other", 0)
			return c
		},
		"will": func(g *fullGateway) *client {
			return g.connect(packet.V311, "c", func(p *packet.Connect) { p.HasWill, p.Will.Topic = true, []byte("local/will") })
		},
		"publisher at QoS 0": func(g *fullGateway) *client {
			c := g.connect(packet.V311, "c")
			c.publish("level", 0, 0)
			return c
		},
		"publisher to a local stream": func(g *fullGateway) *client {
			c := g.connect(packet.V311, "c")
			c.publishAcked("local/pump", 9)
			return c
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := startFull(t)
				g.panel.leave(packet.Disconnect{})
				autoCommit(g.gateway)
				g.full.Store(true)
				c := connect(g)
				c.publish("reading", 1, 1)
				time.Sleep(time.Minute + time.Second)
				c.publish("local/pump", 1, 2)
				c.expectAckOf(packet.TypePuback, 2)
				g.full.Store(false)
				c.expectEndAfter(packet.QuotaExceeded, time.Second)
			})
		})
	}
}

// Each lost connection is announced once, even though storing its will is retried repeatedly.
func TestWillWhileTheDiskIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := startFull(t)
		g.full.Store(true)
		for range 2 {
			c := g.connect(packet.V311, "c", func(p *packet.Connect) {
				p.HasWill, p.Will.Topic, p.Will.Payload, p.Will.QoS = true, []byte("state"), []byte("offline"), 1
			})
			c.nc.Close()
			g.panel.wantOnly("offline 0")
			will := &session.Will{Message: packet.Publish{Topic: []byte("state"), Payload: []byte("offline"), QoS: 1}}
			g.PublishWill(t.Context(), "c", session.Owner{}, will, func(error) {})
			g.panel.wantOnly()
		}
	})
}

// positionRecorder records the positions that the retained index is given.
type positionRecorder struct {
	fanout.Retained
	positions chan int64
}

func (r positionRecorder) RetainUnstored(u record.Unstored) { r.positions <- u.Before }

// A retained message becomes its topic's value after the client's earlier ones, whenever the disk turns out to be full.
func TestRetainedWhileTheDiskIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		positions := make(chan int64, 8)
		g := startFull(t, func(c *setup) {
			withRetained(c)
			c.Retained = positionRecorder{c.Retained, positions}
		})
		c := g.connect(packet.V311, "c")
		send := func(text string, full bool) {
			g.full.Store(full)
			c.publish("t", 0, 0, payload(text), func(p *packet.Publish) { p.Retain = true })
			synctest.Wait()
		}
		expect := func(when string, want ...int64) {
			t.Helper()
			synctest.Wait()
			var got []int64
			for len(positions) > 0 {
				got = append(got, <-positions)
			}
			if !slices.Equal(got, want) {
				t.Errorf("%s: retained before the offsets %v, want %v", when, got, want)
			}
		}
		send("1", true)
		expect("rejected at once", 0)
		send("2", false)
		send("3", true)
		g.panel.wantOnly("1 0", "2 0", "3 0")
		expect("while an earlier one is pending")
		g.store.commit(-1)
		expect("after that is stored", 1)
		send("4", false)
		g.store.commitError = ingest.ErrFull
		g.store.commit(-1)
		expect("rejected by its leader", 1)
		time.Sleep(time.Minute)
		g.panel.wantOnly("4 0")
	})
}
