package drain

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// awaitResend returns the next batches that are sent, and how long that took, to within MinBackoff/10.
func (td *testDrain) awaitResend(t *testing.T) (sent []*sentBatch, after time.Duration) {
	t.Helper()
	for began := time.Now(); time.Since(began) <= RejectedRetry; time.Sleep(MinBackoff / 10) {
		if sent := td.sink.take(); len(sent) > 0 {
			return sent, time.Since(began)
		}
	}
	t.Fatalf("nothing was sent within %s", RejectedRetry)
	return nil, 0
}

// The delays are literal, because they are how long a user waits after the upstream has recovered.
func TestRetryDelays(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		err    error
		delays []time.Duration // after each consecutive failure; jitter may halve them
	}{
		"a timeout":         {errors.New("timeout"), []time.Duration{100 * ms, 200 * ms, 400 * ms, 800 * ms, 1600 * ms, 3200 * ms, 5000 * ms, 5000 * ms}},
		"no permission":     {&Error{Kind: Denied, Err: errors.New("denied")}, []time.Duration{10 * time.Second, 10 * time.Second}},
		"a damaged request": {&Error{Kind: Corrupt, Err: errors.New("corrupt")}, []time.Duration{100 * ms, 200 * ms, 400 * ms}},
		"a sequence error":  {&Error{Kind: OutOfSequence, Err: errors.New("out of order")}, []time.Duration{100 * ms}},
	} {
		for ending, end := range map[string]func(*testing.T, *testDrain, []*sentBatch) []*sentBatch{
			"an acknowledgment": func(_ *testing.T, b *testDrain, sent []*sentBatch) []*sentBatch {
				b.respond(sent)
				return b.sink.take()
			},
			"RetryNow": func(t *testing.T, b *testDrain, sent []*sentBatch) []*sentBatch {
				fail(sent, errors.New("timeout"))
				synctest.Wait()
				b.RetryNow()
				sent = b.sink.take()
				wantBases(t, "right after RetryNow", sent, 0)
				return sent
			},
		} {
			if KindOf(c.err) == OutOfSequence && ending == "RetryNow" {
				continue // the second sequence error in a row waits for late requests
			}
			runInBubble(t, name+" that ends with "+ending, func(t *testing.T) {
				b := startDrain(t, newFakeLog(t, 0, 20), nil)
				sent := b.sink.take()
				for outage := range 2 { // the second starts with the shortest delay again
					if outage > 0 {
						sent = end(t, b, sent)
					}
					for i, want := range c.delays {
						fail(sent, c.err)
						var got time.Duration
						if sent, got = b.awaitResend(t); got < want/2 || got > want {
							t.Fatalf("outage %d, failure %d: resent after %s, want %s to %s", outage, i, got, want/2, want)
						}
					}
				}
			})
		}
	}
}
