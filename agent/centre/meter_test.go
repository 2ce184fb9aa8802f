package centre

import (
	"errors"
	"io"
	"net"
	"testing"
)

// halfWriter is a connection whose writes report an error after half of the bytes, although the other side has received
// them all.
type halfWriter struct {
	net.Conn
	onReceive func()
}

func (h halfWriter) Write(b []byte) (int, error) {
	h.onReceive()
	return len(b) / 2, errors.New("the connection is gone")
}

// TestWriteIsCountedBeforeAnswer: the bytes are counted before their answer arrives. That may be before Write returns.
func TestWriteIsCountedBeforeAnswer(t *testing.T) {
	var m connMeter
	atAnswer := int64(0)
	c := &meteredConn{halfWriter{onReceive: func() { atAnswer, _ = m.counts() }}, &m}
	c.Write(make([]byte, 100))
	if written, _ := m.counts(); atAnswer != 100 || written != 50 {
		t.Errorf("got %d bytes when the answer arrived, and %d in the end; want 100 and 50", atAnswer, written)
	}
}

// TestConnMeter: sent and received bytes are counted.
func TestConnMeter(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		if c, err := l.Accept(); err == nil {
			defer c.Close()
			io.CopyN(c, c, 300)
		}
	}()
	var m connMeter
	c, err := m.dial(t.Context(), "tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Write(make([]byte, 400)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(c, make([]byte, 300)); err != nil {
		t.Fatal(err)
	}
	if written, read := m.counts(); written != 400 || read != 300 {
		t.Errorf("got %d bytes written, %d read; want 400, 300", written, read)
	}
}
