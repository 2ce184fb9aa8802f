package load

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestSubscriberCountsAndAcknowledges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		var puback [ackBytes]byte
		go func() {
			defer far.Close()
			for _, response := range [][]byte{{connackPacket, 2, 0, 0}, {subackPacket, 3, 0, 1, 1}} {
				far.Read(make([]byte, 100))
				far.Write(response)
			}
			publisher := client{conn: far, topic: "a/b", pool: Records(0, 1, 256), sent: make([]time.Time, 8)}
			publisher.queue(0, time.Now())
			publisher.queue(7, time.Now())
			publisher.flush()
			io.ReadFull(far, puback[:])
		}()
		s, err := subscribe(near, "#", 1)
		if err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if got := s.Received(); got != 2 {
			t.Errorf("received %d messages, want 2", got)
		}
		if diff := cmp.Diff([...]byte{pubackPacket, 2, 0, 7}, puback); diff != "" {
			t.Errorf("PUBACK (-want +got):\n%s", diff)
		}
		if s.Close() == nil {
			t.Error("Close reports no error, although the broker closed the connection")
		}
	})
}
