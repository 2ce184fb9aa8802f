package broker

import (
	"context"
	"runtime"
	"sync"
	"time"

	"cistern/gossip/base/quota"
)

// maxTurn is the maximum length of a turn.
const maxTurn = 2 * time.Millisecond

// turns limits how many Fetch responses are being read from the log or written to clients at once. Without
// it, hundreds of consumers could saturate all CPUs and delay every step on the way to a device's
// acknowledgment. Consumers get half of the CPUs, or all of them while the gateway is not storing anything.
type turns struct {
	*quota.Pool
	idle func() bool // see Config.Idle
}

func newTurns(idle func() bool) turns {
	return turns{newSlots(max(2, runtime.GOMAXPROCS(0))), idle}
}

// newSlots returns a pool that allows n concurrent tasks.
func newSlots(n int) *quota.Pool { return quota.NewPool("", int64(n), 0, nil) }

// takeSlot waits for a slot. It can't be canceled, so it is only for pools whose slots are held briefly.
func takeSlot(slots *quota.Pool, h quota.Principal) *quota.Lease {
	lease, _ := slots.Acquire(context.Background(), h, 1, nil) // can't fail
	return lease
}

// take waits for a turn. The turn expires after maxTurn, so a client that stops reading can't hold up the
// others.
func (t turns) take(h quota.Principal) (end func()) {
	slots := int64(2)
	if t.idle != nil && t.idle() {
		slots = 1
	}
	lease, _ := t.Acquire(context.Background(), h, slots, nil) // can't fail
	release := sync.OnceFunc(lease.Release)
	timer := time.AfterFunc(maxTurn, release)
	return func() {
		timer.Stop()
		release()
	}
}
