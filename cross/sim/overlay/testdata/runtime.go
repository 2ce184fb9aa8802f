// The overlay adds this file to package runtime. Only one thread runs Go code, so it needs no locks.

package runtime

import "internal/strconv"

var (
	simBootstrap uint64 // generator for the hash keys, which are chosen before the seed is known
	simState     uint64 // generator for everything else
	simYieldOdds uint32 // one Lock in this many yields first; 0 leaves the order of goroutines to Go
)

// simStart is called before the bubble starts.
func simStart() {
	seed, err := strconv.ParseUint(gogetenv("SCHEDULER_SEED"), 10, 64)
	if err != nil {
		fatal("this binary needs the environment of overlay.Env")
	}
	// Goroutines outside the bubble must come to rest, since they share its run queue.
	pp := getg().m.p.ptr()
	for !runqempty(pp) || !sched.runq.empty() {
		Gosched()
	}
	pp.schedtick = 0 // decides when the global run queue has its turn

	simState = seed
	simYieldOdds = [...]uint32{0, 4, 32, 256}[seed%4]
	for reason := range isIdleInSynctest {
		if waitReason(reason).isMutexWait() {
			isIdleInSynctest[reason] = true
		}
	}
}

// simNext is SplitMix64.
//
//go:nosplit
func simNext(state *uint64) uint64 {
	*state += 0x9e3779b97f4a7c15
	x := *state
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

//go:nosplit
func simRand() uint64 { return simNext(&simState) }

func simRandN(n uint32) uint32 { return uint32(simRand()) % n }

// simRunsNext reports whether a goroutine that was woken may go to the front of the run queue.
func simRunsNext(gp *g) bool {
	return simYieldOdds == 0 || gp.bubble == nil || simRandN(2) == 0
}

// SimYield sometimes lets other goroutines run first.
func SimYield() {
	gp := getg()
	mayYield := gp.bubble != nil && gp.m.locks == 0
	if mayYield && simYieldOdds > 0 && simRandN(simYieldOdds) == 0 {
		goyield()
	}
}
