package mqtt

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/problem"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// storeRejectedMessages makes the server store rejected messages.
func storeRejectedMessages(c *setup) { c.Rejected = c.Appender }

// wantRejected checks that n rejected messages are stored, and returns them.
func (g *gateway) wantRejected(t *testing.T, n int) []batch.Record {
	t.Helper()
	stored := g.store.records(metadata.RejectedStream)
	if len(stored) != n {
		t.Fatalf("%d rejected messages are stored, want %d: %+v", len(stored), n, stored)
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
func (noSecrets) IsEmpty() bool                               { return false }
func (noSecrets) MaySubscribe(string) bool                    { return true }
func (noSecrets) MayReceive(string) bool                      { return true }
func (noSecrets) MayReceiveAll(string, ...string) bool        { return true }
func (noSecrets) MayPublishAll(string) bool                   { return true }

func withDup(p *packet.Publish) { p.Dup = true }

// A message that cannot be stored in its stream is stored as rejected, along with the reason, and is
// acknowledged. The messages before and after it are stored exactly once.
func TestRejectedMessageDoesNotBlockOthers(t *testing.T) {
	large := func(p *packet.Publish) { p.Payload = []byte(strings.Repeat("x", MaxPacketBytes)) }
	for _, tc := range []struct {
		name, topic string
		change      func(*packet.Publish)
		reason      string
		code        packet.Reason
	}{
		{"reserved topic", "$aws/things/x", func(*packet.Publish) {}, "start with $", packet.NotAuthorized},
		{"no permission", "plant/secret", func(*packet.Publish) {}, "allow it to publish", packet.NotAuthorized},
		{"no route", "elsewhere/x", func(*packet.Publish) {}, "no route", packet.TopicNameInvalid},
		{"record too large", "plant/large", func(p *packet.Publish) { p.Payload = []byte(strings.Repeat("y", 1000)) }, "too large", packet.QuotaExceeded},
		{"packet too large", "plant/picture", func(p *packet.Publish) { large(p); p.Dup = true }, "max_packet_bytes", packet.QuotaExceeded},
		{"wildcard", "plant/+", withDup, "wildcards", packet.TopicNameInvalid},
		{"not UTF-8", "plant/\xff", withDup, "UTF-8", packet.ImplementationSpecificError},
	} {
		for _, v := range versions {
			for qos := range byte(3) {
				t.Run(fmt.Sprint(tc.name, " ", v, " QoS ", qos), func(t *testing.T) {
					if qos == 0 && (v == packet.V5 || tc.name == "wildcard" || tc.name == "not UTF-8") {
						return // the connection is closed; see TestRepeatedInvalidPublish
					}
					g := start(t, storeRejectedMessages, func(c *setup) {
						c.RouteList, c.Access = []record.Route{{Filter: "plant/#", Stream: "mqtt", Acks: metadata.AcksAll}}, noSecrets{}
					})
					g.store.checkRecord = func(p metadata.PartitionID, r *batch.Record) error {
						if p.Stream == "mqtt" && len(r.Value) >= 1000 {
							return fmt.Errorf("%s: %w", p, ingest.ErrTooLarge)
						}
						return nil
					}
					g.store.auto.Store(true)
					c := g.connect(v, "press-7")
					c.publish("plant/a", 1, 1)
					c.publish(tc.topic, qos, 2, func(p *packet.Publish) {
						tc.change(p)
						if qos == 0 {
							p.Dup, p.PacketID = false, 0
						}
					})
					c.publishAcked("plant/a", 3)
					if qos > 0 {
						ack := c.expectAck([]packet.Type{0, packet.TypePuback, packet.TypePubrec}[qos])
						if want := tc.code; ack.PacketID != 2 || (v == packet.V5 && ack.Reason != want) {
							t.Errorf("got %+v, want %s", ack, want)
						}
					}
					c.expectAckOf(packet.TypePuback, 3)
					g.expectRecords(2)
					if qos == 0 {
						g.store.commitNext(3)
					}
					r := &g.wantRejected(t, 1)[0]
					reason, client := header(r, record.HeaderRejected), header(r, record.HeaderClient)
					type summary struct{ Client, Key, Address string }
					gotSummary := summary{client, string(r.Key), header(r, "cistern.address")}
					wantSummary := summary{Client: "press-7", Key: tc.topic, Address: "127.0.0.1"}
					if diff := cmp.Diff(wantSummary, gotSummary); diff != "" {
						t.Errorf("rejected record (-want +got):\n%s", diff)
					}
					if !strings.Contains(reason, tc.reason) {
						t.Errorf("reason = %q, want it to contain %q", reason, tc.reason)
					}
					if len(r.Value) == 0 || header(r, "cistern.size") == "" {
						t.Errorf("stored %d bytes with size %q, want some", len(r.Value), header(r, "cistern.size"))
					}
					g.expectProblem(problem.Problem{Kind: problem.MessagesRejected, Client: "press-7", Reason: "... " + tc.reason})
				})
			}
		}
	}
}

// An invalid PUBLISH closes the connection. If it is resent, it is rejected instead, and the messages behind
// it are stored. Without the DUP flag, it counts as a repeat from the third attempt on.
func TestRepeatedInvalidPublish(t *testing.T) {
	for _, tc := range []struct {
		name string
		v    packet.Version
		send func(*packet.Publish)
		want packet.Reason
	}{
		{"wildcard 3.1.1", packet.V311, func(p *packet.Publish) { p.Topic = []byte("a/#") }, 0},
		{"wildcard 5", packet.V5, func(p *packet.Publish) { p.Topic = []byte("a/#") }, packet.TopicNameInvalid},
		{"too large 5", packet.V5, func(p *packet.Publish) { p.Payload = make([]byte, MaxPacketBytes) }, packet.PacketTooLarge},
	} {
		for _, dup := range []bool{true, false} {
			t.Run(fmt.Sprint(tc.name, " DUP ", dup), func(t *testing.T) {
				g := autoCommit(start(t, storeRejectedMessages))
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
				if ack := c.expectAck(packet.TypePuback); ack.PacketID != 1 {
					t.Errorf("got packet id %d, want 1", ack.PacketID)
				}
				c.expectAckOf(packet.TypePuback, 2)
				g.wantRejected(t, 1)
			})
		}
	}
}

// In a flood of rejected messages, all are counted but only some are stored. Another principal's rejected
// messages are still stored.
func TestRejectedMessagesAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := autoCommit(start(t, inMemory, storeRejectedMessages))
		stored := func(address string, count int) int {
			before := len(g.store.records(metadata.RejectedStream))
			c := g.dialFrom(address)
			c.sendConnect(address)
			for range count {
				c.publishAcked("$x", 1, withPayload(make([]byte, maxRejectedBytes/8)))
			}
			return len(g.store.records(metadata.RejectedStream)) - before
		}
		greedy, other := stored("192.0.2.1", 20), stored("192.0.2.2", 1)
		time.Sleep(rejectedInterval)
		later := stored("192.0.2.1", 1)
		type summary struct {
			Greedy, Other, Later int
			Rejected             uint64
		}
		got := summary{greedy, other, later, g.count.rejected.Get()}
		want := summary{Greedy: 8, Other: 1, Later: 1, Rejected: 22}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("stored messages (-want +got):\n%s", diff)
		}
	})
}

// An oversized PUBLISH uses or sets a topic alias. It is stored as rejected, with its topic, and later
// messages can use the alias.
func TestAliasOfTooLargePublish(t *testing.T) {
	for topic, want := range map[string]string{"": "small", "large": "large"} {
		g := autoCommit(start(t, storeRejectedMessages))
		c := g.connect(packet.V5, "dev")
		c.publish("small", 0, 0, withAlias(1))
		c.publishAcked(topic, 1, withAlias(1), withDup, withPayload(make([]byte, MaxPacketBytes)))
		c.publishAcked("", 2, withAlias(1))
		if rejected, later := g.wantRejected(t, 1)[0].Key, g.expectRecords(2)[1].Key; string(rejected) != want || string(later) != want {
			t.Errorf("got keys %q and %q, want %q", rejected, later, want)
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
			g := autoCommit(start(t, inMemory, storeRejectedMessages))
			c := g.connect(packet.V5, "dev")
			c.publish("former", 1, 1, withAlias(1))
			c.publish(topic, 1, 2, withAlias(1), withDup)
			c.publishAcked("", 3, withAlias(1))
			c.expectAck(packet.TypePuback)
			c.expectEnd(packet.ProtocolError)
			g.wantRejected(t, 1)
			g.expectRecords(1)
		})
	}
}

// Invalid PUBLISH packets with different payloads do not count as repeats.
func TestDifferentInvalidPublishes(t *testing.T) {
	g := start(t, storeRejectedMessages)
	for i := range 2 * maxRepeats {
		c := g.connect(packet.V5, "dev")
		c.publish("a/+", 1, 1, func(p *packet.Publish) { p.Payload = []byte{byte(i)} })
		c.expectEnd(packet.TopicNameInvalid)
		c.nc.Close()
	}
	g.wantRejected(t, 0)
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
	g := autoCommit(start(t, storeRejectedMessages))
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
	g.wantRejected(t, 0)
	g.expectNoProblem()
}

func TestRejectedWillIsStored(t *testing.T) {
	g := start(t, storeRejectedMessages)
	g.PublishWill(t.Context(), "press-7", session.Owner{User: "adam", HasPassword: true}, &session.Will{Message: packet.Publish{Topic: []byte("$aws/gone"), Payload: []byte("x"), QoS: 1}}, func(err error) {
		if err != nil {
			t.Errorf("got %v, want no error, since the will is stored as rejected", err)
		}
	})
	g.store.commit(-1)
	r := &g.wantRejected(t, 1)[0]
	if reason, client := header(r, record.HeaderRejected), header(r, record.HeaderClient); !strings.HasPrefix(reason, "its will: ") || client != "press-7" || header(r, "cistern.user") != "adam" {
		t.Errorf("stored with reason %q, client %q; want its will: ..., press-7", reason, client)
	}
	if got := g.wantProblem(); got.Client != "press-7" {
		t.Errorf("got %+v, want a problem for press-7", got)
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
						g := start(t, inMemory, storeRejectedMessages, func(c *setup) {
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
						g.wantRejected(t, 0)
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
		g := start(t, storeRejectedMessages)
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
