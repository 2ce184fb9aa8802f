package config

import "time"

// Internal holds values that operators cannot tune. Tests override them in the [internal] table to run faster
// or to tolerate a busy host.
type Internal struct {
	ReceiveMaximum int           `toml:"receive_maximum"`  // 0 uses the default of mqtt.Limits
	SegmentBytes   int64         `toml:"segment_bytes"`    // see also validateStorage
	ScrubEvery     time.Duration `toml:"scrub_every"`      // 0 disables scrubbing
	RampUp         bool          `toml:"ramp_up"`          // see pace.Config
	RaftHeartbeat  time.Duration `toml:"raft_heartbeat"`   // also the election timeout and the lease; 0 uses the quorum.Profile
	MaxReplicaLag  time.Duration `toml:"max_replica_lag"`  // 0 uses replica.DefaultMaxReplicaLag
	ReplaceAfter   time.Duration `toml:"replace_after"`    // 0 uses controller.DefaultPolicy
	DrainAfter     time.Duration `toml:"drain_after"`      // 0 uses controller.DefaultPolicy
	RebalanceAfter time.Duration `toml:"rebalance_after"`  // see controller.Policy
	DrainBackAfter time.Duration `toml:"drain_back_after"` // 0 uses controller.DefaultPolicy
	ProbeInterval  time.Duration `toml:"probe_interval"`   // 0 uses the gossip.Profile
	ProbeTimeout   time.Duration `toml:"probe_timeout"`    // 0 uses the gossip.Profile
}

const internalTable = "internal"

// internalOptions declares the options of Internal in the format of sample.toml. No command prints them.
const internalOptions = `
[internal]  # local
# receive_maximum = 0      # 0 to 65535
# segment_bytes = "4MiB"   # 2MiB to 64MiB
# scrub_every = "7d"       # 0s to 365d
# ramp_up = true
# raft_heartbeat = "0s"    # 0s to 1m
# max_replica_lag = "0s"   # 0s to 1m
# replace_after = "0s"     # 0s to 1d
# drain_after = "0s"       # 0s to 1d
# rebalance_after = "5m"   # 1ms to 1d
# drain_back_after = "0s"  # 0s to 1d
# probe_interval = "0s"    # 0s to 1m
# probe_timeout = "0s"     # 0s to 1m
`
