package group

import (
	"time"

	"cistern/gossip/base/quota"
)

// Limits of groups. At MaxGroups and MaxMemory the holder with the most gives way. Beyond the others, requests are refused.
const (
	MaxGroups  = 1000 // with members
	MaxMembers = 250  // of one group

	// MaxMemory limits the metadata and assignments of all members together. Each member counts with memberOverhead.
	MaxMemory      = 8 << 20
	memberOverhead = 1 << 10

	MaxMetadataBytes       = 64 << 10 // of one member, for all its protocols together
	MaxAssignmentBytes     = 64 << 10 // of one member
	MaxNameBytes           = 255      // of a group, or a member's group.instance.id
	MaxTopicBytes          = 249
	MaxOffsetMetadataBytes = 4096 // as in Kafka

	MaxPartitions = 10_000 // in one request
)

// Limits of the session timeout that members choose, as in Kafka.
const (
	MinSessionTimeout = 6 * time.Second
	MaxSessionTimeout = 30 * time.Minute
)

const (
	// InitialDelay is how long the first rebalance of a group waits for further members, from the last one on. Consumers
	// that start together join within it, so that one rebalance is enough. Kafka waits 3 s. But on site most groups have
	// one consumer, and a person waits for its first record.
	InitialDelay = 100 * time.Millisecond

	// pendingTimeout is how long a new member may take to join with the id that it was given.
	pendingTimeout = 10 * time.Second

	// WriteDelay is how long a write to the table waits for a commit of other records, to share its flush. A consumer that
	// commits after each record, and waits for the answer, is slowed down by it while no records arrive.
	WriteDelay = 20 * time.Millisecond

	writeTimeout  = 5 * time.Second // for the confirmation of a write; Kafka's offsets.commit.timeout.ms
	maxWriteBytes = 64 << 10        // of requests that are written together; a larger one is written alone
	checkInterval = 5 * time.Second // between checks of Table.Lead, besides those after a change of the site
	refreshAfter  = 1000            // an unchanged offset is written again after this number of other writes: see age
)

const (
	// maxQueueBytes limits the writes that wait for the table. Each counts with writeOverhead.
	maxQueueBytes = 8 << 20
	writeOverhead = 1 << 10

	rowOverhead = 64 // the table counts it for each key
)

// limits has the limits that all groups share. A group counts for the holder that owns it.
type limits struct {
	groups, memory, queue quota.Limit // guarded by Coordinator.mu
	table                 quota.Limit // only the writer uses it
}

func newLimits(report func(quota.Shortage)) limits {
	return limits{
		groups: quota.Limit{Resource: "consumer groups with members", Max: MaxGroups, Report: report},
		memory: quota.Limit{Resource: "memory for members of consumer groups", Max: MaxMemory, Report: report},
		queue:  quota.Limit{Resource: "waiting commits of offsets", Max: maxQueueBytes, Report: report},
		table:  quota.Limit{Resource: "offsets of consumer groups", Spare: 16 << 10, Report: report},
	}
}
