package mqttsink

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"cistern/bridge/drain/sinktest"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/status"
	"cistern/gossip/base/testsize"
)

// defaultWindow is the default value of window in [uplink.mqtt].
const defaultWindow = 4096

// skipUnless skips a case that is not among the quick ones, except in a thorough run.
func skipUnless(t *testing.T, quick bool) {
	if !quick && !testsize.IsThorough() {
		t.Skip("not applicable without CISTERN_THOROUGH, which make verify sets")
	}
}

// simLink describes a network link in virtual time.
type simLink struct {
	name           string
	rtt            time.Duration
	bytesPerSecond int
}

var (
	nearby    = simLink{"nearby", 30 * time.Millisecond, 100_000_000 / 8}
	lte       = simLink{"LTE", 100 * time.Millisecond, 5_000_000 / 8}
	satellite = simLink{"satellite", 600 * time.Millisecond, 256_000 / 8}
)

// segment is a TCP segment in transit. An empty segment closes the connection.
type segment struct {
	bytes   []byte
	arrival time.Time
}

// simConn is one end of a connection over a simLink. Its buffer is larger than any test needs, so Write never blocks.
type simConn struct {
	net.Conn // nil; the other methods are not used
	link     simLink
	in, out  chan segment
	written  *atomic.Int64
	closed   chan struct{}
	unread   []byte

	mu     sync.Mutex
	idleAt time.Time // when the link will have transmitted everything written so far
}

func (c *simConn) transmit(b []byte) {
	if now := time.Now(); c.idleAt.Before(now) {
		c.idleAt = now
	}
	c.idleAt = c.idleAt.Add(time.Duration(len(b)) * time.Second / time.Duration(c.link.bytesPerSecond))
	c.out <- segment{bytes.Clone(b), c.idleAt.Add(c.link.rtt / 2)}
}

func (c *simConn) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for part := range slices.Chunk(b, 1400) {
		c.transmit(part)
	}
	c.written.Add(int64(len(b)))
	return len(b), nil
}

func (c *simConn) Read(b []byte) (int, error) {
	if len(c.unread) == 0 {
		select {
		case s := <-c.in:
			time.Sleep(time.Until(s.arrival))
			c.unread = s.bytes
			if s.bytes == nil {
				return 0, io.EOF
			}
		case <-c.closed:
			return 0, net.ErrClosed
		}
	}
	n := copy(b, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

func (c *simConn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	select {
	case <-c.closed:
	default:
		close(c.closed)
		c.transmit(nil)
	}
	return nil
}

func (c *simConn) SetReadDeadline(time.Time) error  { return nil }
func (c *simConn) SetWriteDeadline(time.Time) error { return nil }

// simulation is a gateway with the default config, a link and a broker, running in virtual time.
type simulation struct {
	*broker
	*sinktest.Gateway
	t    *testing.T
	link simLink
	cfg  Config
	logs []*sinktest.Log
	sent atomic.Int64 // bytes from the gateway
	down atomic.Bool  // new connections fail
}

// newSimulation returns a simulation whose broker announces the given limits and accepts every message.
func newSimulation(t *testing.T, link simLink, limits map[packet.Property]uint32) *simulation {
	s := &simulation{broker: &broker{t: t}, t: t, link: link}
	s.connack = func(_ int, p *packet.Connect) reply { return connack(p.Version, packet.Success, limits) }
	s.reply = func(p *packet.Publish) reply { return puback(p, packet.Success) }
	s.cfg = Config{URL: "mqtt://broker", ClientID: "c", QoS: 1, Window: defaultWindow, Logger: sinktest.Logger(), Dial: s.dial}
	return s
}

func (s *simulation) dial(context.Context, string, string) (net.Conn, error) {
	if s.down.Load() {
		return nil, errors.New("no route to host")
	}
	up, down := make(chan segment, 2*defaultWindow), make(chan segment, 2*defaultWindow)
	go s.serve(&simConn{link: s.link, in: up, out: down, written: new(atomic.Int64), closed: make(chan struct{})})
	return &simConn{link: s.link, in: down, out: up, written: &s.sent, closed: make(chan struct{})}, nil
}

// addLog adds a partition whose 117-byte readings rotate through the given number of topics.
func (s *simulation) addLog(topics int64) *sinktest.Log {
	l := sinktest.NewLog("s", int32(len(s.logs)))
	l.Bytes = 117
	l.Key = func(o int64) []byte { return fmt.Appendf(nil, "plant/hall-%d/sensor-%02d", l.ID.Partition, o%topics) }
	s.logs = append(s.logs, l)
	return l
}

// start starts the gateway, with the state of its predecessor if there is one.
func (s *simulation) start() {
	sink, err := New(s.cfg)
	if err != nil {
		s.t.Fatal(err)
	}
	var setup sinktest.Setup
	if s.Gateway != nil {
		setup.State = s.State
	}
	s.Gateway = sinktest.Start(s.t, sink, setup, s.logs...)
	s.t.Cleanup(func() {
		s.Stop()
		time.Sleep(time.Minute) // until the link is empty and the broker's goroutines have exited
	})
}

func (s *simulation) uplink() status.Uplink { return s.Drainer.Status().Uplink }

// rateOver waits for d and returns the rate, in messages per second, at which the broker accepted messages
// meanwhile.
func (s *simulation) rateOver(d time.Duration) float64 {
	before := s.acceptedCount()
	time.Sleep(d)
	return float64(s.acceptedCount()-before) / d.Seconds()
}

func (s *simulation) acceptedCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.accepted)
}

// drainWithin waits until all logs are drained, and returns how long that took.
func (s *simulation) drainWithin(limit time.Duration) time.Duration {
	s.t.Helper()
	began := time.Now()
	for _, l := range s.logs {
		for s.Cursor(l) != l.HighWatermark() {
			if time.Since(began) > limit {
				s.t.Fatalf("%s: drained %d of %d records in %s; uplink: %+v", l.ID, s.Cursor(l), l.HighWatermark(), limit, s.uplink())
			}
			time.Sleep(100 * time.Millisecond)
		}
	}
	return time.Since(began)
}

// audit checks the guarantees that hold after any failure: each record has arrived on its topic, the last
// copies are in order, and the status accounts for all duplicated and reordered records. It returns those two
// counts.
func (s *simulation) audit() (repeated, reordered int64) {
	s.t.Helper()
	arrived := map[string][]string{} // by topic
	s.mu.Lock()
	for _, m := range s.accepted {
		arrived[m.topic] = append(arrived[m.topic], m.value)
	}
	s.mu.Unlock()
	index := map[string]map[string]int{} // by topic and value: the position in the topic
	for _, l := range s.logs {
		for o := range l.HighWatermark() {
			topic := string(l.Key(o))
			if index[topic] == nil {
				index[topic] = map[string]int{}
			}
			index[topic][string(l.Value(o))] = len(index[topic])
		}
	}
	for topic, positions := range index {
		lastCopy := make([]int, len(positions)) // 1-based
		missing := 0                            // the first position that has not arrived
		for n, value := range arrived[topic] {
			i, known := positions[value]
			switch {
			case !known:
				s.t.Fatalf("%q arrived under topic %s", value, topic)
			case lastCopy[i] > 0:
				repeated++
			case i > missing:
				reordered++
			}
			lastCopy[i] = n + 1
			for missing < len(lastCopy) && lastCopy[missing] > 0 {
				missing++
			}
		}
		if missing < len(positions) {
			s.t.Errorf("%s: record %d of the topic is lost", topic, missing)
		} else if !slices.IsSorted(lastCopy) {
			s.t.Errorf("%s: the last copies of the records are out of order", topic)
		}
	}
	u := s.uplink()
	if u.Resent < repeated {
		s.t.Errorf("%d records were repeated, the status has %d", repeated, u.Resent)
	}
	if u.Reordered < reordered {
		s.t.Errorf("%d records were reordered, the status has %d", reordered, u.Reordered)
	}
	if q := s.DLQ.Names(); len(q) > 0 {
		s.t.Errorf("dead-lettered: %v, want none", q)
	}
	return repeated, reordered
}

// auditClean checks that each record has arrived exactly once and in order.
func (s *simulation) auditClean() {
	s.t.Helper()
	if repeated, reordered := s.audit(); repeated+reordered > 0 {
		s.t.Errorf("%d records were repeated and %d reordered, want none", repeated, reordered)
	}
}
