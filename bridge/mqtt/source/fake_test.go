package source

import (
	"bytes"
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

	"github.com/eclipse/paho.mqtt.golang/packets"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// fakeBroker accepts the source's connections. Tests that use it run in a synctest bubble, so any goroutine
// that outlives Run fails the test.
type fakeBroker struct {
	t     *testing.T
	conns chan *brokerConn
}

// brokerConn is the broker's end of a connection.
type brokerConn struct {
	t       *testing.T
	conn    net.Conn
	in      chan packets.ControlPacket // packets from the source; closed with the connection
	noPings atomic.Bool                // don't respond to PINGREQ
}

func newFakeBroker(t *testing.T) *fakeBroker { return &fakeBroker{t: t, conns: make(chan *brokerConn)} }

func (b *fakeBroker) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	ours, theirs := net.Pipe()
	p := &brokerConn{t: b.t, conn: ours, in: make(chan packets.ControlPacket, 100_000)}
	go p.read()
	select {
	case b.conns <- p:
		return theirs, nil
	case <-ctx.Done():
		ours.Close()
		return nil, ctx.Err()
	}
}

func (c *brokerConn) read() {
	defer close(c.in)
	for {
		packet, err := packets.ReadPacket(c.conn)
		if err != nil {
			return
		}
		if _, ok := packet.(*packets.PingreqPacket); ok {
			if !c.noPings.Load() {
				packets.NewControlPacket(packets.Pingresp).Write(c.conn)
			}
			continue
		}
		c.in <- packet
		if _, ok := packet.(*packets.DisconnectPacket); ok {
			c.conn.Close()
		}
	}
}

func (c *brokerConn) send(packet packets.ControlPacket) error { return packet.Write(c.conn) }

// accept waits for a connection and responds to CONNECT. session is the Session Present flag.
func (b *fakeBroker) accept(session bool) *brokerConn {
	b.t.Helper()
	p := <-b.conns
	connect := expect[*packets.ConnectPacket](p)
	if connect.CleanSession || connect.ClientIdentifier != "gateway-1" || connect.ProtocolVersion != 4 {
		b.t.Errorf("CONNECT: got %v, want MQTT 3.1.1, client id gateway-1, no clean session", connect)
	}
	ack := packets.NewControlPacket(packets.Connack).(*packets.ConnackPacket)
	ack.SessionPresent = session
	p.send(ack)
	return p
}

// serve accepts a connection and grants its subscriptions.
func (b *fakeBroker) serve(session bool) *brokerConn {
	b.t.Helper()
	p := b.accept(session)
	subscribe := expect[*packets.SubscribePacket](p)
	p.suback(subscribe.MessageID, subscribe.Qoss...)
	return p
}

func (c *brokerConn) suback(id uint16, codes ...byte) error {
	ack := packets.NewControlPacket(packets.Suback).(*packets.SubackPacket)
	ack.MessageID, ack.ReturnCodes = id, codes
	return c.send(ack)
}

// expect returns the next packet from the source, which must be a T.
func expect[T packets.ControlPacket](p *brokerConn) T {
	p.t.Helper()
	packet, ok := <-p.in
	if !ok {
		p.t.Fatal("the source closed the connection")
	}
	want, ok := packet.(T)
	if !ok {
		p.t.Fatalf("packet from the source: got %v, want %T", packet, want)
	}
	return want
}

// expectAcks waits until the source is idle, and checks the packet IDs of the PUBACKs that it has sent since
// the last call.
func (c *brokerConn) expectAcks(want ...uint16) {
	c.t.Helper()
	synctest.Wait()
	if got := c.acks(); !slices.Equal(got, want) {
		c.t.Fatalf("acknowledged: got %v, want %v", got, want)
	}
}

// acks reads the packets that have arrived and returns the packet IDs of the PUBACKs.
func (c *brokerConn) acks() (ids []uint16) {
	c.t.Helper()
	for {
		select {
		case packet, ok := <-c.in:
			if !ok {
				return ids
			}
			if ack, ok := packet.(*packets.PubackPacket); ok {
				ids = append(ids, ack.MessageID)
				continue
			}
			if _, ok := packet.(*packets.DisconnectPacket); !ok {
				c.t.Errorf("packet from the source: got %v, want PUBACK or DISCONNECT", packet)
			}
		default:
			return ids
		}
	}
}

type publishOption func(*packets.PublishPacket)

func retained(p *packets.PublishPacket) { p.Retain = true }
func on(topic string) publishOption     { return func(p *packets.PublishPacket) { p.TopicName = topic } }
func qos(q byte) publishOption          { return func(p *packets.PublishPacket) { p.Qos = q } }
func payload(b []byte) publishOption    { return func(p *packets.PublishPacket) { p.Payload = b } }

// publish sends a QoS 1 message for each number in [from, to], using the number as both packet ID and
// payload.
func (c *brokerConn) publish(from, to int, options ...publishOption) error {
	for i := from; i <= to; i++ {
		m := packets.NewControlPacket(packets.Publish).(*packets.PublishPacket)
		m.TopicName, m.Qos, m.MessageID, m.Payload = "plant/temp", 1, uint16(i), fmt.Append(nil, i)
		for _, o := range options {
			o(m)
		}
		if err := c.send(m); err != nil {
			return err
		}
	}
	return nil
}

// write sends raw bytes.
func (c *brokerConn) write(b ...byte) { c.conn.Write(b) }

// awaitClose waits until the source has closed the connection.
func (c *brokerConn) awaitClose() {
	for range c.in {
	}
}

// fakeAppender is an Appender that keeps records in memory.
type fakeAppender struct {
	mu        sync.Mutex
	records   []string // values, in the order of Append
	kept      []keptMessage
	pending   []completion
	manual    bool  // commit only when the test calls commit
	appendErr error // if not nil, Append returns this error
	calls     int   // number of calls to Append
}

// keptMessage is the record of a rejected message.
type keptMessage struct{ Bridge, Topic, Payload, Reason string }

// The largest values that a fakeAppender takes for a stream, and for rejected messages.
const maxStreamValue, maxKeptValue = 900_000, 2 << 20

type completion struct {
	c   ingest.Completion
	seq uint64
}

func (a *fakeAppender) AppendFrom(_ context.Context, _ ingest.Sender, p metadata.PartitionID, r *batch.Record, c ingest.Completion, seq uint64) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.calls++
	if a.appendErr != nil {
		return a.appendErr
	}
	switch isKept := p.Stream == metadata.KeptMessagesStream; {
	case len(r.Value) > maxKeptValue, !isKept && len(r.Value) > maxStreamValue:
		return fmt.Errorf("record of %d bytes: %w", len(r.Value), ingest.ErrTooLarge)
	case isKept:
		a.kept = append(a.kept, keptMessage{record.BridgeOf(r), string(r.Key), string(r.Value), record.RejectionOf(r).Reason})
	default:
		a.records = append(a.records, string(r.Value))
	}
	a.pending = append(a.pending, completion{c, seq})
	if !a.manual {
		go a.commit(nil)
	}
	return nil
}

// commit completes all pending records, newest first.
func (a *fakeAppender) commit(err error) {
	a.mu.Lock()
	pending := a.pending
	a.pending = nil
	a.mu.Unlock()
	for i := len(pending) - 1; i >= 0; i-- {
		if p := pending[i]; p.c.Complete(p.seq, int64(p.seq), err) {
			p.c.Flush()
		}
	}
}

func (a *fakeAppender) set(change func(*fakeAppender)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	change(a)
}

func (a *fakeAppender) stored() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return append([]string(nil), a.records...)
}

func (a *fakeAppender) expectStored(t *testing.T, want []string) {
	t.Helper()
	if got := a.stored(); !slices.Equal(got, want) {
		t.Errorf("records: got %.20q, want %.20q", got, want)
	}
}

func (a *fakeAppender) expectKept(t *testing.T, want ...keptMessage) {
	t.Helper()
	a.mu.Lock()
	defer a.mu.Unlock()
	if !slices.Equal(a.kept, want) {
		t.Errorf("kept messages: got %.80q, want %.80q", a.kept, want)
	}
}

// expectError waits until the source is idle, and checks that it is disconnected with an error that contains
// text.
func expectError(t *testing.T, s *Source, text string) {
	t.Helper()
	synctest.Wait()
	if st := s.Status(); !strings.Contains(st.LastError, text) || !st.ConnectedSince.IsZero() {
		t.Errorf("status: got %+v, want no connection and the error %q", st, text)
	}
}

// fakeRouter routes all messages to one partition, except those with a topic under bad/. It marks those under
// replayed/ as copies.
type fakeRouter struct{}

func (fakeRouter) Map(p *packet.Publish, r *batch.Record) (metadata.PartitionID, error) {
	if strings.HasPrefix(string(p.Topic), "bad/") {
		return metadata.PartitionID{}, errors.New("no route")
	}
	r.Key, r.Value, r.Timestamp = p.Topic, p.Payload, time.Now().UnixMilli()
	if strings.HasPrefix(string(p.Topic), "replayed/") {
		r.Headers = append(r.Headers, batch.RecordHeader{Key: record.HeaderReplayed})
	}
	return metadata.PartitionID{Stream: metadata.DefaultStream}, nil
}

func (fakeRouter) MapRejected(p *packet.Publish, reason string, r *batch.Record) metadata.PartitionID {
	r.Key, r.Value, r.Timestamp = p.Topic, p.Payload, time.Now().UnixMilli()
	r.Headers = append(r.Headers, batch.RecordHeader{Key: record.HeaderRejected, Value: []byte(reason)})
	return metadata.PartitionID{Stream: metadata.KeptMessagesStream}
}

var testConfig = Config{URL: "mqtt://broker", ClientID: "gateway-1", Topics: rules(1, "plant/#"), Window: 10}

// rules returns a rule without prefixes for each filter.
func rules(qos int, filters ...string) (all topicmap.Rules) {
	for _, f := range filters {
		all = append(all, topicmap.Rule{Filter: f, Direction: topicmap.In, QoS: qos})
	}
	return all
}

// start runs a source with a fakeBroker until the test ends or the returned function is called.
func start(t *testing.T, config Config, a Appender, prepare ...func(*Source)) (*Source, *fakeBroker, func()) {
	t.Helper()
	config.Protocol = client.V311
	s := New(config, openCredentials(config), fakeRouter{}, a, slog.New(slog.DiscardHandler))
	b := newFakeBroker(t)
	s.config.Dial = b.dial
	for _, f := range prepare {
		f(s)
	}
	return s, b, run(t, s)
}

// run runs s until the test ends or stop is called.
func run(t *testing.T, s *Source) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}
	})
	t.Cleanup(stop)
	return stop
}

// numbers returns the payloads of the messages in [from, to].
func numbers(from, to int) (s []string) {
	for i := from; i <= to; i++ {
		s = append(s, fmt.Sprint(i))
	}
	return s
}

// withoutDuplicates returns the first occurrence of each value in s.
func withoutDuplicates(s []string) (first []string) {
	seen := make(map[string]bool)
	for _, v := range s {
		if !seen[v] {
			seen[v] = true
			first = append(first, v)
		}
	}
	return first
}

// ids returns the packet IDs of the messages in [from, to].
func ids(from, to int) (s []uint16) {
	for i := from; i <= to; i++ {
		s = append(s, uint16(i))
	}
	return s
}

func large(n int) []byte { return bytes.Repeat([]byte("x"), n) }
