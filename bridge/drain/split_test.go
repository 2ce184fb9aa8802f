package drain

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// TestCrashAtEveryWrite crashes a drainer before or after each of its state writes, while flows are being
// split and ranges drained. A new drainer then sends the rest.
func TestCrashAtEveryWrite(t *testing.T) {
	for _, after := range []bool{false, true} {
		for _, lazyLost := range []bool{false, true} {
			runInBubble(t, fmt.Sprintf("crash after the write %v, unsynced writes lost %v", after, lazyLost), func(t *testing.T) {
				points := 0
				for at := 1; crashAtWrite(t, at, after, lazyLost); at++ {
					points++
				}
				if points < 8 {
					t.Errorf("%d writes, want at least 8", points)
				}
			})
		}
	}
}

// crashAtWrite crashes the drainer at the given write, and reports whether there were that many writes.
func crashAtWrite(t *testing.T, at int, after, lazyLost bool) bool {
	w := newSimulation(t, 0, mutants{})
	w.rng, w.plan, w.order = rand.New(rand.NewPCG(1, 1)), plan{}, OrderLiveFirst
	w.broker.quirks = quirks{}
	w.siteState.crash = crashPoint{at: at, after: after}
	for range 8 {
		w.log.append(t, 5, 1)
	}
	w.log.commit()
	w.startWithLimit(-1)
	for round := range 12 {
		w.onSender(func(s *modelSender) { s.deliverRequest(); s.deliverResponse() })
		w.log.append(t, 3, time.Now().UnixMilli())
		w.log.commit()
		if round%4 == 3 { // an outage
			w.onBroker((*broker).disconnect)
			w.sleep(MaxBackoff)
		}
		w.deliver()
		w.sleep(SaveInterval)
		if n := w.current(); n != nil && w.siteState.crashed() {
			w.end(n, true)
			if lazyLost {
				w.siteState.mu.Lock()
				w.siteState.lazy = nil
				w.siteState.mu.Unlock()
			}
			w.startWithLimit(-1)
		}
	}
	w.siteState.mu.Lock()
	hit := w.siteState.crash.hit
	w.siteState.crash.over = true // no crash from now on
	w.siteState.mu.Unlock()
	err := w.drainRemaining()
	for _, n := range slices.Clone(w.gateways) {
		w.end(n, true)
	}
	if err == nil {
		err = w.check()
	}
	if err != nil {
		t.Fatalf("write %d: %v", at, err)
	}
	return hit
}
