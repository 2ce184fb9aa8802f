package mqtt

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// reroutedGateway is a gateway whose only route changes.
type reroutedGateway struct {
	*gateway
	t *testing.T

	mu       sync.Mutex
	router   *Router
	routable []metadata.PartitionID
}

func (g *reroutedGateway) Router() *Router {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.router
}

func (g *reroutedGateway) Routable() []metadata.PartitionID {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.routable
}

func startRerouted(t *testing.T, change ...func(*setup)) *reroutedGateway {
	g := &reroutedGateway{t: t}
	g.route("a", "")
	g.gateway = autoCommit(start(t, append(change, inMemory, func(c *setup) { c.Routes = g })...))
	return g
}

// route sends all topics to a stream, which it creates if necessary.
func (g *reroutedGateway) route(stream, key string) {
	g.setRoute(stream, key)
	if g.gateway != nil {
		g.Reroute(g.t.Context())
	}
}

// setRoute is like route, but does not tell the server.
func (g *reroutedGateway) setRoute(stream, key string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.router = newTestRouter(g.t, []record.Route{{Filter: "#", Stream: stream, Key: key, Acks: metadata.AcksAll}})
	if added := g.router.Partitions("#"); !slices.Contains(g.routable, added[0]) {
		g.routable = slices.Concat(g.routable, added)
	}
}

func (g *reroutedGateway) send(topic, payload string) {
	c := g.connect(packet.V5, "publisher")
	c.publishAcked(topic, 1, func(p *packet.Publish) { p.Payload = []byte(payload) })
	c.leave(packet.Disconnect{})
}

// visit resumes the valve's session, subscribes unless filter is "", checks what arrives, and disconnects.
func (g *reroutedGateway) visit(filter string, want ...string) {
	g.t.Helper()
	c, _ := g.resume(packet.V311, "valve")
	if filter != "" {
		c.sendSubscribe(1, filter)
		c.collect(packet.TypeSuback)
	}
	if diff := cmp.Diff(want, c.messages()); diff != "" {
		g.t.Errorf("messages (-want +got):\n%s", diff)
	}
	c.leave(packet.Disconnect{})
	synctest.Wait()
}

// Wherever its topic moves, a session receives each message since its subscription once, and no other. The clock
// stands still, so timestamps are of no help.
func TestSessionAcrossRouteChanges(t *testing.T) {
	for _, filter := range []string{"valve/1", "valve/+", "$share/g/valve/1"} {
		t.Run(filter, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := startRerouted(t)
				g.send("valve/1", "old")
				g.route("b", "{2}")
				g.send("valve/1", "old, with another key")
				g.route("b", "")
				g.visit(filter)

				for _, to := range []record.Route{{Stream: "a"}, {Stream: "b"}, {Stream: "b", Key: "{2}"}, {Stream: "new"}, {Stream: "a"}} {
					g.send("valve/1", "before")
					g.route(to.Stream, to.Key)
					g.send("valve/1", "after")
					g.visit(filter, "valve/1 after", "valve/1 before")
				}
				for _, stream := range []string{"b", "newer"} {
					g.route(stream, "")
					g.send("valve/1", "before the rollback")
					g.route("a", "")
					g.visit("", "valve/1 before the rollback")
				}
				g.visit("")
			})
		})
	}
}

// A subscription that is added while the session is behind does not share the backlog of the older ones.
func TestLaterSubscriptionStartsLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := startRerouted(t)
		g.route("a", "same")
		log := g.store.log(g.router.PartitionOf("valve/1"))
		g.visit("valve/1")
		g.send("valve/1", "missed")
		g.send("valve/2", "old")
		log.setReadError(segstore.ErrClosed)
		g.route("b", "")
		g.visit("valve/2")
		g.visit("valve/2")
		log.setReadError(nil)
		g.route("a", "same")
		g.send("valve/2", "new")
		g.visit("", "valve/1 missed", "valve/2 new")
	})
}

// unavailableFor keeps subscribers from reading a stream for a while.
func unavailableFor(stream string, d time.Duration) func(*setup) {
	return func(c *setup) {
		logs, end := c.Logs, time.Now().Add(d)
		c.Logs = func(p metadata.PartitionID) (fanout.Log, error) {
			if p.Stream == stream && time.Now().Before(end) {
				return nil, segstore.ErrClosed
			}
			return logs(p)
		}
	}
}

// During a rollout, other gateways already use a new stream. A SUBSCRIBE then must not move the session past
// the messages that its older subscriptions have there.
func TestSubscribeWhileStreamIsAdded(t *testing.T) {
	for _, filter := range []string{"valve/1", "valve/2"} {
		for _, outage := range []time.Duration{0, 5 * time.Second} {
			t.Run(fmt.Sprint(filter, " ", outage), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					g := startRerouted(t, unavailableFor("new", outage))
					g.visit("valve/1")
					c, _ := g.resume(packet.V311, "valve")
					synctest.Wait()
					g.route("new", "same")
					g.send("valve/1", "first")
					g.send("valve/2", "old")
					time.Sleep(time.Second) // in an unavailable partition, a subscription starts at a timestamp
					c.sendSubscribe(1, filter)
					c.collect(packet.TypeSuback)
					g.send(filter, "second")
					time.Sleep(outage)
					got := c.messages()
					c.leave(packet.Disconnect{})
					synctest.Wait()

					c, _ = g.resume(packet.V311, "valve")
					got = append(got, c.messages()...)
					slices.Sort(got)
					if diff := cmp.Diff([]string{"valve/1 first", filter + " second"}, got); diff != "" {
						t.Errorf("messages (-want +got):\n%s", diff)
					}
				})
			})
		}
	}
}

func TestSessionIgnoresKafkaRecordsWithoutRoute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := startRerouted(t)
		g.route("b", "")
		g.visit("#")
		for _, stream := range []string{"a", "b"} {
			g.store.log(metadata.PartitionID{Stream: stream}).append(batch.Record{Key: []byte("valve/1"), Value: []byte(stream)})
		}
		g.visit("", "valve/1 b")
	})
}

// expiredLog is a log whose records have all been deleted.
type expiredLog struct{ fanout.Log }

func (l expiredLog) StartOffset() int64 { return l.HighWatermark() }

func (expiredLog) Read(int64, []byte, int) ([]byte, error) { return nil, segstore.ErrOffsetOutOfRange }

// Deleted records count as missed only in the partitions that a session's topics are routed to.
func TestUnrelatedRecordsAreNotMissed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := startRerouted(t, func(c *setup) {
			logs := c.Logs
			c.Logs = func(p metadata.PartitionID) (fanout.Log, error) {
				log, err := logs(p)
				return expiredLog{log}, err
			}
		})
		g.visit("valve/1")
		for _, p := range g.routable {
			g.store.log(p).append(batch.Record{})
		}
		g.visit("")
		if n := g.count.deliveryMissed.Get(); n != 1 {
			t.Errorf("%d missed records, want 1", n)
		}
	})
}

// The same holds while a session is connected, and if only a later route would match its topics.
func TestUnrelatedRecordsAreNotMissedLive(t *testing.T) {
	for _, filter := range []string{"valve/1", "valve/+", "$share/g/valve/+"} {
		synctest.Test(t, func(t *testing.T) {
			g := startRerouted(t, func(c *setup) {
				logs := c.Logs
				c.Logs = func(p metadata.PartitionID) (fanout.Log, error) {
					log, err := logs(p)
					return expiredLog{log}, err
				}
			})
			g.mu.Lock()
			g.router = newTestRouter(t, []record.Route{{Filter: "valve/#", Stream: "b", Acks: metadata.AcksAll}, {Filter: "#", Stream: "a", Acks: metadata.AcksAll}})
			g.routable = g.router.Partitions("#")
			related := g.router.Partitions("valve/1")[0]
			g.mu.Unlock()
			g.Reroute(t.Context())
			c, _ := g.resume(packet.V311, "valve")
			c.sendSubscribe(1, filter)
			c.collect(packet.TypeSuback)
			missedAfter := func(p metadata.PartitionID) uint64 {
				g.store.log(p).append(batch.Record{})
				synctest.Wait()
				return g.count.deliveryMissed.Get()
			}
			got := []uint64{missedAfter(metadata.PartitionID{Stream: "a"}), missedAfter(related)}
			if !slices.Equal(got, []uint64{0, 1}) {
				t.Errorf("%s: missed %v records after a loss in the other stream and in its own, want 0 and 1", filter, got)
			}
		})
	}
}

// A topic's first message in its new partition waits for the commit of the last one in the previous partition, and then
// for the subscribers. Other topics don't wait.
func TestMovedTopicStaysInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &reroutedGateway{t: t}
		g.route("a", "")
		committed := make(chan struct{})
		g.gateway = start(t, inMemory, func(c *setup) {
			c.Routes = g
			c.AwaitResults = func(context.Context, metadata.PartitionID) { <-committed }
		})
		subscriber := g.connect(packet.V311, "subscriber")
		subscriber.subscribe("valve/1", 1)
		mover, other := g.connect(packet.V311, "mover"), g.connect(packet.V311, "other")
		mover.publish("valve/1", 1, 1, func(p *packet.Publish) { p.Payload = []byte("before") })
		g.store.await(1)

		g.router = newTestRouter(t, []record.Route{{Filter: "valve/#", Stream: "b", Acks: metadata.AcksAll}, {Filter: "#", Stream: "a", Acks: metadata.AcksAll}})
		g.routable = g.router.Partitions("#")
		go g.Reroute(t.Context())
		synctest.Wait()
		mover.publish("valve/1", 1, 2, func(p *packet.Publish) { p.Payload = []byte("after") })
		other.publish("pump/1", 1, 1)
		time.Sleep(time.Second)
		synctest.Wait()
		if n := len(g.store.pending); n != 2 {
			t.Fatalf("%d records were appended, want the one from before and the other topic's", n)
		}
		g.store.commit(2)
		close(committed)
		g.store.await(2)
		g.store.commit(1)
		for _, want := range []string{"before", "after"} {
			if got := subscriber.expectDelivery(); string(got.Payload) != want {
				t.Errorf("got %s, want %s", got.Payload, want)
			}
		}
		if n := g.store.log(g.router.PartitionOf("valve/1")).HighWatermark(); n != 1 {
			t.Errorf("the new stream has %d records, want 1", n)
		}
	})
}

// Another gateway may use a route, or a new stream, long before this one does.
func TestSubscriberFollowsRouteOfAnotherGateway(t *testing.T) {
	for _, filter := range []string{"valve/1", "$share/g/valve/1"} {
		synctest.Test(t, func(t *testing.T) {
			g := startRerouted(t)
			c := g.connect(packet.V311, "valve")
			c.subscribe(filter, 1)
			g.route("b", "")
			moved := g.router.PartitionOf("valve/1")
			g.route("a", "")
			message := packet.Publish{Topic: []byte("valve/1"), Payload: []byte("open"), QoS: 1, Retain: true}
			g.store.log(moved).append(*new(record.Mapper).ToRecord(&message, &record.Options{Key: message.Topic, Topic: "valve/1"}, time.Now()))
			if diff := cmp.Diff([]string{"valve/1 open"}, c.messages()); diff != "" {
				t.Errorf("%s: messages (-want +got):\n%s", filter, diff)
			}
		})
	}
}
