// Package guarantees names the exceptions in docs/guarantees.md and the pages that it links to, for test oracles.
//
// An oracle may accept a lost, duplicated or reordered record only under one of these names, and only if the
// cause of the exception affected that record. It never excuses a whole run. A test keeps the names in sync
// with these pages.
package guarantees

// Exception is the name of a documented exception.
type Exception string

// All lists every exception.
var All []Exception

func define(name string) Exception {
	All = append(All, Exception(name))
	return Exception(name)
}

// Exceptions to "no acknowledged record is lost".
var (
	AllCopiesDestroyed  = define("all-copies-destroyed")
	OnlyDiskLied        = define("only-disk-lied")
	AllCopiesCorrupted  = define("all-copies-corrupted")
	UncleanElection     = define("unclean-election")
	RemovedAfterRestore = define("removed-after-restore")
	UpstreamLostRecords = define("upstream-lost-records")
	UpstreamRetention   = define("upstream-retention")
	WeakAcks            = define("weak-acks")
	QoS0                = define("qos0")
	DroppedByPolicy     = define("dropped-by-policy")
	Skipped             = define("skipped")
	MessageRejected     = define("message-rejected")
	DeadLettered        = define("dead-lettered")
	MQTTUpstreamDrops   = define("mqtt-upstream-drops")
)

// Exceptions to "no record arrives twice".
var (
	DeviceResends          = define("device-resends")
	QoS2Failover           = define("qos2-failover")
	SourceRepeatSkipped    = define("source-repeat-skipped")
	SourceResends          = define("source-resends")
	LeaderForgotProducer   = define("leader-forgot-producer")
	OrphanedDuplicates     = define("orphaned-duplicates")
	LookupUnknown          = define("lookup-unknown")
	TopicRecreated         = define("topic-recreated")
	DiskRolledBack         = define("disk-rolled-back")
	StaleDrainer           = define("stale-drainer")
	UpstreamForgotProducer = define("upstream-forgot-producer")
	AtLeastOnceUpstream    = define("at-least-once-upstream")
	Replayed               = define("replayed")
)

// Exceptions to "records arrive in order".
var (
	OrphanedOrder            = define("orphaned-order")
	LeftSiteOrder            = define("left-site-order")
	UpstreamPartitionChanges = define("upstream-partition-changes")
	ResentOrder              = define("resent-order")
	UpstreamReplaced         = define("upstream-replaced")
	LiveFirst                = define("live-first")
)

// Exceptions to "records arrive unchanged".
var (
	TimestampReplaced = define("timestamp-replaced")
)

// Exceptions to "a partition keeps acknowledging and draining".
var (
	NoMajority              = define("no-majority")
	AllCompleteReplicasDown = define("all-complete-replicas-down")
	BelowMinInsync          = define("below-min-insync")
	LongestLogUnreadable    = define("longest-log-unreadable")
	RepairWaits             = define("repair-waits")
)

// Exceptions to "devices that use the virtual IP reach a gateway that can acknowledge".
var (
	AddressConflict    = define("address-conflict")
	AddressUnreachable = define("address-unreachable")
)

// Exceptions to the accuracy of delivery receipts and to the ordering of commands.
var (
	CommandRepeated     = define("command-repeated")
	CommandAfterRestore = define("command-after-restore")
	CommandLate         = define("command-late")
	CommandUnordered    = define("command-unordered")
	CommandShared       = define("command-shared")
	CommandCopied       = define("command-copied")
	CommandDeleted      = define("command-deleted")
)
