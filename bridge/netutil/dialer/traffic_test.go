package dialer

import (
	"io"
	"math"
	"net"
	"testing"
	"time"

	"cistern/bridge/netutil/progress"
)

func TestUsage(t *testing.T) {
	counted := func(p progress.Packets) progress.State { return progress.State{Packets: p} }
	for name, test := range map[string]struct {
		kernel progress.State
		isIPv6 bool
		want   traffic // without synOptions
	}{
		"IPv4":             {counted(progress.Packets{Sent: 10, Received: 5, HasTimestamps: true}), false, traffic{3000 + 520, 100 + 260}},
		"IPv6":             {counted(progress.Packets{Sent: 10, Received: 5, HasTimestamps: true}), true, traffic{3000 + 720, 100 + 360}},
		"no timestamps":    {counted(progress.Packets{Sent: 10, Received: 5}), false, traffic{3000 + 400, 100 + 200}},
		"retransmissions":  {counted(progress.Packets{Sent: 10, Received: 5, ResentBytes: 1200}), false, traffic{4200 + 400, 100 + 200}},
		"unsent bytes":     {progress.State{Unsent: 2000, Packets: progress.Packets{Sent: 10, Received: 5}}, false, traffic{1000 + 400, 100 + 200}},
		"without TCP_INFO": {progress.State{}, false, traffic{3000 + 5*52, 100 + 3*52}},
	} {
		var u usage
		u.addWrite(3000)
		u.addRead(100)
		u.count(test.kernel)
		test.want.add(traffic{synOptions, synOptions})
		if got := u.total(test.isIPv6); got != test.want {
			t.Errorf("%s: got %+v, want %+v", name, got, test.want)
		}
	}
}

// halfWriter is a connection whose writes report an error after half of the bytes, even though the peer has
// received them all.
type halfWriter struct {
	net.Conn
	onReceive func()
}

func (h halfWriter) Write(b []byte) (int, error) {
	h.onReceive()
	return len(b) / 2, io.ErrShortWrite
}

// The response may arrive before Write returns.
func TestWriteIsCountedBeforeResponse(t *testing.T) {
	c := &conn{dialer: new(Dialer)}
	var atResponse int64
	c.Conn = halfWriter{onReceive: func() { atResponse = c.usage.payload.sent }}
	c.Write(make([]byte, 100))
	if sent := c.usage.payload.sent; atResponse != 100 || sent != 50 {
		t.Errorf("got %d bytes when the response arrived, and %d in the end; want 100 and 50", atResponse, sent)
	}
}

func TestPacketCountersWrapAround(t *testing.T) {
	var u usage
	u.count(progress.State{Packets: progress.Packets{Sent: math.MaxUint32}})
	u.count(progress.State{Packets: progress.Packets{Sent: 9}})
	if want := int64(math.MaxUint32 + 10); u.packets.sent != want {
		t.Errorf("got %d packets, want %d", u.packets.sent, want)
	}
}

func TestSilence(t *testing.T) {
	now := time.Now()
	ago := func(seconds time.Duration) time.Time { return now.Add(-seconds * time.Second) }
	waiting := func(pending, ack time.Duration) socketState {
		return socketState{progress.State{AwaitsAck: true, AckAt: ago(ack)}, ago(pending)}
	}
	idle := func(ack time.Duration) socketState { return socketState{progress.State{AckAt: ago(ack)}, ago(100)} }
	for name, test := range map[string]struct {
		sockets []socketState
		want    time.Duration
	}{
		"no connection":                   {nil, 0},
		"idle, or the peer does not read": {[]socketState{idle(60)}, 0},
		"first write after an idle time":  {[]socketState{waiting(1, 60)}, 1},
		"long transfer on a slow link":    {[]socketState{waiting(60, 2)}, 2},
		"dead link":                       {[]socketState{waiting(60, 12), idle(20)}, 12},
		"another connection works":        {[]socketState{waiting(60, 12), idle(3)}, 3},
	} {
		if got := silence(test.sockets, ago(100), now); got != test.want*time.Second {
			t.Errorf("%s: got %s, want %d s", name, got, test.want)
		}
	}
}
