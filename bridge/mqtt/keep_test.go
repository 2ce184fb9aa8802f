package mqtt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/problem"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// ackTypes holds the packet that acknowledges a PUBLISH, by QoS.
var ackTypes = [...]packet.Type{1: packet.TypePuback, 2: packet.TypePubrec}

// plantRoutes sends plant/# to the stream "mqtt" and other/# to "other". No other topic has a route.
func plantRoutes(c *setup) {
	c.RouteList = []record.Route{{Filter: "plant/#", Stream: "mqtt", Acks: metadata.AcksAll}, {Filter: "other/#", Stream: "other", Acks: metadata.AcksAll}}
}

const testResendDelay = 2 * time.Second

// startPlant starts a gateway in a synctest bubble, with plantRoutes and the ACL noSecrets.
func startPlant(t *testing.T, change ...func(*setup)) *gateway {
	t.Helper()
	return start(t, append([]func(*setup){inMemory, plantRoutes, func(c *setup) {
		c.Access = noSecrets{}
		c.Limits.ResendDelay, c.Limits.LingerTimeout = testResendDelay, time.Second
	}}, change...)...)
}

// forReliableQoS runs a test for QoS 1 and 2, each in a synctest bubble.
func forReliableQoS(t *testing.T, name string, test func(t *testing.T, qos byte)) {
	for qos := byte(1); qos <= 2; qos++ {
		t.Run(strings.TrimSpace(fmt.Sprint(name, " QoS ", qos)), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, qos) })
		})
	}
}

// expectSilence checks that the connection is open, and that an idle server has sent nothing.
func (c *client) expectSilence() {
	c.t.Helper()
	synctest.Wait()
	c.ping()
}

// commitStream waits until the server is idle, and commits the records of one stream.
func (s *store) commitStream(stream string) {
	synctest.Wait()
	s.mu.Lock()
	isOwn := func(u uncommitted) bool { return u.partition.Stream == stream }
	own := slices.DeleteFunc(slices.Clone(s.pending), func(u uncommitted) bool { return !isOwn(u) })
	s.pending = slices.DeleteFunc(s.pending, isOwn)
	s.mu.Unlock()
	s.finish(own)
}

// values returns the payloads of a stream's committed records.
func (s *store) values(stream string) (all []string) {
	for _, r := range s.records(stream) {
		all = append(all, string(r.Value))
	}
	return all
}

func (g *gateway) expectValues(stream string, want ...string) {
	g.t.Helper()
	synctest.Wait()
	if diff := cmp.Diff(want, g.store.values(stream)); diff != "" {
		g.t.Errorf("records of %s (-want +got):\n%s", stream, diff)
	}
}

// fate is what becomes of a message that is not stored in its stream.
type fate int

const (
	fateClosed   fate = iota + 1 // the connection is closed at once
	fateDropped                  // only at QoS 0
	fateKept                     // whole, and acknowledged after that commit
	fateRefused                  // with an error code
	fateWithheld                 // no ack, and the connection stays open
	fateIgnored                  // acknowledged, since the upstream has it
	fateDeferred                 // no ack, and the connection is closed for a resend
)

// fates holds a message's fate at QoS 0, and at QoS 1 and 2.
type fates struct{ qos0, reliable fate }

// unstoredMessage is a case of the table in publish.go.
type unstoredMessage struct {
	name, topic string
	size        int // of the payload
	change      func(*packet.Publish)
	isRepeat    bool  // it has DUP, or at QoS 0, earlier connections have sent it
	appendError error // of the stream "mqtt"
	v311, v5    fates // the zero value if the case does not exist
	code        packet.Reason
	reason      string // part of the problem's text; "" if the message does not count as rejected
}

// The size limits in TestRejectedMessageDoesNotBlockOthers.
const (
	streamLimit  = 10_000
	payloadLimit = 20_000
	keptLimit    = 30_000
	packetLimit  = 40_000
)

var testOrigin = record.Origin(func() string { return "this site" })

// No message in the table of publish.go ends up acknowledged and gone. The client's messages before and after it are stored and acknowledged.
func TestRejectedMessageDoesNotBlockOthers(t *testing.T) {
	closed := fates{fateClosed, fateClosed}
	kept, keptIfAcked, withheld := fates{fateKept, fateKept}, fates{fateDropped, fateKept}, fates{fateDropped, fateWithheld}
	refused, refusedOrKept := fates{fateDropped, fateRefused}, fates{fateKept, fateRefused}
	deferred := fates{fateDropped, fateDeferred}
	addSubscriptionID := func(p *packet.Publish) { p.Properties.AddSubscriptions([]uint32{1}) }
	for _, m := range []unstoredMessage{
		{name: "wildcard", topic: "plant/+", v311: closed, v5: closed, code: packet.TopicNameInvalid},
		{name: "wildcard repeated", topic: "plant/+", isRepeat: true, v311: keptIfAcked, v5: refused, code: packet.TopicNameInvalid, reason: "wildcards"},
		{name: "not UTF-8 repeated", topic: "plant/\xff", isRepeat: true, v311: keptIfAcked, v5: refused, code: packet.ImplementationSpecificError, reason: "UTF-8"},
		{name: "invalid property repeated", topic: "plant/a", change: addSubscriptionID, isRepeat: true, v5: refused, code: packet.ImplementationSpecificError, reason: "subscription identifier"},
		{name: "oversized packet", topic: "plant/a", size: packetLimit, v5: closed, code: packet.PacketTooLarge},
		{name: "oversized packet", topic: "plant/a", size: packetLimit, v311: withheld, reason: "max_packet_bytes"},
		{name: "oversized packet repeated", topic: "plant/a", size: packetLimit, isRepeat: true, v311: withheld, v5: refused, code: packet.QuotaExceeded, reason: "max_packet_bytes"},
		{name: "reserved topic", topic: "$aws/things/x", v311: keptIfAcked, v5: refused, code: packet.NotAuthorized, reason: "start with $"},
		{name: "too large for its stream", topic: "plant/a", size: streamLimit + 1, v311: kept, v5: refusedOrKept, code: packet.QuotaExceeded, reason: "too large"},
		{name: "payload too large", topic: "plant/a", size: payloadLimit + 1, v311: kept, v5: refusedOrKept, code: packet.QuotaExceeded, reason: "max_payload_bytes"},
		{name: "too large to keep", topic: "plant/a", size: keptLimit + 1, v311: withheld, v5: refused, code: packet.QuotaExceeded, reason: "max_payload_bytes"},
		{name: "no route", topic: "elsewhere/x", v311: kept, v5: refusedOrKept, code: packet.TopicNameInvalid, reason: "no route"},
		{name: "denied", topic: "plant/secret", size: streamLimit, v311: kept, v5: refusedOrKept, code: packet.NotAuthorized, reason: "allow it to publish"},
		{name: "brought back", topic: "plant/a", change: testOrigin.Mark, v5: fates{fateIgnored, fateIgnored}},
		{name: "disk full", topic: "plant/a", appendError: ingest.ErrFull, v311: deferred, v5: deferred, code: packet.QuotaExceeded},
		{name: "too few replicas", topic: "plant/a", appendError: ingest.ErrUnavailable, v311: deferred, v5: deferred, code: packet.ServerBusy},
	} {
		for v, f := range map[packet.Version]fates{packet.V311: m.v311, packet.V5: m.v5} {
			for qos, want := range []fate{f.qos0, f.reliable, f.reliable} {
				if want != 0 {
					t.Run(fmt.Sprint(m.name, " ", v, " QoS ", qos), func(t *testing.T) {
						synctest.Test(t, func(t *testing.T) { m.run(t, v, byte(qos), want) })
					})
				}
			}
		}
	}
}

func (m *unstoredMessage) run(t *testing.T, v packet.Version, qos byte, want fate) {
	g := startPlant(t, func(c *setup) {
		c.Origin, c.Limits.PayloadBytes, c.Limits.PacketBytes = testOrigin, payloadLimit, packetLimit
	})
	g.store.checkRecord = func(p metadata.PartitionID, r *batch.Record) error {
		switch {
		case len(r.Value) > keptLimit, p != KeptPartition && len(r.Value) > streamLimit:
			return fmt.Errorf("%s: %w", p, ingest.ErrTooLarge)
		case p.Stream == "mqtt":
			return m.appendError
		}
		return nil
	}
	connect := func() *client {
		c := g.dialFrom("192.0.2.7")
		c.v = v
		c.expectConnack(packet.Success, "press-7")
		return c
	}
	p := packet.Publish{Topic: []byte(m.topic), QoS: qos, PacketID: 2, Dup: m.isRepeat && qos > 0, Payload: append(bytes.Repeat([]byte("x"), max(m.size-1, 0)), '!')}
	if m.change != nil {
		m.change(&p)
	}
	if m.isRepeat && qos == 0 {
		for range maxRepeats - 1 {
			c := connect()
			go c.nc.Write(p.AppendTo(nil, v))
			synctest.Wait()
			c.nc.Close()
		}
		time.Sleep(repeatWindow / 2)
		g.problems.mu.Lock()
		clear(g.problems.all)
		g.problems.mu.Unlock()
	}
	c := connect()
	if want == fateClosed {
		go c.nc.Write(p.AppendTo(nil, v)) // fails if the connection is closed first
		c.expectEnd(m.code)
		g.store.commit(-1)
		g.wantKept(t, 0)
		g.expectRecords(0)
		return
	}

	c.publish("other/a", 1, 1, payload("before"))
	c.write(p.AppendTo(nil, v))
	c.publish("other/a", 1, 3, payload("after"))
	c.expectSilence()
	g.store.commitStream("other")
	c.expectAckOf(packet.TypePuback, 1)
	switch {
	case qos == 0:
	case want == fateKept:
		c.expectSilence()
		g.store.commitStream(KeptPartition.Stream)
		c.expectAckOf(ackTypes[qos], 2)
	case want == fateIgnored:
		c.expectAckOf(ackTypes[qos], 2)
	case want == fateRefused:
		if ack := c.expectAck(ackTypes[qos]); ack.PacketID != 2 || ack.Reason != m.code {
			t.Errorf("got %+v, want %s for packet id 2", ack, m.code)
		}
	}
	c.expectAckOf(packet.TypePuback, 3)
	g.store.commit(-1)
	if want == fateDeferred {
		c.expectEndAfter(m.code, testResendDelay)
	} else {
		time.Sleep(3 * testResendDelay)
		c.expectSilence()
	}

	g.expectRecords(0)
	g.expectValues("other", "before", "after")
	if want == fateKept {
		m.checkKept(t, &g.wantKept(t, 1)[0], p.Payload)
	} else {
		g.wantKept(t, 0)
	}
	if m.reason == "" {
		return
	}
	kind := problem.MessagesRejected
	if want == fateWithheld {
		kind = problem.MessagesWithheld
	}
	g.expectProblem(problem.Problem{Kind: kind, Client: "press-7", Reason: "... " + m.reason, Count: 1})
	if reason := g.wantProblem().Reason; strings.Contains(reason, "no acknowledgment") != (want == fateWithheld) {
		t.Errorf("got the reason %q, want it to mention a missing acknowledgment only if the message is withheld", reason)
	}
}

func (m *unstoredMessage) checkKept(t *testing.T, r *batch.Record, sent []byte) {
	t.Helper()
	type summary struct {
		Client, Key, Address string
		IsWhole              bool
	}
	rejection := record.RejectionOf(r)
	got := summary{record.ClientOf(r), string(r.Key), rejection.Address, bytes.Equal(r.Value, sent) && !record.IsTruncated(r)}
	if diff := cmp.Diff(summary{"press-7", m.topic, "192.0.2.7", true}, got); diff != "" {
		t.Errorf("kept record (-want +got):\n%s", diff)
	}
	if !strings.Contains(rejection.Reason, m.reason) {
		t.Errorf("reason = %q, want it to contain %q", rejection.Reason, m.reason)
	}
}

// A client that has used up its share of a nearly full disk gets no ack. Its messages are deferred, not kept.
func TestDiskQuotaDefersMessages(t *testing.T) {
	forVersions(t, func(t *testing.T, v packet.Version) {
		forReliableQoS(t, "", func(t *testing.T, qos byte) {
			const size = 1 << 30
			var free atomic.Int64
			disk := quota.NewDisk(size, func(quota.Shortage) {})
			go disk.Run(t.Context(), func(context.Context, int64) int64 { return free.Load() })
			for _, left := range []int64{size / 4, size / 100} {
				disk.Take(quota.Principal{User: "adam"}, "dev", size/4)
				free.Store(left)
				disk.Measure()
				synctest.Wait()
			}
			g := autoCommit(startPlant(t, withAnyUser, func(c *setup) { c.DiskQuota = disk }))
			c := g.connect(v, "dev", asUser("adam"))
			c.publish("plant/a", qos, 1)
			c.expectEndAfter(packet.QuotaExceeded, testResendDelay)
			g.expectRecords(0)
			g.wantKept(t, 0)
		})
	})
}

// busyAppender has no buffer space until hasSpace is closed.
type busyAppender struct {
	Appender
	hasSpace chan struct{}
}

func (a busyAppender) AppendFrom(ctx context.Context, from ingest.Sender, p metadata.PartitionID, r *batch.Record, c ingest.Completion, seq uint64) error {
	if err := chans.Await(ctx, a.hasSpace); err != nil {
		return err
	}
	return a.Appender.AppendFrom(ctx, from, p, r, c, seq)
}

// Without buffer space, only a small QoS 0 message is dropped. The same goes for a message that is to be kept.
func TestMessagesWaitForBufferSpace(t *testing.T) {
	for topic, stream := range map[string]string{"plant/a": "mqtt", "plant/secret": KeptPartition.Stream} {
		for _, v := range versions {
			for _, tc := range []struct {
				qos        byte
				size, want int
			}{{0, 1, 0}, {0, qos0WaitBytes, 1}, {1, 1, 1}, {2, 1, 1}} {
				if isRefused := v == packet.V5 && tc.qos > 0 && stream != "mqtt"; isRefused {
					continue
				}
				t.Run(fmt.Sprintf("%s %s %+v", topic, v, tc), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						hasSpace := make(chan struct{})
						g := autoCommit(startPlant(t, func(c *setup) { c.Appender = busyAppender{c.Appender, hasSpace} }))
						c := g.connect(v, "dev")
						c.publish(topic, tc.qos, 1, withPayload(make([]byte, tc.size)))
						time.Sleep(3 * testResendDelay)
						if c.isClosed() {
							t.Fatal("got an ack or a closed connection, want neither")
						}
						close(hasSpace)
						if tc.qos > 0 {
							c.expectAckOf(ackTypes[tc.qos], 1)
						}
						c.expectSilence()
						if got := len(g.store.records(stream)); got != tc.want {
							t.Errorf("got %d records, want %d", got, tc.want)
						}
					})
				})
			}
		}
	}
}

// A client whose message is too large to be kept may wait for the ack in silence, so the problem lasts as long as its connection.
func TestWithheldMessageStaysReported(t *testing.T) {
	forReliableQoS(t, "", func(t *testing.T, qos byte) {
		g := autoCommit(startPlant(t))
		c := g.connect(packet.V311, "camera", asUser("adam"))
		c.publish("plant/picture", qos, 1, withPayload(make([]byte, MaxPacketBytes)))
		time.Sleep(3 * problemExpiry)
		c.expectSilence()
		g.expectProblem(problem.Problem{Kind: problem.MessagesWithheld, Client: "camera", User: "adam", Topic: "plant/picture", Reason: "... it is too large to be kept", Count: 1})

		c.publish("plant/picture", qos, 2, payload("small"))
		c.expectAckOf(ackTypes[qos], 2)
		c.publish("plant/secret", qos, 3, payload("denied"))
		c.expectAckOf(ackTypes[qos], 3)
		c.publish("elsewhere/x", qos, 4, payload("unrouted"))
		c.expectAckOf(ackTypes[qos], 4)
		g.expectValues("mqtt", "small")
		g.expectValues(KeptPartition.Stream, "denied", "unrouted")

		c.nc.Close()
		time.Sleep(problemExpiry + time.Minute)
		g.expectNoProblem()
	})
}

// A message that could not be kept gets no ack. Its connection is closed, and the resend is kept.
func TestFailureToKeep(t *testing.T) {
	for name, setError := range map[string]func(*store, error){
		"append": func(s *store, err error) { s.appendError = err },
		"commit": func(s *store, err error) { s.commitError = err },
	} {
		for _, failure := range []error{ingest.ErrUnavailable, ingest.ErrFull} {
			forReliableQoS(t, fmt.Sprint(name, " ", failure), func(t *testing.T, qos byte) {
				g := autoCommit(startPlant(t))
				setError(g.store, failure)
				c, _ := g.resume(packet.V311, "dev")
				c.publish("plant/secret", qos, 1)
				c.expectClosed()
				g.wantKept(t, 0)

				g.store.mu.Lock()
				setError(g.store, nil)
				g.store.mu.Unlock()
				c, _ = g.resume(packet.V311, "dev")
				c.publish("plant/secret", qos, 1, withDup)
				c.expectAckOf(ackTypes[qos], 1)
				g.wantKept(t, 1)
			})
		}
	}
}

// fakeKeeper has space for all clients but those in full.
type fakeKeeper struct{ full sync.Map }

func (k *fakeKeeper) Reserve(from quota.Principal, client string, _ int) error {
	if !k.HasSpace(from, client) {
		return fmt.Errorf("rejected messages: %w", ingest.ErrFull)
	}
	return nil
}

func (k *fakeKeeper) HasSpace(_ quota.Principal, client string) bool {
	_, isFull := k.full.Load(client)
	return !isFull
}

// correctedACL is like noSecrets until correct is called, and then allows everything.
type correctedACL struct {
	noSecrets
	accounts    directory
	isCorrected atomic.Bool
}

func (a *correctedACL) use(c *setup) { c.Auth, c.Access, c.Accounts = anyUser{}, a, &a.accounts }

func (a *correctedACL) Permissions(string, string) auth.Permissions { return a }

func (a *correctedACL) MayPublish(topic string) bool {
	return a.isCorrected.Load() || a.noSecrets.MayPublish(topic)
}

func (a *correctedACL) correct() {
	a.isCorrected.Store(true)
	a.accounts.revision.Add(1)
}

// Without space, a client's rejected messages get no ack, and nothing else is held up. Once a resend could succeed, the
// connection is closed, and no newer message overtakes the unacknowledged ones.
func TestNoSpaceToKeep(t *testing.T) {
	for name, tc := range map[string]struct {
		remedy     func(*fakeKeeper, *correctedACL)
		kept, mqtt []string
	}{
		"space is freed":   {func(k *fakeKeeper, _ *correctedACL) { k.full.Clear() }, []string{"neighbor", "1", "2", "3"}, []string{"allowed"}},
		"ACL is corrected": {func(_ *fakeKeeper, a *correctedACL) { a.correct() }, []string{"neighbor"}, []string{"allowed", "1", "2", "3"}},
	} {
		forReliableQoS(t, name, func(t *testing.T, qos byte) {
			keeper, access := &fakeKeeper{}, &correctedACL{}
			keeper.full.Store("heavy", true)
			g := autoCommit(startPlant(t, access.use, func(c *setup) { c.Keeper = keeper }))
			c, _ := g.resume(packet.V311, "heavy", asUser("adam"))
			c.publish("plant/secret", 0, 0, payload("dropped"))
			c.publish("plant/secret", qos, 1, payload("1"))
			c.publish("plant/secret", qos, 2, payload("2"))
			c.publish("plant/a", qos, 9, payload("allowed"))
			c.expectAckOf(ackTypes[qos], 9)
			time.Sleep(2 * problemExpiry)
			g.expectProblem(problem.Problem{Kind: problem.MessagesWithheld, Client: "heavy", Reason: "... there is no space to keep it", Count: 2})
			g.connect(packet.V311, "light", asUser("eve")).publishAcked("plant/secret", 1, payload("neighbor"))
			time.Sleep(30*testResendDelay + testResendDelay/2)
			c.expectSilence()

			tc.remedy(keeper, access)
			c.publish("plant/secret", qos, 3, payload("3"))
			c.expectEndAfter(0, testResendDelay/2)
			g.expectValues(KeptPartition.Stream, "neighbor")
			g.expectValues("mqtt", "allowed")

			c, _ = g.resume(packet.V311, "heavy", asUser("adam"))
			for id := uint16(1); id <= 3; id++ {
				c.publish("plant/secret", qos, id, withDup, payload(fmt.Sprint(id)))
				c.expectAckOf(ackTypes[qos], id)
			}
			g.expectValues(KeptPartition.Stream, tc.kept...)
			g.expectValues("mqtt", tc.mqtt...)
		})
	}
}

// An error code needs no space.
func TestRefusalWithoutSpaceToKeep(t *testing.T) {
	forReliableQoS(t, "", func(t *testing.T, qos byte) {
		keeper := &fakeKeeper{}
		keeper.full.Store("dev", true)
		c := startPlant(t, func(c *setup) { c.Keeper = keeper }).connect(packet.V5, "dev")
		c.publish("plant/secret", qos, 1)
		if ack := c.expectAck(ackTypes[qos]); ack.Reason != packet.NotAuthorized {
			t.Errorf("got %+v, want %s", ack, packet.NotAuthorized)
		}
	})
}

// A gateway fails before it acknowledges a rejected QoS 2 message. The next one keeps the resend only if the original was lost.
func TestRejectedQoS2IsKeptOnce(t *testing.T) {
	for _, topic := range []string{"plant/secret", "elsewhere/x", "$aws/x", "plant/+"} {
		for _, isCommitted := range []bool{true, false} {
			t.Run(fmt.Sprint(topic, " committed ", isCommitted), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					site, logs := &siteSessions{states: map[string]*session.State{}, open: map[string]bool{}}, newStore()
					send := func() (*client, *gatewaySessions) {
						sessions := &gatewaySessions{siteSessions: site, logs: logs}
						g := startPlant(t, func(c *setup) { c.Appender, c.Logs, c.Sessions = sessions, logs.Logs, sessions })
						c, _ := g.resume(packet.V311, "press-7")
						c.publish(topic, 2, 7, withDup, payload("first"))
						return c, sessions
					}
					c, sessions := send()
					logs.await(1)
					site.mu.Lock()
					sessions.failed = true
					site.mu.Unlock()
					c.nc.Close()
					synctest.Wait()
					if isCommitted {
						logs.commit(-1)
					}
					logs.dropUncommitted()

					logs.auto.Store(true)
					c, _ = send()
					c.expectAckOf(packet.TypePubrec, 7)
					c.sendAck(packet.TypePubrel, 7)
					c.expectAckOf(packet.TypePubcomp, 7)
					c.publish(topic, 2, 7, withDup, payload("second"))
					c.expectAckOf(packet.TypePubrec, 7)
					if diff := cmp.Diff([]string{"first", "second"}, logs.values(KeptPartition.Stream)); diff != "" {
						t.Errorf("kept messages (-want +got):\n%s", diff)
					}
				})
			})
		}
	}
}

// keptRecord returns the record of a message that a gateway without a matching route has kept. The client calls itself
// adam, and connects through l. The gateway has stopped when keptRecord returns.
func keptRecord(t *testing.T, l *listener, topic string, change ...func(*setup)) batch.Record {
	t.Helper()
	g := autoCommit(start(t, append([]func(*setup){inMemory, func(c *setup) {
		c.RouteList = []record.Route{{Filter: "none", Stream: "mqtt"}}
		c.ListenerAccess = map[string]auth.Access{"own": userACL{}}
	}}, change...)...))
	clientEnd, serverEnd := net.Pipe()
	g.handleConn(serverEnd, l)
	c := &client{t: t, nc: clientEnd, in: packet.NewReader(clientEnd, packet.MaxRemainingLength, nil), v: packet.V311}
	c.expectConnack(packet.Success, "press-7", asUser("adam"))
	c.publishAcked(topic, 1, withDup, payload("21.5"))
	c.nc.Close()
	g.stop()
	return g.wantKept(t, 1)[0]
}

func withAnyUser(c *setup) { c.Auth = anyUser{} }

// Readmit judges a message by the present config, and by the permissions that its publisher would have now.
func TestReadmitJudgesAgain(t *testing.T) {
	unverified := func(l Listener) *listener { return &listener{config: l, anonymous: true, ignoresPasswords: true} }
	serverACL := func(c *setup) { c.Access = userACL{} }
	ownACL := func(c *setup) { c.Access, c.ListenerAccess = &correctedACL{}, map[string]auth.Access{"own": userACL{}} }
	onlyOwnACL := func(c *setup) { c.ListenerAccess = map[string]auth.Access{"own": userACL{}} }
	keptBy0100 := func(publishedSize int) func(*batch.Record) {
		return func(r *batch.Record) {
			r.Headers = append(r.Headers, batch.RecordHeader{Key: "cistern.size", Value: fmt.Append(nil, publishedSize)})
		}
	}
	removed := func(c *setup) {
		d := &directory{}
		d.set("adam", auth.Account{Removed: true})
		c.Accounts = d
	}
	for _, tc := range []struct {
		name, topic string
		listener    *listener // nil for one that verifies passwords
		now         func(*setup)
		edit        func(*batch.Record)
		want        string // part of the error; "" if the message is admitted
	}{
		{name: "no ACL", topic: "eve/x"},
		{name: "allowed", topic: "adam/x", now: serverACL},
		{name: "denied", topic: "eve/x", now: serverACL, want: errDenied.Error()},
		{name: "unverified name in the server's ACL", topic: "adam/x", listener: unverified(Listener{}), now: serverACL, want: errDenied.Error()},
		{name: "unverified name allowed by the listener's ACL", topic: "adam/x", listener: unverified(Listener{ACLFile: "own"}), now: ownACL},
		{name: "unverified name denied by the listener's ACL", topic: "eve/x", listener: unverified(Listener{ACLFile: "own"}), now: ownACL, want: errDenied.Error()},
		{name: "user allowed by the listener's ACL", topic: "adam/x", listener: &listener{config: Listener{ACLFile: "own"}}, now: ownACL},
		{name: "listener's ACL is gone", topic: "adam/x", listener: unverified(Listener{ACLFile: "own"}), want: errDenied.Error()},
		{name: "listener skips the ACL", topic: "eve/x", listener: unverified(Listener{SkipACL: true}), now: serverACL},
		{name: "removed user", topic: "adam/x", now: removed, want: auth.ErrUserRemoved.Error()},
		{name: "unverified name of a removed user", topic: "adam/x", listener: unverified(Listener{}), now: removed},
		{name: "payload at the limit", topic: "adam/x", now: func(c *setup) { c.Limits.PayloadBytes = 4 }},
		{name: "payload too large", topic: "adam/x", now: func(c *setup) { c.Limits.PayloadBytes = 3 }, want: "max_payload_bytes"},
		{name: "no route", topic: "adam/x", now: plantRoutes, want: errUnrouted.Error()},
		{name: "reserved topic", topic: "$aws/x", want: errReserved.Error()},
		{name: "audit topic", topic: metadata.AuditStream + "/x", want: errReserved.Error()},
		{name: "wildcard", topic: "adam/+", want: "invalid"},
		{name: "not UTF-8", topic: "adam/\xff", want: "invalid"},
		{name: "empty topic", topic: "adam/x", edit: func(r *batch.Record) { r.Key = nil }, want: "invalid"},
		{name: "truncated by 0.10.0", topic: "adam/x", edit: keptBy0100(5), want: errTruncated.Error()},
		{name: "kept whole by 0.10.0", topic: "adam/x", edit: keptBy0100(4), now: serverACL},
		{name: "kept by 0.10.0, allowed by all listeners", topic: "adam/x", edit: keptBy0100(4), now: onlyOwnACL},
		{name: "kept by 0.10.0, denied by one listener", topic: "eve/x", edit: keptBy0100(4), now: onlyOwnACL, want: errDeniedByListener.Error()},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if tc.listener == nil {
					tc.listener = &listener{}
				}
				kept := keptRecord(t, tc.listener, tc.topic, withAnyUser)
				if tc.edit != nil {
					tc.edit(&kept)
				}
				if tc.now == nil {
					tc.now = func(*setup) {}
				}
				p, r, err := start(t, inMemory, withAnyUser, tc.now).NewJudge().Readmit(&kept, "retry-1")
				switch {
				case tc.want == "" && (err != nil || p.Stream != metadata.DefaultStream):
					t.Errorf("got %s, %v; want the message admitted", p, err)
				case tc.want != "" && (err == nil || !strings.Contains(err.Error(), tc.want)):
					t.Errorf("got %v, want an error with %q", err, tc.want)
				}
				if !bytes.Equal(r.Key, kept.Key) || !bytes.Equal(r.Value, kept.Value) {
					t.Errorf("got %s, want the key and value of %s", describe(&r), describe(&kept))
				}
			})
		})
	}
}

// prefixingBridges has one bridge, "cloud", which lets in the topics below weather/ and prefixes them with plant/.
type prefixingBridges struct{ Bridges }

var errNotLetIn = errors.New("no rule lets it in")

func (prefixingBridges) SysStates() map[string]func() string { return nil }

func (prefixingBridges) LocalTopic(bridge string, r *batch.Record) (string, error) {
	if bridge != "cloud" || !bytes.HasPrefix(r.Key, []byte("weather/")) {
		return "", errNotLetIn
	}
	return "plant/" + string(r.Key), nil
}

// A bridge's message is judged by the bridge's rules, and not by the limits and the ACL for devices.
func TestReadmitFromBridge(t *testing.T) {
	g := start(t, plantRoutes, func(c *setup) { c.Bridges, c.Access, c.Limits.PayloadBytes = prefixingBridges{}, userACL{}, 1 })
	readmit := func(bridge, topic string) (metadata.PartitionID, batch.Record, error) {
		var kept batch.Record
		if p := g.config.Routes.Router().MapRejected(&packet.Publish{Topic: []byte(topic), QoS: 1, Payload: []byte("7.5")}, "no route", &kept); p != KeptPartition {
			t.Errorf("the message is kept in %s, want %s", p, KeptPartition)
		}
		kept.Headers = slices.Insert(kept.Headers, 0, batch.RecordHeader{Key: record.HeaderBridge, Value: []byte(bridge)})
		return g.NewJudge().Readmit(&kept, "retry-1")
	}
	p, r, err := readmit("cloud", "weather/wind")
	await.NoError(t, err)
	want := `mqtt plant/weather/wind "7.5" [mqtt.topic=plant/weather/wind cistern.replayed=retry-1 cistern.bridge=cloud]`
	if diff := cmp.Diff(want, p.Stream+" "+describe(&r)); diff != "" {
		t.Errorf("admitted record (-want +got):\n%s", diff)
	}
	for bridge, topic := range map[string]string{"cloud": "plant/a", "removed": "weather/wind"} {
		if _, _, err := readmit(bridge, topic); !errors.Is(err, errNotLetIn) {
			t.Errorf("%s from %s: got %v, want %v", topic, bridge, err, errNotLetIn)
		}
	}
}

// An admitted record is the one that the message would have become when it was published, plus the mark of a copy.
func TestReadmittedRecord(t *testing.T) {
	withProperties := func(p *packet.Publish) {
		p.Properties.AddUserProperty("unit", "°C")
		p.Properties.AddUserProperty("unit", "K")
		p.Properties.AddUserProperty(record.HeaderUser, "forged")
		p.Properties.SetNumber(packet.MessageExpiryInterval, 60)
	}
	for _, tc := range []struct {
		name   string
		route  record.Route
		v      packet.Version
		qos    byte
		change func(*packet.Publish)
	}{
		{"default route", record.Route{}, packet.V311, 1, payload("21.5")},
		{"key template", record.Route{Key: "{site}/{clientid}/{2}"}, packet.V311, 1, payload("21.5")},
		{"no topic header", record.Route{OmitsTopic: true}, packet.V311, 1, payload("21.5")},
		{"sender headers", record.Route{AddsClient: true, AddsUser: true}, packet.V311, 1, retain},
		{"tombstone", record.Route{Tombstone: true}, packet.V311, 1, payload("")},
		{"empty payload", record.Route{}, packet.V311, 1, payload("")},
		{"QoS 2", record.Route{}, packet.V311, 2, payload("21.5")},
		{"properties", record.Route{}, packet.V5, 0, withProperties},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				access := &correctedACL{}
				tc.route.Filter, tc.route.Stream, tc.route.Acks = "#", "mqtt", metadata.AcksAll
				g := autoCommit(startPlant(t, access.use, func(c *setup) {
					c.RouteList, c.SiteName = []record.Route{tc.route}, "mill"
					c.ClockMark = func(dst []byte, _ time.Time) []byte { return append(dst, "unset"...) }
				}))
				publish := func(change ...func(*packet.Connect)) {
					c := g.dialFrom("192.0.2.7")
					c.v = tc.v
					c.expectConnack(packet.Success, "press-7", append(change, asUser("adam"))...)
					c.publish("plant/secret", tc.qos, 1, tc.change)
					if tc.qos > 0 {
						c.expectAckOf(ackTypes[tc.qos], 1)
					}
					c.leave(packet.Disconnect{})
					synctest.Wait()
				}
				published := time.Now().UnixMilli()
				publish(keepSession) // which numbers a QoS 2 message
				time.Sleep(time.Hour)
				access.correct()
				publish()

				kept := g.wantKept(t, 1)[0]
				kept.Headers = slices.Insert(kept.Headers, 0, batch.RecordHeader{Key: record.HeaderKeptID, Value: []byte("1")})
				p, got, err := g.NewJudge().Readmit(&kept, "retry-1")
				await.NoError(t, err)
				if last := got.Headers[len(got.Headers)-1].Key; p.Stream != "mqtt" || last != batch.HeaderClock {
					t.Errorf("got %s and the last header %s, want mqtt and %s", p, last, batch.HeaderClock)
				}
				want := copyRecord(&g.expectRecords(1)[0])
				want.Timestamp = published
				want.Headers = append(want.Headers, batch.RecordHeader{Key: record.HeaderReplayed, Value: []byte("retry-1")})
				for _, r := range []*batch.Record{&want, &got} {
					slices.SortStableFunc(r.Headers, func(a, b batch.RecordHeader) int { return strings.Compare(a.Key, b.Key) })
				}
				if diff := cmp.Diff(fmt.Sprint(want.Timestamp, " ", describe(&want)), fmt.Sprint(got.Timestamp, " ", describe(&got))); diff != "" {
					t.Errorf("admitted record (-want +got):\n%s", diff)
				}
			})
		})
	}
}

// The headers that name a listener's ACL and an unverified user do not go upstream, even if the route asks for the user.
func TestReadmittedRecordOmitsUnverifiedName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kept := keptRecord(t, &listener{config: Listener{ACLFile: "own"}, anonymous: true, ignoresPasswords: true}, "adam/x", withAnyUser)
		_, r, err := start(t, inMemory, func(c *setup) {
			c.RouteList = []record.Route{{Filter: "#", Stream: "mqtt", AddsUser: true}}
			c.ListenerAccess = map[string]auth.Access{"own": userACL{}}
		}).NewJudge().Readmit(&kept, "retry-1")
		await.NoError(t, err)
		if diff := cmp.Diff(`adam/x "21.5" [mqtt.topic=adam/x cistern.replayed=retry-1 mqtt.dup=1]`, describe(&r)); diff != "" {
			t.Errorf("admitted record (-want +got):\n%s", diff)
		}
	})
}

// A rejected message reaches no subscriber and replaces no retained message, neither while it is kept nor once it is admitted.
func TestReadmittedMessageIsNotPublished(t *testing.T) {
	for qos := range byte(3) {
		synctest.Test(t, func(t *testing.T) {
			access := &correctedACL{}
			g := autoCommit(startPlant(t, withRetained, access.use))
			panel := g.connect(packet.V311, "panel", asUser("eve"))
			panel.subscribe("#", 1)
			c := g.connect(packet.V311, "press-7", asUser("adam"))
			c.publish("plant/secret", qos, 1, retain, payload("old"))
			if qos > 0 {
				c.expectAckOf(ackTypes[qos], 1)
			}
			panel.wantOnly()
			access.correct()
			c.publishAcked("plant/secret", 2, retain, payload("new"))

			p, r, err := g.NewJudge().Readmit(&g.wantKept(t, 1)[0], "retry-1")
			await.NoError(t, err)
			await.NoError(t, g.store.Append(t.Context(), p, &r, nil, 0))
			c.publishAcked("plant/a", 3, payload("later"))
			g.expectValues("mqtt", "new", "old", "later")
			panel.wantOnly("new 1", "later 1")
			late := g.connect(packet.V311, "late", asUser("eve"))
			late.subscribe("#", 1)
			late.wantOnly("new 1")
		})
	}
}
