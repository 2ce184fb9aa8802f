package group

import (
	"time"

	"cistern/gossip/base/quota"
)

// Limits on groups. At MaxGroups and MaxMemory, the principal that uses the most is throttled or evicted.
// Requests that exceed the other limits are rejected.
const (
	MaxGroups  = 1000 // groups that have members
	MaxMembers = 250  // per group

	// MaxMemory limits the total size of all members' metadata and assignments. Each member also counts as
	// memberOverhead.
	MaxMemory      = 8 << 20
	memberOverhead = 1 << 10

	MaxMetadataBytes       = 64 << 10 // per member, across all its protocols
	MaxAssignmentBytes     = 64 << 10 // per member
	MaxNameBytes           = 255      // for a group name or a group.instance.id
	MaxTopicBytes          = 249
	MaxOffsetMetadataBytes = 4096 // as in Kafka

	MaxPartitions = 10_000 // per request
)

// Bounds on the session timeout that a member may choose, as in Kafka.
const (
	MinSessionTimeout = 6 * time.Second
	MaxSessionTimeout = 30 * time.Minute
)

const (
	// InitialDelay is how long a group's first rebalance waits for more members after the most recent one
	// joined. Consumers that start together join within this time, so a single rebalance is enough. Kafka
	// waits 3 s, but at a site most groups have just one consumer, and a person is waiting for its first
	// record.
	InitialDelay = 100 * time.Millisecond

	// pendingTimeout is how long a new member has to join with the ID that it was issued.
	pendingTimeout = 10 * time.Second

	// WriteDelay is how long a table write waits for other records to be committed, so that it can share
	// their flush. While no records are arriving, it slows down a consumer that commits synchronously after
	// each record.
	WriteDelay = 20 * time.Millisecond

	writeTimeout  = 5 * time.Second // for a write to be acknowledged; Kafka's offsets.commit.timeout.ms
	maxWriteBytes = 64 << 10        // for requests that are written together; a larger one is written alone
	checkInterval = 5 * time.Second // how often to poll Table.Lead, in addition to checking when the site changes
	refreshAfter  = 1000            // an unchanged offset is rewritten after this many other writes, to refresh its age
)

const (
	// maxQueueBytes limits the total size of the queued table writes. Each write also counts as
	// writeOverhead.
	maxQueueBytes = 8 << 20
	writeOverhead = 1 << 10

	rowOverhead = 64 // what the table charges for each key
)

// limits holds the limits that all groups share. Each group is charged to the principal that owns it.
type limits struct {
	groups, memory, queue quota.Limit // guarded by Coordinator.mu
	table                 quota.Limit // used only by the writer
}

func newLimits(report func(quota.Shortage)) limits {
	return limits{
		groups: quota.Limit{Resource: "consumer groups with members", Max: MaxGroups, Report: report},
		memory: quota.Limit{Resource: "memory for members of consumer groups", Max: MaxMemory, Report: report},
		queue:  quota.Limit{Resource: "queued offset commits", Max: maxQueueBytes, Report: report},
		table:  quota.Limit{Resource: "offsets of consumer groups", Spare: 16 << 10, Report: report},
	}
}
