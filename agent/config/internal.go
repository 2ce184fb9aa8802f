package config

import "time"

// Internal has values that are fixed for operators. Tests change them in the table [internal], to be fast or to
// withstand a busy computer.
type Internal struct {
	MemoryLimit    int64         `toml:"memory_limit"`     // see process.LimitMemory
	SegmentBytes   int64         `toml:"segment_bytes"`    // see also validateStorage
	ScrubEvery     time.Duration `toml:"scrub_every"`      // 0 for never
	RampUp         bool          `toml:"ramp_up"`          // see pace.Config
	RebalanceAfter time.Duration `toml:"rebalance_after"`  // see controller.Policy
	DrainBackAfter time.Duration `toml:"drain_back_after"` // 0 for that of controller.DefaultPolicy
	ParkAfter      time.Duration `toml:"park_after"`       // 0 for forward.DefaultParkAfter
	ProbeInterval  time.Duration `toml:"probe_interval"`   // 0 for that of the gossip.Profile
	ProbeTimeout   time.Duration `toml:"probe_timeout"`    // the same
}

const internalTable = "internal"

// internalKeys declares the keys of Internal, in the format of the sample. No command prints them.
const internalKeys = `
[internal]  # local
# memory_limit = "28MiB"   # 0 to 1TiB
# segment_bytes = "4MiB"   # 2MiB to 64MiB
# scrub_every = "7d"       # 0s to 365d
# ramp_up = true
# rebalance_after = "5m"   # 1ms to 1d
# drain_back_after = "0s"  # 0s to 1d
# park_after = "0s"        # 0s to 1m
# probe_interval = "0s"    # 0s to 1m
# probe_timeout = "0s"     # 0s to 1m
`
