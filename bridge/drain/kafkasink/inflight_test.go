package kafkasink

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/bridge/status"
)

func TestQuotaIsTheBottleneck(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 1)
		c.control(kmsg.Produce, func(req kmsg.Request) kmsg.Response {
			resp := produceResponse(req, kmsg.ProduceResponseTopicPartition{})
			resp.ThrottleMillis = 2000
			return resp
		})
		g := c.gateway(setup{}, log)
		g.AwaitDrained(nil, log)
		if got := g.sink.Uplink().Bottleneck; got != quotaBottleneck {
			t.Errorf("while throttled: got %q, want %q", got, quotaBottleneck)
		}
		time.Sleep(2*time.Second + kafka.ThrottleShownFor)
		if got := g.sink.Uplink().Bottleneck; got != "" {
			t.Errorf("afterwards: got %q, want none", got)
		}
	})
}

func TestAwaited(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 1)
		respond := make(chan struct{})
		c.control(kmsg.Produce, func(kmsg.Request) kmsg.Response { <-respond; return nil })
		g := c.gateway(setup{}, log)
		got := g.Until("a response is awaited", func(s drain.Status) bool { return !s.Uplink.Awaited.Since.IsZero() }).Uplink.Awaited
		if got.Transfer == 0 || got.Since.After(time.Now()) {
			t.Errorf("got %+v, want the transfer time and the start of the request", got)
		}
		close(respond)
		g.AwaitDrained(nil, log)
		if got := g.sink.Uplink().Awaited; got != (status.PendingResponse{}) {
			t.Errorf("after the response: got %+v, want zero", got)
		}
	})
}

// The estimate must follow the link's speed. Otherwise a proxy that stops forwarding in the middle of a
// catch-up would look like a slow link for minutes.
func TestTransferTimeFollowsTheLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const large = 200 << 10
		w := newWindow(1<<20, time.Minute)
		for _, step := range []struct {
			bytes      int
			took, want time.Duration
		}{
			{1000, time.Millisecond, 100 * time.Second}, // fits in the burst allowance of any traffic shaper
			{large / 2, time.Second, 2 * time.Second},
			{large / 2, 10 * time.Second, 20 * time.Second},
			{1000, time.Second, 20 * time.Second},
			{1000, speedTTL, 100 * time.Second},
		} {
			r, _ := w.sent(step.bytes)
			time.Sleep(step.took)
			w.completed(r)
			if got := w.transferTime(large); got != step.want {
				t.Errorf("after %d bytes in %s: got %s, want %s", step.bytes, step.took, got, step.want)
			}
		}
	})
}
