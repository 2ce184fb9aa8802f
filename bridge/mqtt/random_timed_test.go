//go:build timed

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

// TestTimedRandomClients runs twelve goroutines that share four client ids. They send random packets, also invalid ones.
// Commits are late or fail. Each acknowledged QoS 1 and 2 message must be stored, and each QoS 2 message only once. A
// subscriber with many broken connections must get all of them. The server must stop in time, and release all memory.
//
// The environment variable CISTERN_SEEDS sets the number of seeds. CISTERN_SEED runs a single seed: the name of a failed
// subtest.
func TestTimedRandomClients(t *testing.T) {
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
	g := start(t, inMemory, withRetained, keepRejected, func(c *setup) {
		c.Access, c.Limits = rules{}, Limits{}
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
	useClients(2, 10) // so that the server stops while messages wait for their commit

	began := time.Now()
	g.stop()
	if took := time.Since(began); took > 2*g.limits.StopTime {
		t.Errorf("the server took %s to stop, want at most %s", took, 2*g.limits.StopTime)
	}
	stopCommits()
	if left := g.memory.used.Load() + g.memory.lasting.used.Load(); left != 0 {
		t.Errorf("%d bytes are still reserved, want 0", left)
	}
	stored, rejected := map[string]int{}, map[string]int{}
	for _, r := range g.store.records(metadata.DefaultStream) {
		stored[string(r.Value)]++
	}
	for _, r := range g.store.records(metadata.RejectedStream) {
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
				t.Errorf("the message %s was acknowledged, and is not stored", m.payload)
			}
			if m.qos == 2 && stored[m.payload] > 1 {
				t.Errorf("the message %s is stored %d times", m.payload, stored[m.payload])
			}
		}
	}
	if acked == 0 {
		t.Error("no message was acknowledged")
	}
}

// commitRandomly commits records late and in their order, until stop is called. Some commits fail. Their records may still
// be in the log.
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

// randomDevice is a device with one client id. It may have several connections, since it connects again before the server
// has closed the earlier ones.
type randomDevice struct {
	g          *gateway
	user, id   string
	connecting chan struct{} // has an element until the CONNECT is answered
	readers    sync.WaitGroup

	mu           sync.Mutex
	current      *randomConn               // the newest connection; only this one begins QoS 1 and 2 messages
	open         map[uint16]*randomMessage // unfinished messages, by packet id; the device has to repeat them
	all          []*randomMessage
	lastID       uint16 // of a QoS 1 message
	shortSession bool   // the session ends soon after the connection, so the device repeats no messages
}

type randomMessage struct {
	id             uint16
	qos            byte
	topic, payload string
	acked          bool        // a PUBACK or PUBREC without an error has arrived
	received       bool        // a PUBREC has arrived
	released       *randomConn // the connection that has sent the PUBREL
}

// randomConn is a connection of a device. The device's mutex guards the fields below gone.
type randomConn struct {
	d       *randomDevice
	nc      net.Conn
	v       packet.Version
	rng     *rand.Rand  // for the reading goroutine
	out     chan []byte // packets for the writing goroutine
	connack chan packet.Connack
	gone    chan struct{} // closed when the connection has ended

	sent    map[uint16]*randomMessage // by packet id
	aliases [4]string
	late    [][]byte // acknowledgements to send later
	silent  bool     // the device sends no more packets
}

// run connects and does random steps. Several goroutines call it at the same time.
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
		connack: make(chan packet.Connack, 1), gone: make(chan struct{}), sent: map[uint16]*randomMessage{}}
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
	case <-c.gone:
		return nil
	}
}

// resume repeats unfinished messages, if the server still has the session.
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
		case <-c.gone:
			return
		}
	}
}

func (c *randomConn) read() {
	defer close(c.gone)
	defer c.nc.Close()
	in := packet.NewReader(c.nc, packet.MaxRemainingLength, nil)
	for {
		h, body, err := in.Next()
		if err != nil {
			return
		}
		c.take(h, body)
		if c.rng.IntN(20) == 0 {
			time.Sleep(time.Duration(c.rng.IntN(500)) * time.Millisecond)
		}
	}
}

// take handles a packet from the server.
func (c *randomConn) take(h packet.Header, body []byte) {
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

// acked handles the server's answer to a message.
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

// topic returns a random topic. The access rules forbid some.
func (d *randomDevice) topic(rng *rand.Rand) string {
	user := d.user
	if rng.IntN(10) == 0 {
		user = "eve"
	}
	return fmt.Sprint(user, "/", rng.IntN(4))
}

// step does a random step. It returns false after the last step of the connection.
func (c *randomConn) step(rng *rand.Rand) bool {
	select {
	case <-c.gone:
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
		c.repeat(rng)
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
	case 2: // the lowest free packet id, so that packet ids are reused soon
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

// repeat repeats some unfinished messages.
func (c *randomConn) repeat(rng *rand.Rand) {
	for _, m := range c.d.all {
		switch {
		case c.d.current != c || c.d.open[m.id] != m || rng.IntN(2) == 0:
		case m.received:
			c.release(m)
		case m.qos == 1 || c.v != packet.V5: // after a refusal, an MQTT 5 client may use the packet id again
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

// leave ends the connection with a DISCONNECT, half a packet or a broken packet, or leaves it open and silent.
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

// randomSubscriber is a client that follows the standard. Its connections often break.
type randomSubscriber struct {
	g        *gateway
	got      map[string]int  // number of deliveries by payload
	received map[uint16]bool // packet ids of QoS 2 messages without PUBREL
}

// run receives messages until stop is called, and then the remaining ones.
func (s *randomSubscriber) run(rng *rand.Rand) (stop func()) {
	ended, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for {
			select {
			case <-ended:
				for !s.receive(func() bool { return true }) { // it may be closed when there is no memory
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

// receive connects and receives messages, until continues returns false or no message has arrived for a minute. In the
// second case it returns true.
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

// check reports stored messages that the subscriber did not get, and QoS 2 messages that it got twice.
func (s *randomSubscriber) check(devices []*randomDevice) {
	stored := map[string]int{}
	for _, r := range s.g.store.records(metadata.DefaultStream) {
		stored[string(r.Value)]++
	}
	for _, d := range devices {
		d.mu.Lock()
		for _, m := range d.all {
			if n, got := stored[m.payload], s.got[m.payload]; m.qos > 0 && strings.HasPrefix(m.topic, "all/") && (got < n || got > n && m.qos == 2) {
				s.g.t.Errorf("the subscriber got the message %.20s of QoS %d %d times, and it is stored %d times", m.payload, m.qos, got, n)
			}
		}
		d.mu.Unlock()
	}
}
