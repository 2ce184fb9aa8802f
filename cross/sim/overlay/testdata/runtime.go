// The overlay adds this file to package runtime. Only one thread runs Go code, so it needs no locks.

package runtime

import (
	"internal/strconv"
	"unsafe"
)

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

var simChannels uintptr

// simNumberOf numbers channels from 1, in the order in which it first sees them.
func simNumberOf(c *hchan) uintptr {
	if c.simNumber == 0 {
		simChannels++
		c.simNumber = simChannels
	}
	return c.simNumber
}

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

// simEpoch is 2035-01-01 in Unix nanoseconds.
const simEpoch = 2051222400e9

// simNow is the time of the calling process. It has a monotonic part, which is the same for all of them.
func simNow() (sec int64, nsec int32, mono int64) {
	gp := getg()
	now := int64(simEpoch)
	if gp.bubble != nil {
		now = gp.bubble.now
	}
	mono = now - simEpoch + 1
	if gp.sim != nil {
		now += gp.sim.ClockError()
	}
	return now / 1e9, int32(now % 1e9), mono
}

// SimProcess implements overlay.Process.
type SimProcess struct {
	Host       any
	Flush      func()
	ClockError func() int64

	stoppedAt int64  // in the bubble's time; 0 while it runs
	held      gQueue // the goroutines that would run if it were not stopped
}

// SimCurrent returns the process of the calling goroutine, or nil.
func SimCurrent() *SimProcess { return getg().sim }

func (p *SimProcess) Go(f func()) {
	caller := getg()
	own := caller.sim
	caller.sim = p
	newproc(*(**funcval)(unsafe.Pointer(&f)))
	caller.sim = own
}

func (p *SimProcess) Stop() {
	if p.stoppedAt == 0 {
		p.stoppedAt = getg().bubble.now
	}
}

func (p *SimProcess) Continue() {
	p.stoppedAt = 0
	for !p.held.empty() {
		goready(p.held.pop(), 0)
	}
}

// simHolds parks a goroutine that is about to run if its process is stopped, and reports whether it did.
func simHolds(gp *g) bool {
	p := gp.sim
	if p == nil || p.stoppedAt == 0 || p.stoppedAt == gp.bubble.now {
		return false
	}
	gp.waitreason = waitReasonSleep
	casgstatus(gp, _Grunnable, _Gwaiting)
	p.held.pushBack(gp)
	return true
}
