package client

import (
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// A Link sends one PINGREQ per interval. A slowly arriving message counts as a PINGRESP, and silence makes
// the Link fail.
func TestLinkPings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const interval, timeout = time.Minute, 30 * time.Second
		ours, theirs := net.Pipe()
		pings := make(chan []byte)
		go func() {
			b, _ := io.ReadAll(theirs)
			pings <- b
		}()
		go func() {
			for range 10 {
				time.Sleep(19 * time.Second)
				theirs.Write([]byte{0})
			}
		}()
		began := time.Now()
		b, err := io.ReadAll(&pingingReader{net: ours, interval: interval, timeout: timeout, due: began.Add(interval)})
		ours.Close()
		if took, sent := time.Since(began), len(<-pings)/2; len(b) != 10 || !errors.Is(err, ErrPingTimeout) || took != 4*interval+timeout || sent != 4 {
			t.Errorf("got %d bytes, and %v after %v and %d PINGREQs", len(b), err, took, sent)
		}
	})
}
