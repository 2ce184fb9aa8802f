package client

import (
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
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
		took, sent := time.Since(began), len(<-pings)/2
		type summary struct {
			Bytes int
			Took  time.Duration
			Sent  int
		}
		got := summary{len(b), took, sent}
		want := summary{Bytes: 10, Took: 4*interval + timeout, Sent: 4}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("ping timeout (-want +got):\n%s", diff)
		}
		if !errors.Is(err, ErrPingTimeout) {
			t.Errorf("err = %v, want %v", err, ErrPingTimeout)
		}
	})
}
