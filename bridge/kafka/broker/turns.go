package broker

import (
	"context"
	"runtime"
	"sync"
	"time"

	"cistern/gossip/base/quota"
)

// turnTime is the longest turn.
const turnTime = 2 * time.Millisecond

// turns limits how many Fetch responses are read from the log or written to clients at the same time. Otherwise hundreds of
// consumers keep all processors busy, and each step towards a device's confirmation waits for them. They get half of the
// processors, or all while the gateway stores nothing.
type turns struct {
	*quota.Pool
	idle func() bool // see Config.Idle
}

func newTurns(idle func() bool) turns {
	return turns{newSlots(max(2, runtime.GOMAXPROCS(0))), idle}
}

// newSlots returns a pool for n pieces of work at once.
func newSlots(n int) *quota.Pool { return quota.NewPool("", int64(n), 0, nil) }

// takeSlot waits for a slot of a pool whose uses are short.
func takeSlot(slots *quota.Pool, h quota.Principal) *quota.Lease {
	use, _ := slots.Acquire(context.Background(), h, 1, nil) // can't fail
	return use
}

// take waits for a turn. It ends after turnTime at the latest, so a client that does not read delays nobody.
func (t turns) take(h quota.Principal) (end func()) {
	slots := int64(2)
	if t.idle != nil && t.idle() {
		slots = 1
	}
	use, _ := t.Acquire(context.Background(), h, slots, nil) // can't fail
	release := sync.OnceFunc(use.Release)
	late := time.AfterFunc(turnTime, release)
	return func() {
		late.Stop()
		release()
	}
}
