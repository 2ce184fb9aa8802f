package pahoconn

import (
	"bytes"
	"context"
	"net"
	"testing"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
	"github.com/eclipse/paho.mqtt.golang/packets"

	"cistern/bridge/mqtt/client"
)

func TestDialIsCanceledWithContext(t *testing.T) {
	t.Run("during the dial", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		mustFail(t, ctx, func(dialing context.Context, _, _ string) (net.Conn, error) {
			cancel()
			<-dialing.Done()
			return nil, dialing.Err()
		})
	})
	t.Run("after the dial", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		mustFail(t, ctx, func(context.Context, string, string) (net.Conn, error) {
			ours, theirs := net.Pipe()
			t.Cleanup(func() { theirs.Close() })
			cancel()
			return ours, nil
		})
	})
	t.Run("before CONNACK", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		mustFail(t, ctx, func(context.Context, string, string) (net.Conn, error) {
			ours, theirs := net.Pipe()
			t.Cleanup(func() { theirs.Close() })
			go func() {
				_, _ = theirs.Read(make([]byte, 1)) // the first byte of CONNECT
				cancel()
			}()
			return ours, nil
		})
	})
}

// mustFail checks that Dial returns an error. The timeout is set too high to be the cause.
func mustFail(t *testing.T, ctx context.Context, dial func(context.Context, string, string) (net.Conn, error)) {
	t.Helper()
	config := Config{Config: client.Config{Address: "broker:1883", ClientID: "test", Dial: dial, Timeout: time.Hour}, Lost: func(error) {}}
	if _, err := Dial(ctx, config, func(*mqtt.ClientOptions) {}); err == nil {
		t.Error("Dial: got no error")
	}
}

// bytesConn is a connection on which the broker has sent the given bytes.
type bytesConn struct {
	net.Conn
	*bytes.Reader
}

func (c bytesConn) Read(p []byte) (int, error) { return c.Reader.Read(p) }

// FuzzGuard checks that paho can decode all packets that the guard accepts.
func FuzzGuard(f *testing.F) {
	connack := "\x20\x02\x00\x00"
	f.Add([]byte(connack+"\x90\x03\x00\x01\x01"), 1)
	f.Add([]byte(connack+"\x32\x06\x00\x01a\x00\x01x\xd0\x00"), 0)
	f.Add([]byte(connack+"\x62\x02\x00\x01\x30\x03\x00\x01a"), 0)
	f.Add([]byte(connack+"\x30\x80\x80\x80\x01\x00\x01a"), 0)
	f.Fuzz(func(t *testing.T, b []byte, codes int) {
		var lost error
		c := &Client{config: Config{Lost: func(err error) { lost = err }}}
		c.subscribed.Store(int32(codes & 0xff))
		g := newGuard(bytesConn{Reader: bytes.NewReader(b)}, c)
		for {
			p, err := packets.ReadPacket(g)
			if err != nil {
				if lost == nil && c.connectErr.Load() == nil {
					t.Fatalf("the guard accepted %x, but paho can't decode it: %v", g.packet, err)
				}
				return
			}
			if s, ok := p.(*packets.SubackPacket); ok && len(s.ReturnCodes) != codes&0xff {
				t.Fatalf("the guard accepted a SUBACK with %d codes, want %d", len(s.ReturnCodes), codes&0xff)
			}
		}
	})
}
