package source

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/problem"
	"cistern/bridge/record"
	"cistern/gossip/base/quota"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// bridgeTest is a source in a synctest bubble and the broker's end of its first connection, in either version of MQTT.
type bridgeTest struct {
	*Source
	t        *testing.T
	version  packet.Version
	conn     net.Conn
	appender *fakeAppender
	isFull   atomic.Bool // there is no space for rejected messages

	mu       sync.Mutex
	acks     []string
	problems []problem.Problem
}

// bridgeRules give remote topics a local name that differs from theirs. fakeRouter has no route for those of lab/#.
var bridgeRules = topicmap.Rules{
	{Filter: "plant/#", Direction: topicmap.In, QoS: 2, LocalPrefix: "site/"},
	{Filter: "lab/#", Direction: topicmap.In, QoS: 2, LocalPrefix: "bad/"},
}

// forTransports runs a test with paho and with the native transport, for each QoS.
func forTransports(t *testing.T, name string, levels []byte, test func(t *testing.T, b *bridgeTest, qos byte)) {
	for _, protocol := range []client.Protocol{client.V311, client.V5} {
		for _, qos := range levels {
			t.Run(strings.TrimSpace(fmt.Sprintf("%s %s QoS %d", name, protocol, qos)), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { test(t, startBridge(t, protocol), qos) })
			})
		}
	}
}

func startBridge(t *testing.T, protocol client.Protocol) *bridgeTest {
	ours, theirs := net.Pipe()
	b := &bridgeTest{t: t, version: protocol.Version(), conn: ours, appender: &fakeAppender{manual: true}}
	config := testConfig
	config.Name, config.Protocol, config.Topics, config.Keeper, config.Report = "cloud", protocol, bridgeRules, b, b.report
	var isUsed atomic.Bool
	config.Dial = func(ctx context.Context, _, _ string) (net.Conn, error) {
		if isUsed.Swap(true) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		return theirs, nil
	}
	b.Source = New(config, openCredentials(config), fakeRouter{}, b.appender, slog.New(slog.DiscardHandler))
	go b.serve()
	run(t, b.Source)
	synctest.Wait()
	return b
}

func (b *bridgeTest) serve() {
	defer b.conn.Close()
	in := packet.NewReader(b.conn, client.MaxResponseSize, nil)
	for h, body, err := in.Next(); err == nil && h.Type != packet.TypeDisconnect; h, body, err = in.Next() {
		switch h.Type {
		case packet.TypeConnect:
			b.conn.Write(new(packet.Connack).AppendTo(nil, b.version))
		case packet.TypePingreq:
			b.conn.Write([]byte{byte(packet.TypePingresp) << 4, 0})
		case packet.TypeSubscribe:
			var p packet.Subscribe
			p.Decode(b.version, body)
			ack := packet.Suback{PacketID: p.PacketID}
			for _, options := range p.Filters() {
				ack.Reasons = append(ack.Reasons, options.QoS())
			}
			b.conn.Write(ack.AppendTo(nil, b.version, packet.TypeSuback))
		case packet.TypePuback, packet.TypePubrec:
			var ack packet.Ack
			ack.Decode(b.version, body)
			text := fmt.Sprint(ack.PacketID)
			if ack.Reason != packet.Success {
				text += " " + ack.Reason.String()
			}
			b.mu.Lock()
			b.acks = append(b.acks, text)
			b.mu.Unlock()
		}
	}
}

// HasSpace implements Keeper.
func (b *bridgeTest) HasSpace(quota.Principal, string) bool { return !b.isFull.Load() }

// Reserve implements Keeper.
func (b *bridgeTest) Reserve(from quota.Principal, name string, _ int) error {
	if from.User != "cloud" || name != "cloud" {
		b.t.Errorf("space is charged to %v and %q, want the bridge", from, name)
	}
	if b.isFull.Load() {
		return fmt.Errorf("rejected messages: %w", ingest.ErrFull)
	}
	return nil
}

func (b *bridgeTest) report(p problem.Problem) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.problems = append(b.problems, p)
}

// publish sends a message, and waits until the source is idle.
func (b *bridgeTest) publish(id uint16, topic string, qos byte, payload string) {
	p := packet.Publish{Topic: []byte(topic), QoS: qos, PacketID: id, Payload: []byte(payload)}
	b.conn.Write(p.AppendTo(nil, b.version))
	synctest.Wait()
}

// expectAcks checks the acknowledgments since the last call. Each is a packet ID, followed by its error code if it has one.
func (b *bridgeTest) expectAcks(want ...string) {
	b.t.Helper()
	synctest.Wait()
	b.mu.Lock()
	defer b.mu.Unlock()
	if diff := cmp.Diff(want, b.acks); diff != "" {
		b.t.Errorf("acknowledgments (-want +got):\n%s", diff)
	}
	b.acks = nil
}

// expectRejected checks that the connection is open, and that one message has been counted and reported.
func (b *bridgeTest) expectRejected(topic, reason string) {
	b.t.Helper()
	if st := b.Status(); st.Rejected != 1 || st.InWindow != 0 || st.ConnectedSince.IsZero() {
		b.t.Errorf("status: got %+v, want a connection, an empty window and one rejected message", st)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	want := []problem.Problem{{Kind: problem.MessagesRejected, Client: "bridge cloud", Topic: topic, Reason: reason}}
	if strings.Contains(reason, notAcknowledged) {
		want[0].Kind = problem.MessagesWithheld
		want = append(want, problem.Problem{Kind: problem.MessagesWithheld, Client: "bridge cloud", IsOngoing: true})
	}
	if diff := cmp.Diff(want, slices.Compact(slices.Clone(b.problems))); diff != "" {
		b.t.Errorf("problems (-want +got):\n%s", diff)
	}
}

const notAcknowledged = "; it gets no acknowledgment, because "

func tooLargeReason(size int) string {
	return fmt.Sprintf("record of %d bytes: %v", size, ingest.ErrTooLarge)
}

// A rejected message is acknowledged once it is kept, whole and under its remote topic. At QoS 0 it is only counted.
func TestRejectedMessageIsKept(t *testing.T) {
	for name, m := range map[string]keptMessage{
		"no route":  {"cloud", "lab/a", "21.5", "no route"},
		"too large": {"cloud", "plant/picture", string(large(maxStreamValue)) + "!", tooLargeReason(maxStreamValue + 1)},
	} {
		forTransports(t, name, []byte{0, 1, 2}, func(t *testing.T, b *bridgeTest, qos byte) {
			b.publish(1, m.Topic, qos, m.Payload)
			b.expectAcks()
			b.publish(2, "plant/a", 1, "later")
			b.appender.commit(nil)
			if qos == 0 {
				b.expectAcks("2")
				b.appender.expectKept(t)
			} else {
				b.expectAcks("1", "2")
				b.appender.expectKept(t, m)
			}
			b.appender.expectStored(t, []string{"later"})
			b.expectRejected(m.Topic, m.Reason)
		})
	}
}

func TestFailedCommitOfKeptMessage(t *testing.T) {
	forTransports(t, "", []byte{1, 2}, func(t *testing.T, b *bridgeTest, qos byte) {
		b.publish(1, "lab/a", qos, "21.5")
		b.appender.commit(errors.New("disk: input/output error"))
		time.Sleep(time.Second)
		b.expectAcks()
		expectError(t, b.Source, "input/output error")
	})
}

// A message that can't be kept stays with the broker. Those around it are acknowledged.
func TestWithheldMessage(t *testing.T) {
	for size, reason := range map[int]string{
		maxKeptValue + 1:  tooLargeReason(maxKeptValue+1) + notAcknowledged + "it is too large to be kept",
		maxPacketSize + 1: errTooLarge.Error() + notAcknowledged + notReadWhole,
	} {
		forTransports(t, fmt.Sprint(size, " bytes"), []byte{1, 2}, func(t *testing.T, b *bridgeTest, qos byte) {
			b.publish(1, "plant/a", qos, "before")
			b.publish(2, "plant/picture", qos, string(large(size)))
			b.publish(3, "plant/a", qos, "after")
			b.expectAcks()
			b.appender.commit(nil)
			time.Sleep(10 * time.Minute)
			b.expectAcks("1", "3")
			b.appender.expectStored(t, []string{"before", "after"})
			b.appender.expectKept(t)
			b.expectRejected("plant/picture", reason)
		})
	}
}

// MQTT 5 refuses a message that no rule lets in. MQTT 3.1.1 has to keep it, or else leave it with the broker.
func TestUnmatchedMessage(t *testing.T) {
	for _, size := range []int{4, maxPacketSize + 1} {
		forTransports(t, fmt.Sprint(size, " bytes"), []byte{0, 1, 2}, func(t *testing.T, b *bridgeTest, qos byte) {
			payload := string(large(size))
			b.publish(1, "office/a", qos, payload)
			var kept []keptMessage
			switch {
			case qos == 0:
			case b.version == packet.V5:
				b.expectAcks("1 " + packet.NotAuthorized.String())
			case size <= maxKeptValue:
				b.expectAcks()
				b.appender.commit(nil)
				b.expectAcks("1")
				kept = append(kept, keptMessage{"cloud", "office/a", payload, errUnmatched.Error()})
			}
			b.publish(2, "plant/a", 1, "later")
			b.appender.commit(nil)
			b.expectAcks("2")
			b.appender.expectKept(t, kept...)
			b.appender.expectStored(t, []string{"later"})
			if got := b.Status().Unmatched; got != 1 {
				t.Errorf("got %d unmatched messages, want 1", got)
			}
		})
	}
}

// Without space, a rejected message gets no acknowledgment, and holds up no others. When there is space, the source reconnects so
// that the broker resends it. Later rejected messages don't overtake it.
func TestNoSpaceToKeep(t *testing.T) {
	forTransports(t, "", []byte{1, 2}, func(t *testing.T, b *bridgeTest, qos byte) {
		b.appender.set(func(a *fakeAppender) { a.manual = false })
		b.isFull.Store(true)
		b.publish(1, "plant/a", qos, "before")
		b.publish(2, "lab/a", qos, "21.5")
		b.publish(3, "plant/a", qos, "after")
		time.Sleep(10*time.Minute + time.Second)
		b.expectAcks("1", "3")
		b.expectRejected("lab/a", "no route"+notAcknowledged+"there is no space to keep it")

		b.isFull.Store(false)
		b.publish(4, "lab/a", qos, "21.6")
		b.expectAcks()
		b.appender.expectKept(t)
		time.Sleep(spaceInterval + 2*time.Second)
		if st := b.Status(); st.Connected || !strings.Contains(st.Error, errSpaceToKeep.Error()) {
			t.Errorf("status: got %+v, want a new connection", st)
		}
	})
}

func TestLocalTopic(t *testing.T) {
	config := Config{Topics: bridgeRules}
	for _, tc := range []struct {
		remote, want string
		headers      []batch.RecordHeader
		err          error
	}{
		{remote: "plant/a", want: "site/plant/a"},
		{remote: "office/a", err: errUnmatched},
		{remote: "plant/a", headers: []batch.RecordHeader{{Key: record.HeaderReplayed}}, want: "site/plant/a", err: errReplayed},
	} {
		if got, err := config.LocalTopic(&batch.Record{Key: []byte(tc.remote), Headers: tc.headers}); got != tc.want || !errors.Is(err, tc.err) {
			t.Errorf("%s: got %q, %v; want %q, %v", tc.remote, got, err, tc.want, tc.err)
		}
	}
}
