package broker

import (
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/quota"
)

// A response waits for its turn, but is not held up by a client that stops reading.
func TestTurnExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := turns{newSlots(1), func() bool { return true }}
		endFirst := all.take(quota.Principal{})
		start := time.Now()
		end := all.take(quota.Principal{})
		if d := time.Since(start); d != maxTurn {
			t.Errorf("the second turn started after %v, want %v", d, maxTurn)
		}
		endFirst() // already expired, so the second turn is unaffected
		if all.Used() != 1 {
			t.Errorf("%d responses have a turn, want 1", all.Used())
		}
		if end(); all.Used() != 0 {
			t.Errorf("%d responses have a turn, want none", all.Used())
		}
	})
}

// Responses get half of the CPUs while the gateway is storing records, and all of them otherwise.
func TestTurnsLeaveCPUsForDevices(t *testing.T) {
	for idle, want := range map[bool]int{false: 2, true: 4} {
		synctest.Test(t, func(t *testing.T) {
			all, start, got := turns{newSlots(4), func() bool { return idle }}, time.Now(), 0
			for all.take(quota.Principal{}); time.Since(start) == 0; all.take(quota.Principal{}) {
				got++
			}
			if got != want {
				t.Errorf("idle %t: %d concurrent turns, want %d", idle, got, want)
			}
		})
	}
}
