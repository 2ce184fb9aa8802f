package metadata

import (
	"errors"
	"reflect"
)

// Change is a change to the site's metadata, and an entry in the raft log. Exactly one of its pointers is
// set.
//
// Changes are encoded as msgpack, so fields may be added but their encoded names must never change. A field
// without a name in its msgpack tag is encoded under its Go name.
type Change struct {
	At int64 `msgpack:"at,omitempty"` // Unix ms on the proposer; used for ages, never for ordering

	Form            *Form            `msgpack:"form,omitempty"`
	Register        *Register        `msgpack:"reg,omitempty"`
	Fence           *Fence           `msgpack:"fence,omitempty"`
	Evacuate        *Evacuate        `msgpack:"drain,omitempty"`
	RemoveMember    *RemoveMember    `msgpack:"remove,omitempty"`
	PutStream       *PutStream       `msgpack:"stream,omitempty"`
	DeleteStream    *DeleteStream    `msgpack:"delete,omitempty"`
	AlterPartition  *AlterPartition  `msgpack:"alter,omitempty"`
	Elect           *Elect           `msgpack:"elect,omitempty"`
	Reassign        *Reassign        `msgpack:"reassign,omitempty"`
	PutDrain        *PutDrain        `msgpack:"cursor,omitempty"`
	AssignSource    *AssignSource    `msgpack:"source,omitempty"`
	AssignDrain     *AssignDrain     `msgpack:"drainer,omitempty"`
	PutDrains       *PutDrains       `msgpack:"cursors,omitempty"`
	PutClock        *PutClock        `msgpack:"clock,omitempty"`
	BeginGeneration *BeginGeneration `msgpack:"era,omitempty"`
	Resume          *Resume          `msgpack:"resume,omitempty"`
	Adopt           *Adopt           `msgpack:"adopt,omitempty"`
	PutLoss         *Loss            `msgpack:"loss,omitempty"` // replaces the Loss with the same cause, gateway and store
	PutUnreplicated *PutUnreplicated `msgpack:"unreplicated,omitempty"`
	DismissLosses   *DismissLosses   `msgpack:"dismiss,omitempty"`
}

// Kinds returns how many of the pointers are set. A valid change has exactly one.
func (c *Change) Kinds() (n int) {
	v := reflect.ValueOf(c).Elem()
	for i := range v.NumField() {
		if f := v.Field(i); f.Kind() == reflect.Pointer && !f.IsNil() {
			n++
		}
	}
	return n
}

// Form gives a new site its random ID. Only the first one has an effect.
type Form struct{ Site string }

// BeginGeneration starts a new cluster generation and advances the epochs of all partitions by EpochGap plus Spread.
//
// A generation begins whenever a whole site starts up. Its gateways may have been restored from older disk
// images, in which case they no longer know the latest epochs and must not reuse them for different records.
//
// Salt and Spread are random, because clones of a site may begin the same generation. Salt distinguishes
// their records upstream. Spread distinguishes their epochs, which replicas use to compare logs.
type BeginGeneration struct {
	Generation uint64 `msgpack:"Era"`
	Salt       uint64 `msgpack:",omitempty"`
	Spread     uint16 `msgpack:",omitempty"` // less than EpochSpread
}

// EpochSpread limits BeginGeneration.Spread.
const EpochSpread = 1 << 14

// EpochGap is added to epochs when higher ones may have been used that no remaining gateway knows about.
const EpochGap = 1 << 16

// Register adds a gateway to the site, or updates and unfences it. A gateway proposes it on every start, and
// whenever it finds that it has been fenced.
type Register struct {
	Name, Address, Zone, Version string
	Weight                       int32
	Sources                      []string
	Kafka                        string `msgpack:",omitempty"` // see Member
	StoreID                      string
	StoreIncarnation             uint64
	// Unclean means that the disk has lost acknowledged records. The gateway leaves every ISR, as it would
	// with a new StoreID.
	Unclean bool
	// Restored means that the disk was restored from an older image. The gateway leaves every ELR. It may
	// stay in an ISR, where its log is compared with those of the other members.
	Restored bool `msgpack:",omitempty"`
	// Orphans lists complete previous logs that the gateway has orphaned and keeps on its disk next to its
	// current ones, each with the incarnation in which it was orphaned. The gateway drains them itself. Only
	// the last MaxOrphans are stored.
	Orphans      []Logs `msgpack:"SetAside,omitempty"`
	Unreplicated int64  `msgpack:",omitempty"` // see Member
}

// MaxOrphans limits Register.Orphans.
const MaxOrphans = 8

// Fence removes a dead gateway from every ISR and leadership. It is rejected if the gateway has since
// restarted and so has a different Incarnation.
type Fence struct {
	Node        NodeID
	Incarnation uint64
	// HasHandedOver is set by a gateway that fences itself during a clean shutdown and has no parked records.
	HasHandedOver bool `msgpack:",omitempty"`
}

// Evacuate moves a gateway's leaderships to other gateways. If On is false, it allows the gateway to lead
// again.
type Evacuate struct {
	Node NodeID
	On   bool
}

// RemoveMember removes a gateway from the site and reassigns its replicas.
type RemoveMember struct{ Node NodeID }

// PutStream creates a stream or, with Alter, changes an existing one. The number of
// partitions never shrinks.
type PutStream struct {
	Config StreamConfig
	Alter  bool
	// UseFenced places replicas of new partitions on fenced gateways if there are too few others. Gateways
	// always set it. It exists because changes in raft logs from earlier versions lack it, and must replay as
	// they did then.
	UseFenced bool `msgpack:",omitempty"`
}

// Adopt turns a gateway's orphaned logs into a stream of the site, so that they are replicated and get
// drained even if that gateway fails. The stream accepts no new records. Initially the gateway leads all
// partitions and is their only in-sync replica. The change is idempotent.
type Adopt struct {
	Node        NodeID
	Incarnation uint64
	Config      StreamConfig // its Name must come from AdoptedName
	LeaderEpoch int32        // higher than the epochs in the logs
	Cursors     [][]byte     // by partition; see Drain
	Backlogs    []int64      // by partition; see Drain
}

// DeleteStream removes a stream and its records.
type DeleteStream struct{ Name string }

// AlterPartition changes the ISR of a partition at its leader's request. It is rejected if the leader epoch
// or the partition epoch has since changed (KIP-497), or if a member of the ISR has restarted (KIP-903).
type AlterPartition struct {
	Partition      PartitionID
	Leader         NodeID
	LeaderEpoch    int32
	PartitionEpoch int32
	ISR            []NodeID
	Incarnations   []uint64 // one for each member of ISR, in the same order
	// Incomplete lists replicas that lack acknowledged records. They leave the ISR without becoming eligible.
	Incomplete []NodeID `msgpack:",omitempty"`
}

// Elect elects the leader of a partition. Unless Unclean is set, Node must be in the ISR. If Node is NoNode,
// the controller chooses one. The controller knows nothing about the logs, so an unclean election should name
// the node; see controller.MostComplete.
type Elect struct {
	Partition      PartitionID
	Node           NodeID
	PartitionEpoch int32 // as seen by the proposer; -1 matches any
	Unclean        bool
}

// Resume elects a leader for a leaderless partition without losing acknowledged records: either Node is an
// eligible leader replica, or the log of the last in-sync replica is back. Earlier versions also proposed it
// when that log was orphaned.
type Resume struct {
	Partition      PartitionID
	PartitionEpoch int32
	Node           NodeID
	// Incarnation is set if Node is an eligible leader replica. The change is rejected if Node has since
	// registered again, because it may have reported a loss in doing so.
	Incarnation uint64 `msgpack:",omitempty"`
}

// Reassign sets the replicas of a partition. Departing replicas stay in the ISR until the new ones have
// caught up.
type Reassign struct {
	Partition      PartitionID
	PartitionEpoch int32
	Replicas       []NodeID
	// AwaitMinInsync keeps the departing replicas until min_insync of the others are in sync, even if the ISR
	// has shrunk below that. Gateways always set it. It exists because changes in raft logs from earlier
	// versions lack it, and must replay as they did then.
	AwaitMinInsync bool `msgpack:",omitempty"`
	// Eligible is the partition's ELR as the proposer saw it. These replicas have all acknowledged records, so
	// they stay until the reassignment completes, even if an earlier one was still adding them.
	Eligible []NodeID `msgpack:",omitempty"`
}

// PutDrain stores how far a partition has been drained. It is rejected unless LeaderEpoch and Epoch are
// current, so if two gateways drain a partition at the same time, only one of them can store its cursor.
type PutDrain struct {
	Partition   PartitionID
	LeaderEpoch int32
	Epoch       int32 // the Drain.Epoch known to the proposer
	Cursor      []byte
	// Seq numbers the cursors that a drainer proposes within the same epochs. A cursor that arrives after a
	// newer one is rejected. 0 means that the cursor is unnumbered.
	Seq     int64
	Backlog int64 `msgpack:",omitempty"` // see Drain
}

// MaxDrains is the maximum number of cursors in one PutDrains. The proposer must also respect the maximum
// size of a change.
const MaxDrains = 256

// PutDrains stores the cursors of several partitions in one change. Each cursor is accepted or rejected
// individually, and Result.Detail gives the number rejected. Use it only for cursors that are safe to lose.
type PutDrains struct{ Drains []PutDrain }

// AssignDrain assigns the drainer of a partition, which must be an in-sync replica. NoNode stands for the
// leader. Epoch is the Drain.Epoch that the proposer saw.
type AssignDrain struct {
	Partition PartitionID
	Node      NodeID
	Epoch     int32
}

// PutClock stores when a gateway booted. Drainers use it to correct timestamps that
// were taken before the gateway's clock was set.
type PutClock struct {
	Boot   string // the kernel's random boot ID
	Node   NodeID // the gateway that booted
	Base   string `msgpack:",omitempty"` // another boot, or "" for the Unix epoch
	BootAt int64  // ms after Base
}

// PutUnreplicated updates Member.Unreplicated.
type PutUnreplicated struct {
	Node        NodeID
	Incarnation uint64
	Records     int64
}

// DismissLosses removes the listed entries from Image.Losses. An entry that has changed since the operator
// saw it is kept.
type DismissLosses struct{ Losses []Loss }

// AssignSource assigns the gateway that reads from an external broker.
type AssignSource struct {
	Source string
	Node   NodeID
}

// Result is the controller's response to a Change.
type Result struct {
	Index       uint64          `msgpack:"i"`
	Error       string          `msgpack:"e,omitempty"` // see Err
	Detail      string          `msgpack:"d,omitempty"`
	Node        NodeID          `msgpack:"n,omitempty"`   // set for Register
	Incarnation uint64          `msgpack:"inc,omitempty"` // set for Register
	Partition   *PartitionState `msgpack:"p,omitempty"`   // the current state; set for AlterPartition, Elect, Reassign and Resume
	MinInsync   int             `msgpack:"min,omitempty"` // min_insync of Partition
}

// Reasons for rejecting a Change, named after Kafka's error codes where one exists. The messages are part of
// the wire format, because Result.Err matches on them.
var (
	ErrUnknownPartition     = errors.New("unknown stream or partition")
	ErrUnknownMember        = errors.New("unknown gateway")
	ErrFencedLeaderEpoch    = errors.New("fenced leader epoch")
	ErrInvalidUpdateVersion = errors.New("the partition has changed meanwhile")
	ErrStaleIncarnation     = errors.New("the gateway has started again meanwhile")
	ErrIneligibleReplica    = errors.New("replica is not eligible")
	ErrNotAllowed           = errors.New("not allowed")
	ErrInvalid              = errors.New("invalid")
)

var changeErrors = []error{ErrUnknownPartition, ErrUnknownMember, ErrFencedLeaderEpoch, ErrInvalidUpdateVersion,
	ErrStaleIncarnation, ErrIneligibleReplica, ErrNotAllowed, ErrInvalid}

// Err returns the reason for a rejection, or nil if the change was applied. Use errors.Is to compare it with
// [ErrUnknownPartition], [ErrUnknownMember], [ErrFencedLeaderEpoch], [ErrInvalidUpdateVersion],
// [ErrStaleIncarnation], [ErrIneligibleReplica], [ErrNotAllowed] or [ErrInvalid].
func (r *Result) Err() error {
	if r.Error == "" {
		return nil
	}
	for _, e := range changeErrors {
		if e.Error() == r.Error {
			return &rejection{e, r.Detail}
		}
	}
	return &rejection{errors.New(r.Error), r.Detail}
}

// Rejection returns the Result for a change that was rejected because of err.
func Rejection(err error, detail string) Result { return Result{Error: err.Error(), Detail: detail} }

type rejection struct {
	reason error
	detail string
}

func (r *rejection) Error() string {
	if r.detail == "" {
		return r.reason.Error()
	}
	return r.reason.Error() + ": " + r.detail
}

func (r *rejection) Unwrap() error { return r.reason }
