package sim

import (
	"fmt"
	"math/rand/v2"
	"time"

	"cistern/segstore/replica/mutanttest"
)

// Options are the conditions of a run. RandomOptions derives them from a seed so that runs differ: one may
// have a very lossy network, and the next a slow controller.
type Options struct {
	Gateways  int
	Replicas  int
	MinInsync int
	FaultTime time.Duration // duration of the fault phase

	// Probabilities range from 0 to 1. Durations described as a mean are drawn at random.
	Loss          float64       // probability that a message is lost
	Duplicate     float64       // probability that a message arrives twice
	Delay         time.Duration // mean message delay
	Late          float64       // probability that a message takes up to MaxLate
	MaxLate       time.Duration
	Sync          time.Duration // mean duration of an fdatasync
	MetadataDelay time.Duration // mean time until a gateway receives new metadata
	Lost          float64       // probability that a response from the controller is lost
	Detect        time.Duration // time until a failure is detected
	Produce       time.Duration // mean time between a gateway's batches
	MaxLag        time.Duration // max_replica_lag
	Replace       time.Duration // time until a failed gateway's replicas are reassigned; 0 means never
	Unclean       bool          // the operator forces an unclean election if the partition has no leader
	IgnoreFsync   bool          // the first gateway's disk does not honor fsync
	BreakLinks    bool          // the leader is cut off after the other faults; see linkFault
	LeaveOne      bool          // all gateways but one stay evacuated after the faults
	StayDead      bool          // a minority stays dead after the faults; see stayDead
	MayDiverge    bool          // with IgnoreFsync, logs may diverge as long as no acknowledged record is lost

	CompletionDelay time.Duration // mean time from a follower's sync until its replica is told
	ElectTruncating float64       // probability that leadership moves to a gateway when it starts a truncation

	Intervals [faultKinds]time.Duration // mean time between faults of each kind; 0 means never

	Rot      rot              // bit rot on the disks
	Rules    mutanttest.Rules // rules of the protocol to disable
	Mutation Mutation         // a rule outside the protocol to disable
}

// RandomOptions returns the options for a seed.
func RandomOptions(seed uint64) Options {
	r := rand.New(rand.NewPCG(seed, 0x0b71005))
	ms := func(low, high int) time.Duration { return time.Duration(low+r.IntN(high-low+1)) * time.Millisecond }
	maybe := func(p, v float64) float64 {
		if r.Float64() < p {
			return v * r.Float64()
		}
		return 0
	}
	o := Options{
		Gateways: 3 + r.IntN(3), Replicas: 3, MinInsync: 2, FaultTime: ms(8000, 25000),
		Loss: maybe(0.6, 0.3), Duplicate: maybe(0.6, 0.3), Delay: ms(1, 30), Late: maybe(0.5, 0.2), MaxLate: ms(300, 6000),
		Sync: ms(1, 60), MetadataDelay: ms(1, 400), Lost: maybe(0.6, 0.5), Detect: ms(300, 2000),
		Produce: ms(15, 150), MaxLag: ms(300, 2000), Unclean: r.IntN(4) == 0,
		LeaveOne: seed%2 == 1,
	}
	switch r.IntN(6) {
	case 0:
		o.MinInsync = 1
	case 1:
		o.Replicas, o.MinInsync = 2, 1+r.IntN(2)
	case 2:
		o.Replicas, o.MinInsync = o.Gateways, 1+r.IntN(2)
	}
	if r.IntN(3) == 0 {
		o.Replace = ms(2000, 8000)
	}
	for i := range o.Intervals {
		if r.IntN(2) == 0 {
			o.Intervals[i] = ms(400, 8000)
		}
	}
	if r.IntN(6) == 0 {
		o.setLongDelays()
	}
	if r.IntN(6) == 0 {
		o.setFastElections()
	} else if r.IntN(2) == 0 {
		o.CompletionDelay = ms(20, 300)
	}
	o.StayDead = seed/2%2 == 1
	return o
}

// setLongDelays configures long message delays and frequent leader changes.
func (o *Options) setLongDelays() {
	*o = Options{Gateways: 3, Replicas: 3, MinInsync: 2, FaultTime: o.FaultTime, Delay: o.Delay, Sync: 4 * o.Sync, MetadataDelay: o.MetadataDelay, Detect: o.Detect,
		Duplicate: 0.5, Late: 0.5, MaxLate: 4 * time.Second, Produce: o.Produce, MaxLag: 2 * time.Second}
	o.Intervals[handOver], o.Intervals[falseAlarm], o.Intervals[reboot] = 500*time.Millisecond, 3*time.Second, 3*time.Second
}

// setFastElections configures frequent leader changes that take less time than a sync.
func (o *Options) setFastElections() {
	*o = Options{Gateways: 3, Replicas: 3, MinInsync: o.MinInsync, FaultTime: o.FaultTime, Delay: o.Delay, Sync: 40*time.Millisecond + o.Sync, Detect: o.Detect,
		MetadataDelay: 10 * time.Millisecond, Produce: o.Produce, MaxLag: 2 * time.Second,
		CompletionDelay: 400 * time.Millisecond, ElectTruncating: 0.7}
	o.Intervals[handOver], o.Intervals[retention] = time.Second, time.Second
}

// String returns all options on one line.
func (o Options) String() string {
	type plain Options
	return fmt.Sprintf("%+v", plain(o))
}
