package client

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// A large write over a slow connection succeeds even though the client has set a short deadline. A write that
// makes no progress fails.
func TestSlowConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		defer far.Close()
		dial := Dialer(func(context.Context, string, string) (net.Conn, error) { return near, nil })
		nc, err := dial.Dial(t.Context(), "tcp", "upstream")
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
		nc.SetDeadline(time.Now().Add(time.Second))
		const chunks = 5
		go func() {
			for range chunks * chunkSize / 1024 {
				time.Sleep(time.Second)
				far.Read(make([]byte, 1024))
			}
		}()
		if n, err := nc.Write(make([]byte, chunks*chunkSize)); n != chunks*chunkSize || err != nil {
			t.Errorf("a slow connection: wrote %d bytes, %v; want %d", n, err, chunks*chunkSize)
		}
		began := time.Now()
		if _, err := nc.Write([]byte("x")); err == nil || time.Since(began) != writeTimeout {
			t.Errorf("no progress: got %v after %s, want an error after %s", err, time.Since(began), writeTimeout)
		}
	})
}
