//go:build e2e && verify

package kafka

import (
	"testing"

	"cistern/bridge/drain"
)

// A producer's sequence numbers are 31 bits wide. The drain wraps around to 0 after the highest one, even if
// it crashes at that point.
func TestSequenceNumbersWrap(t *testing.T) {
	t.Parallel()
	const start = 1<<31 - 206
	log := newBacklog(newTopic(t, sharedBroker(t), "wrap"), start)

	// The flow has sent almost 2^31 records to another upstream. Its records keep their sequence numbers at
	// this one.
	key, st := "drain/"+log.id.String(), newState()
	c := drain.NewCursor(0)
	c.Position, c.LogEpoch, c.Fresh, c.Target = start, 3, false, drain.Target{Cluster: "previous", Topic: log.id.Stream}
	must(t, st.PutSync(key, drain.EncodeCursor(c)))

	for _, batches := range []int{16, 4, 2, 20} { // the third round passes the highest number
		log.fill(t, batches, 10)
		g := drainTo(t, sharedBroker(t), log, st, nil)
		g.awaitDrained()
		st = g.state.afterCrash()
		g.stop()
	}
	if c, err := drain.DecodeCursor(st.Get(key)); err != nil || c.Base != 0 {
		t.Errorf("the sequence numbers were reset: got the cursor %+v, %v; want base 0", c, err)
	}
	checkReceived(t, sharedBroker(t), log, start)
}
