//go:build verify

package mqtt

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// TestRandomClients runs twelve goroutines that share four client IDs and send random packets, including
// invalid ones, while commits are delayed or fail. Every acknowledged QoS 1 and 2 message must be stored, and
// every QoS 2 message only once. A subscriber whose connection keeps breaking must receive all of them. The
// server must shut down in time and release all memory.
//
// The environment variable CISTERN_SEEDS sets the number of seeds. CISTERN_SEED runs a single seed, which is
// the name of a failed subtest.
func TestRandomClients(t *testing.T) {
	first, seeds := uint64(0), uint64(100)
	if n, err := strconv.ParseUint(os.Getenv("CISTERN_SEEDS"), 10, 64); err == nil {
		seeds = n
	}
	if seed, err := strconv.ParseUint(os.Getenv("CISTERN_SEED"), 10, 64); err == nil {
		first, seeds = seed, 1
	}
	for seed := first; seed < first+seeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runRandomClients(t, seed) })
		})
	}
}

func runRandomClients(t *testing.T, seed uint64) {
	newRNG := func(stream uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, stream)) }
	g := start(t, inMemory, withRetained, func(c *setup) {
		c.Access, c.Limits = userACL{}, Limits{}
		if seed%2 == 1 {
			c.Limits = Limits{Connections: 3, ReceiveMaximum: 4, QueueMessages: 3, MemoryBytes: 64 << 10}
		}
	})
	stopCommits := g.store.commitRandomly(newRNG(0), time.Duration(1+seed%4*6)*100*time.Millisecond)
	var devices []*randomDevice
	for i, user := range []string{"adam", "all", "eve", "all"} {
		devices = append(devices, &randomDevice{g: g, user: user, id: fmt.Sprint("device-", i), connecting: make(chan struct{}, 1), open: map[uint16]*randomMessage{}})
	}
	useClients := func(round uint64, steps int) {
		var clients sync.WaitGroup
		for i := range uint64(12) {
			clients.Go(func() { devices[i%4].run(newRNG(100*round+i), steps) })
		}
		clients.Wait()
	}
	sub := &randomSubscriber{g: g, got: map[string]int{}, received: map[uint16]bool{}}
	sub.subscribe()
	stopSubscriber := sub.run(newRNG(1))
	useClients(1, 100)
	stopSubscriber()
	sub.check(devices)
	useClients(2, 10) // so that the server shuts down with uncommitted messages

	began := time.Now()
	g.stop()
	if took := time.Since(began); took > 2*g.limits.StopTimeout {
		t.Errorf("the server took %s to stop, want at most %s", took, 2*g.limits.StopTimeout)
	}
	stopCommits()
	stored, rejected := map[string]int{}, map[string]int{}
	for _, r := range g.store.records(metadata.DefaultStream) {
		stored[string(r.Value)]++
	}
	for _, r := range g.store.records(metadata.KeptMessagesStream) {
		rejected[string(r.Value)]++
	}
	acked := 0
	for _, d := range devices {
		d.readers.Wait()
		for _, m := range d.all {
			if m.acked {
				acked++
			}
			if m.acked && stored[m.payload]+rejected[m.payload] == 0 {
				t.Errorf("message %s was acknowledged but not stored", m.payload)
			}
			if n := stored[m.payload] + rejected[m.payload]; m.qos == 2 && n > 1 {
				t.Errorf("message %s was stored %d times", m.payload, n)
			}
		}
	}
	if acked == 0 {
		t.Error("no message was acknowledged")
	}

	// The server does not wait for QoS 0 messages when it stops. Their copies are released with their results.
	g.store.commit(-1)
	synctest.Wait()
	if left := g.memory.used.Load() + g.memory.longLived.used.Load(); left != 0 {
		t.Errorf("%d bytes are still reserved, want 0", left)
	}
}

// commitRandomly commits records in order, after random delays, until stop is called. Some commits fail, and
// their records may still end up in the log.
func (s *store) commitRandomly(rng *rand.Rand, maxPause time.Duration) (stop func()) {
	rejections := rand.New(rand.NewPCG(rng.Uint64(), 0))
	s.checkRecord = func(metadata.PartitionID, *batch.Record) error {
		if rejections.IntN(100) == 0 {
			return ingest.ErrFull
		}
		return nil
	}
	ended, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for {
			select {
			case <-ended:
				return
			case <-time.After(time.Duration(rng.Int64N(int64(maxPause)))):
			}
			s.mu.Lock()
			s.commitError, s.storesFailed = nil, rng.IntN(2) == 0
			if rng.IntN(20) == 0 {
				s.commitError = errors.New("the journal is broken")
			}
			s.mu.Unlock()
			s.commit(rng.IntN(50))
		}
	}()
	return func() {
		close(ended)
		<-done
	}
}

// randomDevice is a device with one client ID. It may have several connections, because it reconnects before
// the server has closed the earlier ones.
type randomDevice struct {
	g          *gateway
	user, id   string
	connecting chan struct{} // holds an element until the CONNACK arrives
	readers    sync.WaitGroup

	mu           sync.Mutex
	current      *randomConn               // the newest connection; only this one starts QoS 1 and 2 messages
	open         map[uint16]*randomMessage // unfinished messages that the device must resend, by packet ID
	all          []*randomMessage
	lastID       uint16 // packet ID of the last QoS 1 message
	shortSession bool   // the session expires soon after the connection ends, so the device resends nothing
}

type randomMessage struct {
	id             uint16
	qos            byte
	topic, payload string
	acked          bool        // a successful PUBACK or PUBREC has arrived
	received       bool        // a PUBREC has arrived
	released       *randomConn // the connection that sent the PUBREL
}

// randomConn is one of a device's connections. The fields after done are guarded by the device's mutex.
type randomConn struct {
	d       *randomDevice
	nc      net.Conn
	v       packet.Version
	rng     *rand.Rand  // for the reading goroutine
	out     chan []byte // packets for the writing goroutine
	connack chan packet.Connack
	done    chan struct{} // closed when the connection has ended

	sent    map[uint16]*randomMessage // by packet ID
	aliases [4]string
	late    [][]byte // acknowledgments to send later
	silent  bool     // the device sends no more packets
}

// run connects and performs random steps. Several goroutines call it concurrently.
func (d *randomDevice) run(rng *rand.Rand, steps int) {
	var c *randomConn
	for range steps {
		time.Sleep(time.Duration(rng.IntN(2)*rng.IntN(100)) * time.Millisecond)
		switch {
		case c != nil:
			if !c.step(rng) {
				c = nil
			}
		case rng.IntN(5) == 0:
			c = d.connect(rng)
		}
	}
}

// connect returns a new connection, or nil if it has already ended.
func (d *randomDevice) connect(rng *rand.Rand) *randomConn {
	d.connecting <- struct{}{}
	defer func() { <-d.connecting }()
	leavesAtOnce := rng.IntN(10) == 0
	p := packet.Connect{Version: versions[rng.IntN(2)], CleanStart: !leavesAtOnce && rng.IntN(4) == 0, KeepAlive: uint16(1 + rng.IntN(5)), ClientID: []byte(d.id), HasUserName: true, UserName: []byte(d.user)}
	p.HasWill = rng.IntN(3) == 0
	if p.HasWill {
		p.Will = packet.Will{QoS: byte(rng.IntN(3)), Retain: rng.IntN(2) == 0, Topic: []byte(d.topic(rng)), Payload: []byte("will")}
	}
	if p.Version == packet.V5 {
		p.Properties.SetNumber(packet.SessionExpiryInterval, []uint32{0, 1, 3600, 3600}[rng.IntN(4)])
		p.Properties.SetNumber(packet.ReceiveMaximum, uint32(1+rng.IntN(10)))
		p.Properties.SetNumber(packet.TopicAliasMaximum, uint32(rng.IntN(3)))
		if p.HasWill {
			p.Will.Properties.SetNumber(packet.WillDelayInterval, uint32(rng.IntN(3)))
		}
	}
	c := &randomConn{d: d, nc: d.g.open(), v: p.Version, rng: rand.New(rand.NewPCG(rng.Uint64(), 0)), out: make(chan []byte, 1000),
		connack: make(chan packet.Connack, 1), done: make(chan struct{}), sent: map[uint16]*randomMessage{}}
	d.readers.Go(c.read)
	go c.write()
	d.mu.Lock()
	d.current = c
	if p.CleanStart || d.shortSession {
		clear(d.open)
	}
	d.shortSession = expiryOf(&p) < 3600
	c.send(p.AppendTo(nil))
	d.mu.Unlock()
	if leavesAtOnce {
		time.Sleep(time.Duration(rng.IntN(2)) * time.Millisecond)
		c.nc.Close()
		return nil
	}
	select {
	case ack := <-c.connack:
		if ack.Reason.Failed() {
			return nil
		}
		c.resume(ack.SessionPresent)
		return c
	case <-c.done:
		return nil
	}
}

// resume resends unfinished messages if the server still has the session.
func (c *randomConn) resume(present bool) {
	c.d.mu.Lock()
	defer c.d.mu.Unlock()
	if !present {
		clear(c.d.open)
	}
	for _, m := range c.d.all {
		switch {
		case c.d.open[m.id] != m:
		case m.received:
			c.sent[m.id] = m
			c.release(m)
		default:
			c.publish(m, packet.Publish{Dup: true})
		}
	}
}

func (c *randomConn) write() {
	for {
		select {
		case b := <-c.out:
			c.nc.Write(b)
		case <-c.done:
			return
		}
	}
}

func (c *randomConn) read() {
	defer close(c.done)
	defer c.nc.Close()
	in := packet.NewReader(c.nc, packet.MaxRemainingLength, nil)
	for {
		h, body, err := in.Next()
		if err != nil {
			return
		}
		c.handle(h, body)
		if c.rng.IntN(20) == 0 {
			time.Sleep(time.Duration(c.rng.IntN(500)) * time.Millisecond)
		}
	}
}

// handle handles a packet from the server.
func (c *randomConn) handle(h packet.Header, body []byte) {
	c.d.mu.Lock()
	defer c.d.mu.Unlock()
	switch h.Type {
	case packet.TypeConnack:
		var ack packet.Connack
		if ack.Decode(c.v, body) == nil {
			c.connack <- ack
		}
	case packet.TypePublish:
		var p packet.Publish
		if err := p.Decode(c.v, h.Flags, body); err != nil {
			c.d.g.t.Errorf("invalid PUBLISH from the server: %v", err)
		}
		switch p.QoS {
		case 1:
			c.respond(packet.TypePuback, p.PacketID)
		case 2:
			c.respond(packet.TypePubrec, p.PacketID)
		}
	case packet.TypePuback, packet.TypePubrec, packet.TypePubrel, packet.TypePubcomp:
		var ack packet.Ack
		if err := ack.Decode(c.v, body); err != nil {
			c.d.g.t.Errorf("invalid %s from the server: %v", h.Type, err)
		}
		if h.Type == packet.TypePubrel {
			c.respond(packet.TypePubcomp, ack.PacketID)
		} else if m := c.sent[ack.PacketID]; m != nil {
			c.acked(m, h.Type, ack.Reason)
		}
	}
}

// respond acknowledges a delivery now, later or never.
func (c *randomConn) respond(t packet.Type, id uint16) {
	b := packet.AppendAck(nil, c.v, t, id, packet.Success)
	switch c.rng.IntN(6) {
	case 0:
	case 1, 2:
		c.late = append(c.late, b)
	default:
		c.send(b)
	}
}

// acked handles the server's response to a message.
func (c *randomConn) acked(m *randomMessage, t packet.Type, r packet.Reason) {
	m.acked = m.acked || !r.Failed()
	switch {
	case c.d.current != c: // the device has a newer connection
	case t == packet.TypePubrec && !r.Failed():
		m.received = true
		if c.rng.IntN(3) > 0 {
			c.release(m)
		}
	case t != packet.TypePubcomp || m.released == c:
		delete(c.d.open, m.id)
		delete(c.sent, m.id)
	}
}

// release sends the PUBREL of a message, once.
func (c *randomConn) release(m *randomMessage) {
	if m.released != c {
		m.released = c
		c.send(packet.AppendAck(nil, c.v, packet.TypePubrel, m.id, packet.Success))
	}
}

func (c *randomConn) send(b []byte) {
	if c.silent {
		return
	}
	select {
	case c.out <- b:
	default:
		c.nc.Close()
	}
}

// topic returns a random topic. The ACL forbids some of them.
func (d *randomDevice) topic(rng *rand.Rand) string {
	user := d.user
	if rng.IntN(10) == 0 {
		user = "eve"
	}
	return fmt.Sprint(user, "/", rng.IntN(4))
}

// step performs a random step. It returns false after the connection's last step.
func (c *randomConn) step(rng *rand.Rand) bool {
	select {
	case <-c.done:
		return false
	default:
	}
	d := c.d
	d.mu.Lock()
	defer d.mu.Unlock()
	switch n := rng.IntN(40); {
	case n < 20:
		c.publishNew(rng)
	case n < 24:
		c.subscribe(rng)
	case n < 26:
		p := packet.Unsubscribe{PacketID: 1}
		p.Add(d.filter(rng))
		c.send(p.AppendTo(nil, c.v))
	case n < 30:
		if len(c.late) > 0 {
			i := rng.IntN(len(c.late))
			c.send(c.late[i])
			c.late = slices.Delete(c.late, i, i+1)
		}
	case n < 33:
		c.resend(rng)
	case n < 35:
		c.send(packet.AppendPingreq(nil))
	case n < 36:
		c.leave(rng)
		return false
	}
	return true
}

// publishNew publishes a new message.
func (c *randomConn) publishNew(rng *rand.Rand) {
	d := c.d
	m := &randomMessage{qos: byte(rng.IntN(3)), topic: d.topic(rng), payload: fmt.Sprint(d.id, " ", len(d.all))}
	if rng.IntN(10) == 0 {
		m.payload += strings.Repeat("x", rng.IntN(20_000))
	}
	if d.current != c {
		m.qos = 0
	}
	switch m.qos {
	case 1:
		d.lastID++
		m.id = 1000 + d.lastID
	case 2: // the lowest free packet ID, so that IDs are reused quickly
		for m.id = 1; d.open[m.id] != nil; m.id++ {
		}
	}
	d.all = append(d.all, m)
	if m.qos > 0 {
		d.open[m.id] = m
	}
	p := packet.Publish{Retain: rng.IntN(4) == 0}
	if c.v == packet.V5 && rng.IntN(2) == 0 {
		p.Properties.SetNumber(packet.TopicAlias, uint32(1+rng.IntN(len(c.aliases))))
	}
	c.publish(m, p)
}

func (c *randomConn) publish(m *randomMessage, p packet.Publish) {
	p.QoS, p.PacketID, p.Topic, p.Payload = m.qos, m.id, []byte(m.topic), []byte(m.payload)
	if p.Properties.Has(packet.TopicAlias) {
		alias := &c.aliases[p.Properties.Number(packet.TopicAlias, 0)-1]
		if *alias == m.topic {
			p.Topic = nil
		}
		*alias = m.topic
	}
	if m.qos > 0 {
		c.sent[m.id] = m
	}
	c.send(p.AppendTo(nil, c.v))
}

// resend resends some of the unfinished messages.
func (c *randomConn) resend(rng *rand.Rand) {
	for _, m := range c.d.all {
		switch {
		case c.d.current != c || c.d.open[m.id] != m || rng.IntN(2) == 0:
		case m.received:
			c.release(m)
		case m.qos == 1 || c.v != packet.V5: // after a rejection, an MQTT 5 client may reuse the packet ID
			c.publish(m, packet.Publish{Dup: true})
		}
	}
}

func (d *randomDevice) filter(rng *rand.Rand) string {
	return []string{"#", "all/#", d.user + "/+", d.user + "/1", "$share/g/" + d.user + "/+", "$share/g/#"}[rng.IntN(6)]
}

func (c *randomConn) subscribe(rng *rand.Rand) {
	p, filter, o := packet.Subscribe{PacketID: 1}, c.d.filter(rng), packet.Options(rng.IntN(3))
	if c.v == packet.V5 {
		o |= packet.Options(rng.IntN(3)<<4 | rng.IntN(2)<<3)
		if filter[0] != '$' {
			o |= packet.Options(rng.IntN(2) << 2)
		}
	}
	p.Add(filter, o)
	c.send(p.AppendTo(nil, c.v))
}

// leave ends the connection with a DISCONNECT, half a packet or an invalid packet, or leaves it open and
// unresponsive.
func (c *randomConn) leave(rng *rand.Rand) {
	half := (&packet.Publish{Topic: []byte("all/half"), Payload: make([]byte, 100)}).AppendTo(nil, c.v)[:1+rng.IntN(100)]
	disconnect := packet.Disconnect{}
	if c.v == packet.V5 && rng.IntN(2) == 0 {
		disconnect.Reason = 4 // publishes the will
	}
	if c.v == packet.V5 && rng.IntN(4) == 0 {
		disconnect.Properties.SetNumber(packet.SessionExpiryInterval, uint32(rng.IntN(3)))
		c.d.shortSession = true
	}
	broken := []string{"\x30\xff\xff\xff\x7f", "\x82\x05\x00\x01\x00\x00\x03", "\x00\x00", "\x36\x00", "\xd0\x00", "\xc0\x01x"}
	switch rng.IntN(5) {
	case 0:
		c.send(half)
	case 1:
		c.send([]byte(broken[rng.IntN(len(broken))]))
	case 2, 3:
		c.send(disconnect.AppendTo(nil, c.v))
	}
	c.silent = true
	if rng.IntN(2) == 0 {
		c.nc.Close()
	}
}

// randomSubscriber is a client that follows the specification, but whose connections often break.
type randomSubscriber struct {
	g        *gateway
	got      map[string]int  // number of deliveries by payload
	received map[uint16]bool // packet IDs of QoS 2 messages that are waiting for a PUBREL
}

// run receives messages until stop is called, and then drains the remaining ones.
func (s *randomSubscriber) run(rng *rand.Rand) (stop func()) {
	ended, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for {
			select {
			case <-ended:
				for !s.receive(func() bool { return true }) { // it may be evicted when memory runs out
					time.Sleep(time.Second)
				}
				return
			case <-time.After(time.Duration(rng.IntN(100)) * time.Millisecond):
			}
			s.receive(func() bool { return rng.IntN(10) > 0 })
		}
	}()
	return func() {
		close(ended)
		<-done
	}
}

func (s *randomSubscriber) subscribe() {
	c, _ := s.g.resume(packet.V311, "subscriber", asUser("all"))
	c.subscribe("all/#", 2)
	c.nc.Close()
}

// receive connects and receives messages until continues returns false or no message has arrived for a
// minute. It returns true in the latter case.
func (s *randomSubscriber) receive(continues func() bool) (silent bool) {
	nc := s.g.open()
	defer nc.Close()
	connect := packet.Connect{Version: packet.V311, ClientID: []byte("subscriber"), HasUserName: true, UserName: []byte("all")}
	nc.Write(connect.AppendTo(nil))
	in := packet.NewReader(nc, packet.MaxRemainingLength, nil)
	for continues() {
		nc.SetReadDeadline(time.Now().Add(time.Minute))
		h, body, err := in.Next()
		if err != nil {
			return errors.Is(err, os.ErrDeadlineExceeded)
		}
		var p packet.Publish
		var ack packet.Ack
		response := func(t packet.Type, id uint16) {
			if continues() {
				nc.Write(packet.AppendAck(nil, packet.V311, t, id, packet.Success))
			}
		}
		switch h.Type {
		case packet.TypePublish:
			if err := p.Decode(packet.V311, h.Flags, body); err != nil {
				s.g.t.Error(err)
			}
			if p.QoS < 2 || !s.received[p.PacketID] {
				s.got[string(p.Payload)]++
			}
			if p.QoS == 1 {
				response(packet.TypePuback, p.PacketID)
			}
			if p.QoS == 2 {
				s.received[p.PacketID] = true
				response(packet.TypePubrec, p.PacketID)
			}
		case packet.TypePubrel:
			if ack.Decode(packet.V311, body) == nil {
				delete(s.received, ack.PacketID)
				response(packet.TypePubcomp, ack.PacketID)
			}
		}
	}
	return false
}

// check reports stored messages that the subscriber did not receive, and QoS 2 messages that it received
// twice.
func (s *randomSubscriber) check(devices []*randomDevice) {
	stored := map[string]int{}
	for _, r := range s.g.store.records(metadata.DefaultStream) {
		stored[string(r.Value)]++
	}
	for _, d := range devices {
		d.mu.Lock()
		for _, m := range d.all {
			if n, got := stored[m.payload], s.got[m.payload]; m.qos > 0 && strings.HasPrefix(m.topic, "all/") && (got < n || (got > n && m.qos == 2)) {
				s.g.t.Errorf("the subscriber received message %.20s with QoS %d %d times, and it is stored %d times", m.payload, m.qos, got, n)
			}
		}
		d.mu.Unlock()
	}
}
