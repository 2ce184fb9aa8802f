package kafkasink

import (
	"slices"
	"testing"

	"cistern/bridge/drain/sinktest"
)

// A gateway crashes at each step, and starts with another topic. The two topics have each record once.
func TestRedirectAfterCrash(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newUpstream(t)
		sinktest.AtEveryStep(t, 10, 1, func(crash *sinktest.Crash) {
			log, other := c.newLog(0).Fill(t, 14, 10), c.newLog(0).ID.Stream
			next := c.crash(crash, setup{}, log)(crash.At%2 == 0)
			next.sink.StreamTopic = func(string) string { return other }
			c.drain(next, log).expectNoReport()
			if got := slices.Concat(c.read(log.ID.Stream, 0), c.read(other, 0)); !slices.Equal(got, log.Values()) {
				t.Errorf("crash at step %d: got %d records, want %d in order", crash.At, len(got), len(log.Values()))
			}
		})
	})
}
