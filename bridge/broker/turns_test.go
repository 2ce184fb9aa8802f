package broker

import (
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/share"
)

// A response waits for its turn, but not for a client that does not read.
func TestTurnEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := turns{newSlots(1)}
		endFirst := all.take(share.Holder{})
		start := time.Now()
		end := all.take(share.Holder{})
		if d := time.Since(start); d != turnTime {
			t.Errorf("the second turn began after %v, want %v", d, turnTime)
		}
		endFirst() // has ended before: the second turn goes on
		if all.Used() != 1 {
			t.Errorf("%d responses have a turn, want 1", all.Used())
		}
		if end(); all.Used() != 0 {
			t.Errorf("%d responses have a turn, want none", all.Used())
		}
	})
}
