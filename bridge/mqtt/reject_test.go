package mqtt

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// wantKept checks that n rejected messages are kept, and returns them.
func (g *gateway) wantKept(t *testing.T, n int) []batch.Record {
	t.Helper()
	stored := g.store.records(metadata.KeptMessagesStream)
	if len(stored) != n {
		t.Fatalf("%d rejected messages are kept, want %d: %.100v", len(stored), n, stored)
	}
	return stored
}

func header(r *batch.Record, name string) string {
	for _, h := range r.Headers {
		if h.Key == name {
			return string(h.Value)
		}
	}
	return ""
}

// noSecrets is an ACL that forbids publishing to plant/secret.
type noSecrets struct{}

func (noSecrets) Permissions(string, string) auth.Permissions { return noSecrets{} }
func (noSecrets) Problem() error                              { return nil }
func (noSecrets) MayPublish(topic string) bool                { return topic != "plant/secret" }
func (noSecrets) IsUnrestricted() bool                        { return false }
func (noSecrets) IsEmpty() bool                               { return false }
func (noSecrets) MaySubscribe(string) bool                    { return true }
func (noSecrets) MayReceive(string) bool                      { return true }
func (noSecrets) MayReceiveAll(string, ...string) bool        { return true }
func (noSecrets) MayPublishAll(string) bool                   { return true }

func withDup(p *packet.Publish) { p.Dup = true }

// An invalid PUBLISH closes the connection. If it is resent, it is rejected instead, and the messages behind
// it are stored. Without the DUP flag, it counts as a repeat from the third attempt on.
func TestRepeatedInvalidPublish(t *testing.T) {
	for _, tc := range []struct {
		name string
		v    packet.Version
		send func(*packet.Publish)
		want packet.Reason
		kept int
	}{
		{"wildcard 3.1.1", packet.V311, func(p *packet.Publish) { p.Topic = []byte("a/#") }, 0, 1},
		{"wildcard 5", packet.V5, func(p *packet.Publish) { p.Topic = []byte("a/#") }, packet.TopicNameInvalid, 0},
		{"too large 5", packet.V5, func(p *packet.Publish) { p.Payload = make([]byte, MaxPacketBytes) }, packet.PacketTooLarge, 0},
	} {
		for _, dup := range []bool{true, false} {
			t.Run(fmt.Sprint(tc.name, " DUP ", dup), func(t *testing.T) {
				g := autoCommit(start(t))
				closed := 1
				if !dup {
					closed = maxRepeats - 1
				}
				for range closed {
					c := g.connect(tc.v, "dev")
					p := packet.Publish{Topic: []byte("a"), QoS: 1, PacketID: 1, Payload: []byte("x")}
					tc.send(&p)
					go c.nc.Write(p.AppendTo(nil, tc.v)) // fails if the connection is closed first
					c.expectEnd(tc.want)
					c.nc.Close()
				}
				c := g.connect(tc.v, "dev")
				c.publish("a", 1, 1, tc.send, func(p *packet.Publish) { p.Dup = dup })
				c.publish("a", 1, 2)
				if ack := c.expectAck(packet.TypePuback); ack.PacketID != 1 || ack.Reason.Failed() != (tc.kept == 0) {
					t.Errorf("got %+v, want packet id 1, and an error code unless it is kept", ack)
				}
				c.expectAckOf(packet.TypePuback, 2)
				g.wantKept(t, tc.kept)
			})
		}
	}
}

// An oversized PUBLISH uses or sets a topic alias. It is reported with its topic, and later
// messages can use the alias.
func TestAliasOfTooLargePublish(t *testing.T) {
	for topic, want := range map[string]string{"": "small", "large": "large"} {
		g := autoCommit(start(t))
		c := g.connect(packet.V5, "dev")
		c.publish("small", 0, 0, withAlias(1))
		c.publishAcked(topic, 1, withAlias(1), withDup, withPayload(make([]byte, MaxPacketBytes)))
		c.publishAcked("", 2, withAlias(1))
		if rejected, later := g.wantProblem().Topic, g.expectRecords(2)[1].Key; rejected != want || string(later) != want {
			t.Errorf("got the topics %q and %q, want %q", rejected, later, want)
		}
	}
}

func withAlias(n uint32) func(*packet.Publish) {
	return func(p *packet.Publish) { p.Properties.SetNumber(packet.TopicAlias, n) }
}

// An alias is reassigned to an invalid topic. A later message with that alias is rejected rather than stored
// under the previous topic.
func TestAliasOfInvalidTopic(t *testing.T) {
	for _, topic := range []string{"a/#", "a\xff"} {
		synctest.Test(t, func(t *testing.T) { // in a bubble, since the connection waits only for commitWait
			g := autoCommit(start(t, inMemory))
			c := g.connect(packet.V5, "dev")
			c.publish("former", 1, 1, withAlias(1))
			c.publish(topic, 1, 2, withAlias(1), withDup)
			c.publishAcked("", 3, withAlias(1))
			if ack := c.expectAck(packet.TypePuback); ack.PacketID != 2 || !ack.Reason.Failed() {
				t.Errorf("got %+v, want an error code for packet id 2", ack)
			}
			c.expectEnd(packet.ProtocolError)
			g.wantKept(t, 0)
			g.expectRecords(1)
		})
	}
}

// Invalid PUBLISH packets with different payloads do not count as repeats.
func TestDifferentInvalidPublishes(t *testing.T) {
	g := start(t)
	for i := range 2 * maxRepeats {
		c := g.connect(packet.V5, "dev")
		c.publish("a/+", 1, 1, func(p *packet.Publish) { p.Payload = []byte{byte(i)} })
		c.expectEnd(packet.TopicNameInvalid)
		c.nc.Close()
	}
	g.wantKept(t, 0)
}

// The number of entries for invalid PUBLISH packets is bounded.
func TestInvalidPublishesAreBounded(t *testing.T) {
	var b invalidPublishes
	for i := range 10 * maxInvalidPublishes {
		b.isRepeat(fmt.Sprint("dev-", i), packet.Header{Type: packet.TypePublish, Length: 7}, 1)
		if len(b.all) > maxInvalidPublishes {
			t.Fatalf("%d entries, want at most %d", len(b.all), maxInvalidPublishes)
		}
	}
}

// A Mosquitto bridge publishes notifications about its state for other brokers. They are acknowledged but not
// stored.
func TestBridgeNotifications(t *testing.T) {
	const topic = "$SYS/broker/connection/plant.gateway/state"
	g := autoCommit(start(t))
	for _, v := range versions {
		c := g.connect(v, "bridge", func(p *packet.Connect) {
			p.HasWill, p.Will = true, packet.Will{Topic: []byte(topic), Payload: []byte("0"), Retain: true}
		})
		c.publish(topic, 1, 1, func(p *packet.Publish) { p.Retain = true })
		if ack := c.expectAck(packet.TypePuback); ack.Reason.Failed() {
			t.Errorf("%s: got %s, want success", v, ack.Reason)
		}
		c.nc.Close()
	}
	g.stop()
	g.wantKept(t, 0)
	g.expectNoProblem()
}

func TestRejectedWillIsKept(t *testing.T) {
	g := start(t, func(c *setup) { c.Access = noSecrets{} })
	for _, topic := range []string{"$aws/gone", "plant/secret"} { // no config admits the first, so it is not kept
		g.PublishWill(t.Context(), "press-7", session.Owner{User: "adam", HasPassword: true}, &session.Will{Message: packet.Publish{Topic: []byte(topic), Payload: []byte("x"), QoS: 1}}, func(err error) {
			if err != nil {
				t.Errorf("%s: got %v, want no error, since another attempt would not help", topic, err)
			}
		})
	}
	g.store.commit(-1)
	r := &g.wantKept(t, 1)[0]
	if reason, client := header(r, record.HeaderRejected), header(r, record.HeaderClient); !strings.HasPrefix(reason, "its will: ") || client != "press-7" || header(r, "cistern.user") != "adam" {
		t.Errorf("stored with reason %q, client %q; want its will: ..., press-7", reason, client)
	}
	if string(r.Key) != "plant/secret" {
		t.Errorf("kept the will for %s, want plant/secret", r.Key)
	}
	if got := g.wantProblem(); got.Client != "press-7" || got.Count != 2 {
		t.Errorf("got %+v, want two rejections for press-7", got)
	}
}

// A message that cannot be stored right now is not acknowledged. Later messages for the same partition are
// deferred too, while messages for other partitions are stored. The connection is then closed, and the client
// resends the deferred messages.
func TestDeferredMessages(t *testing.T) {
	for _, rejection := range []error{ingest.ErrFull, ingest.ErrUnavailable, ingest.ErrUnknownPartition} {
		for _, v := range versions {
			for qos := byte(1); qos <= 2; qos++ {
				t.Run(fmt.Sprint(rejection, " ", v, " QoS ", qos), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						g := start(t, inMemory, func(c *setup) {
							c.RouteList = []record.Route{{Filter: "alarm", Stream: "alarms", Acks: metadata.AcksAll}, {Filter: "#", Stream: "mqtt", Acks: metadata.AcksAll}}
							c.Limits.ResendDelay, c.Limits.LingerTimeout = time.Second, time.Second
						})
						g.store.auto.Store(true)
						full := true
						g.store.checkRecord = func(p metadata.PartitionID, _ *batch.Record) error {
							if full && p.Stream == "mqtt" {
								return fmt.Errorf("%s: %w", p, rejection)
							}
							return nil
						}
						c := g.connect(v, "dev")
						c.publish("a", qos, 1)
						synctest.Wait()
						g.store.mu.Lock()
						full = false
						g.store.mu.Unlock()
						c.publish("a", qos, 2) // must not be stored before the first one
						c.publish("alarm", 1, 3)
						c.expectAckOf(packet.TypePuback, 3)
						want := packet.ServerBusy
						if rejection == ingest.ErrFull {
							want = packet.QuotaExceeded
						}
						c.expectEnd(want)
						c = g.connect(v, "dev")
						c.publish("a", qos, 1, withDup)
						c.publish("a", qos, 2, withDup)
						for range 2 {
							c.expectAck([]packet.Type{0, packet.TypePuback, packet.TypePubrec}[qos])
						}
						g.expectRecords(2)
						g.wantKept(t, 0)
						c.nc.Close()
						g.stop()
					})
				})
			}
		}
	}
}

// When a commit fails, neither its record nor any later one is acknowledged.
func TestFailedCommit(t *testing.T) {
	forVersions(t, func(t *testing.T, v packet.Version) {
		g := start(t)
		c := g.connect(v, "dev")
		for id := range uint16(3) {
			c.publish("a", 1, id+1)
		}
		g.store.await(3)
		g.store.commit(1)
		g.store.mu.Lock()
		g.store.commitError = ingest.ErrUnavailable
		g.store.mu.Unlock()
		g.store.commit(-1)
		c.expectAckOf(packet.TypePuback, 1)
		c.expectEnd(packet.ServerBusy)
	})
}

// A client sends a message and then an invalid packet. It gets the ack before the connection is closed.
func TestAcksBeforeInvalidPacket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // in a bubble, since the connection waits only for commitWait
		g := start(t, inMemory)
		c := g.connect(packet.V311, "dev")
		c.publish("a", 1, 1)
		c.write([]byte{0, 0}) // packet type 0 is invalid
		synctest.Wait()
		g.store.commit(-1)
		c.expectAck(packet.TypePuback)
		c.expectClosed()
	})
}

// fullAppender is an Appender that has no buffer space.
type fullAppender struct{ t *testing.T }

func (a fullAppender) AppendFrom(ctx context.Context, _ ingest.Sender, _ metadata.PartitionID, _ *batch.Record, _ ingest.Completion, _ uint64) error {
	if ctx.Err() == nil {
		a.t.Error("Append was called with a context that allows waiting")
	}
	return context.Canceled
}

// When there is no buffer space for a will, PublishWill returns an error immediately, because waiting would
// delay all sessions. The will is published later.
func TestWillDoesNotWaitForSpace(t *testing.T) {
	g := start(t, func(c *setup) { c.Appender = fullAppender{t} })
	var response error
	g.PublishWill(t.Context(), "press-7", session.Owner{}, &session.Will{Message: packet.Publish{Topic: []byte("gone")}}, func(err error) { response = err })
	if response == nil {
		t.Error("no error for a will that is not stored")
	}
}
