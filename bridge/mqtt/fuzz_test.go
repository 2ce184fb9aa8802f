package mqtt

import (
	"io"
	"net"
	"testing"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/await"
)

// FuzzServer sends arbitrary bytes after a CONNECT. The server must close the connection and still respond to
// another client.
func FuzzServer(f *testing.F) {
	var input []byte
	for i, v := range versions {
		p := packet.Publish{Topic: []byte("a/b"), QoS: byte(1 + i), PacketID: 3, Payload: []byte("x")}
		input = p.AppendTo(nil, v)
		input = packet.AppendAck(input, v, packet.TypePubrel, 3, packet.Success)
		sub := packet.Subscribe{PacketID: 9}
		sub.Add("a/#", 1)
		input = packet.AppendPingreq(sub.AppendTo(input, v))
		f.Add(input, i == 1)
	}
	g := start(f, func(c *setup) { c.Limits.FailureRate, c.Limits.FailureBurst = 1<<20, 1<<20 })
	g.store.auto.Store(true)
	watcher := g.connect(packet.V311, "watcher")
	f.Fuzz(func(t *testing.T, b []byte, isV5 bool) {
		v := packet.V311
		if isV5 {
			v = packet.V5
		}
		nc, err := net.Dial("tcp", g.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
		connect := packet.Connect{Version: v, CleanStart: true}
		nc.Write(append(connect.AppendTo(nil), b...))
		nc.(*net.TCPConn).CloseWrite()
		nc.SetDeadline(time.Now().Add(await.Limit))
		if _, err := io.Copy(io.Discard, nc); isTimeout(err) {
			t.Fatal("the connection was not closed")
		}
		for len(g.store.arrived) > 0 {
			<-g.store.arrived
		}
		watcher.t = t
		watcher.ping()
	})
}

func isTimeout(err error) bool {
	e, ok := err.(net.Error)
	return ok && e.Timeout()
}
