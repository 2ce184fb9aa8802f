package kafkasink

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/metadata"
)

// TestRequestsPerBatch counts the requests per batch in each mode, for a backlog and for single batches.
// DESIGN.md has the results.
func TestRequestsPerBatch(t *testing.T) {
	t.Parallel()
	for mode, limits := range map[Mode][2]float64{
		ModeSequence:    {1.1, 1.1},
		ModeAtLeastOnce: {1.1, 1.1},
	} {
		run(t, mode.String(), func(t *testing.T) {
			c := fakeCentre(t, kfake.SeedTopics(1, "requests")).forMode(mode)
			log := newLog("requests", 0).fill(t, 1, 10)
			g := c.gateway(setupFor(mode, nil), log)
			g.awaitDrained(log) // the requests that open the sender are not counted
			var counts []*kfake.FaultHandle
			for _, key := range []kmsg.Key{kmsg.Produce, kmsg.InitProducerID, kmsg.ListOffsets, kmsg.Fetch, kmsg.FindCoordinator, kmsg.OffsetFetch, kmsg.DescribeProducers} {
				counts = append(counts, c.count(key))
			}
			total := func() (n int) {
				for _, h := range counts {
					n += h.Hits()
				}
				return n
			}
			perBatch := func(batches int, drain func()) float64 {
				before := total()
				drain()
				return float64(total()-before) / float64(batches)
			}
			backlog := perBatch(640, func() {
				log.fill(t, 640, 10)
				g.awaitDrained(log)
			})
			single := perBatch(20, func() {
				for range 20 {
					log.append(t, 10, metadata.CodecSnappy)
					g.awaitDrained(log)
				}
			})
			g.stop()
			t.Logf("requests per batch: backlog %.2f, single %.2f", backlog, single)
			if backlog > limits[0] || single > limits[1] {
				t.Errorf("requests per batch: got %.2f and %.2f, want at most %v", backlog, single, limits)
			}
			c.expect("requests", 0, log.id, offsets(0, log.HighWatermark()))
		})
	}
}
