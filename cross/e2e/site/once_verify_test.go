//go:build e2e && verify

package site

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/await"
)

// strictDevice follows the QoS 2 protocol in both directions, which paho does not. It publishes and
// subscribes to its own topic. If its connection goes silent or closes, it moves to the next gateway.
type strictDevice struct {
	name      string
	silence   time.Duration
	paused    atomic.Bool  // it publishes no new messages
	slow      atomic.Bool  // it handles a packet per slowInterval
	completed atomic.Int64 // messages with a PUBCOMP

	mu         sync.Mutex
	subscribed bool
	sent       int
	unfinished []strictMessage // in the order of their PUBLISHes
	pending    map[uint16]bool // packet ids of deliveries without a PUBREL
	received   map[string]int  // by payload
	repeated   int             // PUBLISHes for pending ids
}

type strictMessage struct {
	number   int
	received bool
}

const strictWindow = 8 // unfinished messages of a device

func (m strictMessage) id() uint16 { return uint16(m.number%60_000 + 1) }

func (d *strictDevice) packetFor(m strictMessage, repeated bool) []byte {
	if m.received {
		return packet.AppendAck(nil, packet.V311, packet.TypePubrel, m.id(), packet.Success)
	}
	p := packet.Publish{Topic: []byte("once/" + d.name), QoS: 2, PacketID: m.id(), Payload: fmt.Append(nil, d.name, " ", m.number), Dup: repeated}
	return p.AppendTo(nil, packet.V311)
}

// serve runs one connection.
func (d *strictDevice) serve(ctx context.Context, s *Site, g *Gateway) {
	dialing, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := s.DeviceHost.dial(dialing, g.Address)
	if err != nil {
		time.Sleep(20 * time.Millisecond)
		return
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	out := (&packet.Connect{Version: packet.V311, ClientID: []byte(d.name), KeepAlive: 60}).AppendTo(nil)
	for in := packet.NewReader(conn, packet.MaxRemainingLength, nil); ; {
		conn.SetDeadline(time.Now().Add(d.silence))
		conn.Write(out) // an error surfaces when the response is read
		h, body, err := in.Next()
		if err != nil {
			return
		}
		if d.slow.Load() {
			time.Sleep(slowInterval)
		}
		out = d.handle(h, body)
	}
}

// handle returns the responses to a packet, plus any new messages.
func (d *strictDevice) handle(h packet.Header, body []byte) (out []byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var ack packet.Ack
	_ = ack.Decode(packet.V311, body) // fails for packets that are not acks
	i := slices.IndexFunc(d.unfinished, func(m strictMessage) bool { return m.id() == ack.PacketID })
	switch {
	case h.Type == packet.TypeConnack && !d.subscribed:
		p := packet.Subscribe{PacketID: 65_000}
		p.Add("once/"+d.name, 2)
		return p.AppendTo(nil, packet.V311)
	case h.Type == packet.TypeConnack:
		for _, m := range d.unfinished {
			out = append(out, d.packetFor(m, true)...)
		}
	case h.Type == packet.TypeSuback:
		d.subscribed = body[2] == 2
	case h.Type == packet.TypePubrec && i >= 0:
		d.unfinished[i].received = true
		out = d.packetFor(d.unfinished[i], false)
	case h.Type == packet.TypePubcomp && i >= 0:
		d.unfinished = slices.Delete(d.unfinished, i, i+1)
		d.completed.Add(1)
	case h.Type == packet.TypePubrel:
		delete(d.pending, ack.PacketID)
		out = packet.AppendAck(nil, packet.V311, packet.TypePubcomp, ack.PacketID, packet.Success)
	case h.Type == packet.TypePublish:
		out = d.receive(h, body)
	}
	for d.subscribed && !d.paused.Load() && len(d.unfinished) < strictWindow {
		m := strictMessage{number: d.sent}
		d.sent++
		d.unfinished = append(d.unfinished, m)
		out = append(out, d.packetFor(m, false)...)
	}
	return out
}

func (d *strictDevice) receive(h packet.Header, body []byte) (pubrec []byte) {
	var p packet.Publish
	if err := p.Decode(packet.V311, h.Flags, body); err != nil {
		panic(err)
	}
	if d.pending[p.PacketID] {
		d.repeated++
	} else {
		d.received[string(p.Payload)]++
	}
	d.pending[p.PacketID] = true
	return packet.AppendAck(nil, packet.V311, packet.TypePubrec, p.PacketID, packet.Success)
}

// isDone reports whether the device has finished all its messages, and has received them.
func (d *strictDevice) isDone() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.unfinished) == 0 && len(d.received) == d.sent
}

// checkOnce makes each gateway fail in turn for the duration of outage, while devices send and receive QoS 2
// messages. Each message must be stored and received exactly once. It returns the number of repeated PUBLISHes
// that the devices detected.
func checkOnce(t *testing.T, s *Site, fault failure, outage time.Duration) (repeated int) {
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	var devices []*strictDevice
	for n := range 6 {
		d := &strictDevice{name: fmt.Sprint("device-", n), silence: 4 * time.Second, pending: map[uint16]bool{}, received: map[string]int{}}
		devices = append(devices, d)
		running.Go(func() {
			for at := n; ctx.Err() == nil; at++ {
				d.serve(ctx, s, s.Gateways[at%len(s.Gateways)])
			}
		})
	}
	awaitProgress := func() {
		for _, d := range devices {
			want := d.completed.Load() + 50
			await.True(t, func() bool { return d.completed.Load() >= want }, "messages of %s", d.name)
		}
	}
	setSlow := func(slow bool) {
		for _, d := range devices {
			d.slow.Store(slow)
		}
	}
	for n := range normalOrLong(3, 15) {
		awaitProgress()
		g := s.Gateways[n%len(s.Gateways)]
		fault.begin(t, s, g)
		setSlow(true) // at full speed, the outage would take both cores
		time.Sleep(outage)
		setSlow(false)
		fault.end(t, s, g)
		must(t, s.AwaitInSync(ctx))
	}
	awaitProgress()
	for _, d := range devices {
		d.paused.Store(true)
	}
	sent, received := 0, map[string]int{}
	for _, d := range devices {
		await.Until(d.isDone) // missing messages are reported below
		d.mu.Lock()
		sent, repeated = sent+d.sent, repeated+d.repeated
		maps.Copy(received, d.received)
		d.mu.Unlock()
	}
	stored := storedPayloads(t, s.Gateways[0], "once/#")
	storedAgain, receivedAgain := 0, 0
	for payload, n := range stored {
		storedAgain, receivedAgain = storedAgain+n-1, receivedAgain+max(0, received[payload]-n)
	}
	t.Logf("%d messages, %d repeated PUBLISHes", sent, repeated)
	if len(stored) != sent || len(received) != sent || storedAgain+receivedAgain > 0 {
		t.Errorf("of %d messages %d are stored, %d again; %d were received, %d again", sent, len(stored), storedAgain, len(received), receivedAgain)
	}
	return repeated
}

// QoS 2 messages are stored and received exactly once when gateways stop. No PUBLISH is repeated, since some
// libraries would deliver it again. (10 s)
func TestQoS2OnceAfterStop(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, Stream(3, 2))
	if repeated := checkOnce(t, s, terminated, 0); repeated > 0 {
		t.Errorf("%d PUBLISHes were repeated, want 0", repeated)
	}
}

// QoS 2 messages are stored and received exactly once when gateways are killed. (20 s)
func TestQoS2OnceAfterKill(t *testing.T) {
	t.Parallel()
	for _, n := range []int{1, 3} {
		t.Run(fmt.Sprint("site of ", n), func(t *testing.T) {
			t.Parallel()
			s := startSite(t, n, Stream(n, min(n, 2)))
			checkOnce(t, s, killed, time.Second) // the devices go to other gateways
		})
	}
}

// QoS 2 messages are stored and received exactly once when a gateway's cable is unplugged, both briefly and
// for long enough that its connections to the other gateways close. (90 s)
func TestQoS2OnceAfterCableIsOut(t *testing.T) {
	t.Parallel()
	for _, outage := range []time.Duration{12 * time.Second, 6 * time.Second} {
		t.Run(outage.String(), func(t *testing.T) {
			t.Parallel()
			s := startSite(t, 3, Stream(3, 2))
			checkOnce(t, s, cutOff, outage)
		})
	}
}
