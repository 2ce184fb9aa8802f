package mqtt

import (
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// halfPipe is a pipe with a CloseWrite method.
type halfPipe struct{ net.Conn }

func (halfPipe) CloseWrite() error { return nil }

// The input of a closing connection is drained until the client goes quiet or the time limit is reached.
func TestLinger(t *testing.T) {
	const silence, pause = time.Second, 750 * time.Millisecond
	for _, c := range []struct {
		name  string
		sends int // bytes, one after each pause
		limit int
		want  time.Duration
	}{
		{"silent", 0, maxLinger, silence},
		{"sends for a while", 4, maxLinger, 4*pause + silence},
		{"sends forever", 1000, maxLinger, maxLinger * silence},
		{"silent before authentication", 0, 1, silence},
		{"sends before authentication", 1000, 1, silence},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				serverEnd, clientEnd := net.Pipe()
				var sending sync.WaitGroup
				sending.Go(func() {
					for range c.sends {
						time.Sleep(pause)
						if _, err := clientEnd.Write([]byte{0}); err != nil {
							return
						}
					}
				})
				began := time.Now()
				linger(halfPipe{serverEnd}, silence, c.limit)
				if took := time.Since(began); took != c.want {
					t.Errorf("read for %s, want %s", took, c.want)
				}
				serverEnd.Close()
				sending.Wait()
			})
		})
	}
}
