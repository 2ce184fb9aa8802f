package metadata

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"

	"cistern/gossip/base/fault"
)

// Change is a change to the site's metadata, and an entry in the raft log. Exactly one of its pointers is
// set.
//
// Changes are encoded as msgpack; see changeVersion in package quorum for the rules on adding fields.
type Change struct {
	At int64 `msgpack:"at,omitempty"` // Unix ms on the proposer; used for ages, never for ordering

	Form            *Form            `msgpack:"form,omitempty"`
	Register        *Register        `msgpack:"register,omitempty"`
	Fence           *Fence           `msgpack:"fence,omitempty"`
	Evacuate        *Evacuate        `msgpack:"evacuate,omitempty"`
	RemoveMember    *RemoveMember    `msgpack:"remove_member,omitempty"`
	PutStream       *PutStream       `msgpack:"put_stream,omitempty"`
	DeleteStream    *DeleteStream    `msgpack:"delete_stream,omitempty"`
	AlterPartition  *AlterPartition  `msgpack:"alter_partition,omitempty"`
	Elect           *Elect           `msgpack:"elect,omitempty"`
	Reassign        *Reassign        `msgpack:"reassign,omitempty"`
	PutDrain        *PutDrain        `msgpack:"put_drain,omitempty"`
	AssignBridge    *AssignBridge    `msgpack:"assign_bridge,omitempty"`
	AssignDrain     *AssignDrain     `msgpack:"assign_drain,omitempty"`
	PutDrains       *PutDrains       `msgpack:"put_drains,omitempty"`
	PutClock        *PutClock        `msgpack:"put_clock,omitempty"`
	BeginGeneration *BeginGeneration `msgpack:"begin_generation,omitempty"`
	Resume          *Resume          `msgpack:"resume,omitempty"`
	Adopt           *Adopt           `msgpack:"adopt,omitempty"`
	PutLoss         *Loss            `msgpack:"put_loss,omitempty"` // replaces the Loss with the same cause, gateway and store
	PutUnreplicated *PutUnreplicated `msgpack:"put_unreplicated,omitempty"`
	DismissLosses   *DismissLosses   `msgpack:"dismiss_losses,omitempty"`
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
type Form struct {
	Site string `msgpack:"site"`
}

// BeginGeneration starts a new cluster generation and advances the epochs of all partitions by EpochGap plus Spread.
//
// A generation begins whenever a whole site starts up. Its gateways may have been restored from older disk
// images, in which case they no longer know the latest epochs and must not reuse them for different records.
//
// Salt and Spread are random, because clones of a site may begin the same generation. Salt distinguishes
// their records upstream. Spread distinguishes their epochs, which replicas use to compare logs.
type BeginGeneration struct {
	Generation uint64 `msgpack:"generation"`
	Salt       uint64 `msgpack:"salt,omitempty"`
	Spread     uint16 `msgpack:"spread,omitempty"` // less than EpochSpread
}

// EpochSpread limits BeginGeneration.Spread.
const EpochSpread = 1 << 14

// EpochGap is added to epochs when higher ones may have been used that no remaining gateway knows about.
const EpochGap = 1 << 16

// Register adds a gateway to the site, or updates and unfences it. A gateway proposes it on every start, and
// whenever it finds that it has been fenced.
type Register struct {
	Name             string   `msgpack:"name"`
	Address          string   `msgpack:"address"`
	Zone             string   `msgpack:"zone"`
	Version          string   `msgpack:"version"`
	Bridges          []string `msgpack:"bridges"`
	Streams          []string `msgpack:"streams,omitempty"` // see Member
	Kafka            string   `msgpack:"kafka,omitempty"`   // see Member
	StoreID          string   `msgpack:"store_id"`
	StoreIncarnation uint64   `msgpack:"store_incarnation"`
	// Unclean means that the disk has lost acknowledged records. The gateway leaves every ISR, as it would
	// with a new StoreID.
	Unclean bool `msgpack:"unclean"`
	// Restored means that the disk was restored from an older image. The gateway leaves every ELR. It may
	// stay in an ISR, where its log is compared with those of the other members.
	Restored bool `msgpack:"restored,omitempty"`
	// Orphans lists complete previous logs that the gateway has orphaned and keeps on its disk next to its
	// current ones, each with the incarnation in which it was orphaned. The gateway drains them itself. Only
	// the last MaxOrphans are stored.
	Orphans      []Logs        `msgpack:"orphans,omitempty"`
	Unreplicated int64         `msgpack:"unreplicated,omitempty"` // see Member
	Backlog      BacklogPolicy `msgpack:"backlog,omitempty"`
}

// MaxOrphans limits Register.Orphans.
const MaxOrphans = 8

// Fence removes a dead gateway from every ISR and leadership. It is rejected if the gateway has since
// restarted and so has a different Incarnation.
type Fence struct {
	Node        NodeID `msgpack:"node"`
	Incarnation uint64 `msgpack:"incarnation"`
}

// Evacuate moves a gateway's leaderships to other gateways. If On is false, it allows the gateway to lead
// again.
type Evacuate struct {
	Node NodeID `msgpack:"node"`
	On   bool   `msgpack:"on"`
}

// RemoveMember removes a gateway from the site and reassigns its replicas.
type RemoveMember struct {
	Node NodeID `msgpack:"node"`
}

// PutStream creates a stream or, with Alter, changes an existing one. The number of
// partitions never shrinks.
type PutStream struct {
	Config StreamConfig `msgpack:"config"`
	Alter  bool         `msgpack:"alter"`
}

// Adopt turns a gateway's orphaned logs into a stream of the site, so that they are replicated and get
// drained even if that gateway fails. The stream accepts no new records. Initially the gateway leads all
// partitions and is their only in-sync replica. The change is idempotent.
type Adopt struct {
	Node        NodeID       `msgpack:"node"`
	Incarnation uint64       `msgpack:"incarnation"`
	Config      StreamConfig `msgpack:"config"`       // its Name must come from AdoptedName
	LeaderEpoch int32        `msgpack:"leader_epoch"` // higher than the epochs in the logs
	Cursors     [][]byte     `msgpack:"cursors"`      // by partition; see Drain
	Backlogs    []int64      `msgpack:"backlogs"`     // by partition; see Drain
}

// DeleteStream removes a stream and its records.
type DeleteStream struct {
	Name string `msgpack:"name"`
}

// AlterPartition changes the ISR of a partition at its leader's request. It is rejected if the leader epoch
// or the partition epoch has since changed (KIP-497), or if a member of the ISR has restarted (KIP-903).
type AlterPartition struct {
	Partition      PartitionID `msgpack:"partition"`
	Leader         NodeID      `msgpack:"leader"`
	LeaderEpoch    int32       `msgpack:"leader_epoch"`
	PartitionEpoch int32       `msgpack:"partition_epoch"`
	ISR            []NodeID    `msgpack:"isr"`
	Incarnations   []uint64    `msgpack:"incarnations"` // one for each member of ISR, in the same order
	// Incomplete lists replicas that lack acknowledged records. They leave the ISR without becoming eligible.
	Incomplete []NodeID `msgpack:"incomplete,omitempty"`
}

// Elect elects the leader of a partition. Unless Unclean is set, Node must be in the ISR. If Node is NoNode,
// the controller chooses one. The controller knows nothing about the logs, so an unclean election must name
// the node; see controller.MostComplete.
type Elect struct {
	Partition      PartitionID `msgpack:"partition"`
	Node           NodeID      `msgpack:"node"`
	PartitionEpoch int32       `msgpack:"partition_epoch"` // as seen by the proposer; -1 matches any
	Unclean        bool        `msgpack:"unclean"`
}

// Resume elects a leader for a leaderless partition without losing acknowledged records: either Node is an
// eligible leader replica, or the log of the last in-sync replica is back.
type Resume struct {
	Partition      PartitionID `msgpack:"partition"`
	PartitionEpoch int32       `msgpack:"partition_epoch"`
	Node           NodeID      `msgpack:"node"`
	// Incarnation is set if Node is an eligible leader replica. The change is rejected if Node has since
	// registered again, because it may have reported a loss in doing so.
	Incarnation uint64 `msgpack:"incarnation,omitempty"`
}

// Reassign sets the replicas of a partition. Departing replicas stay until the new ones have caught up, and
// min_insync of the remaining ones are in sync.
type Reassign struct {
	Partition      PartitionID `msgpack:"partition"`
	PartitionEpoch int32       `msgpack:"partition_epoch"`
	Replicas       []NodeID    `msgpack:"replicas"`
}

// PutDrain stores how far a partition has been drained. It is rejected unless LeaderEpoch and Epoch are
// current, so if two gateways drain a partition at the same time, only one of them can store its cursor.
type PutDrain struct {
	Partition   PartitionID `msgpack:"partition"`
	LeaderEpoch int32       `msgpack:"leader_epoch"`
	Epoch       int32       `msgpack:"epoch"` // the Drain.Epoch known to the proposer
	Cursor      []byte      `msgpack:"cursor"`
	// Seq numbers the cursors that a drainer proposes within the same epochs. A cursor that arrives after a
	// newer one is rejected. 0 means that the cursor is unnumbered.
	Seq     int64 `msgpack:"seq"`
	Backlog int64 `msgpack:"backlog,omitempty"` // see Drain
}

// MaxDrains is the maximum number of cursors in one PutDrains. The proposer must also respect the maximum
// size of a change.
const MaxDrains = 256

// PutDrains stores the cursors of several partitions in one change. Each cursor is accepted or rejected
// individually, and Result.Detail gives the number rejected. Use it only for cursors that are safe to lose.
type PutDrains struct {
	Drains []PutDrain `msgpack:"drains"`
}

// AssignDrain assigns the drainer of a partition, which must be an in-sync replica. NoNode stands for the
// leader. Epoch is the Drain.Epoch that the proposer saw.
type AssignDrain struct {
	Partition PartitionID `msgpack:"partition"`
	Node      NodeID      `msgpack:"node"`
	Epoch     int32       `msgpack:"epoch"`
}

// PutClock stores when a gateway booted. Drainers use it to correct timestamps that
// were taken before the gateway's clock was set.
type PutClock struct {
	Boot   string `msgpack:"boot"`           // the kernel's random boot ID
	Node   NodeID `msgpack:"node"`           // the gateway that booted
	Base   string `msgpack:"base,omitempty"` // another boot, or "" for the Unix epoch
	BootAt int64  `msgpack:"boot_at"`        // ms after Base
}

// PutUnreplicated updates Member.Unreplicated.
type PutUnreplicated struct {
	Node        NodeID `msgpack:"node"`
	Incarnation uint64 `msgpack:"incarnation"`
	Records     int64  `msgpack:"records"`
}

// DismissLosses removes the listed entries from Image.Losses. An entry that has changed since the operator
// saw it is kept. A listed entry without Loss.Missing stands for any disk.
type DismissLosses struct {
	Losses []Loss `msgpack:"losses"`
}

// AssignBridge assigns the gateway that runs a bridge.
type AssignBridge struct {
	Bridge string `msgpack:"bridge"`
	Node   NodeID `msgpack:"node"`
	// From, if set, names the gateway that must have the bridge now. Otherwise the result is ErrNotAllowed.
	From string `msgpack:"from,omitempty"`
}

// Result is the controller's response to a Change.
type Result struct {
	Index       uint64          `msgpack:"i"`
	Error       Reason          `msgpack:"e,omitempty"` // see Err
	Detail      string          `msgpack:"d,omitempty"`
	Node        NodeID          `msgpack:"n,omitempty"`   // set for Register
	Incarnation uint64          `msgpack:"inc,omitempty"` // set for Register
	Partition   *PartitionState `msgpack:"p,omitempty"`   // the current state; set for AlterPartition, Elect, Reassign and Resume
	MinInsync   int             `msgpack:"min,omitempty"` // min_insync of Partition
}

// Reason says why a Change was rejected. The values are part of the wire format.
type Reason string

// The reasons are named after Kafka's error codes where one exists.
const (
	ErrUnknownPartition     Reason = "unknown_partition"
	ErrUnknownMember        Reason = "unknown_member"
	ErrFencedLeaderEpoch    Reason = "fenced_leader_epoch"
	ErrInvalidUpdateVersion Reason = "invalid_update_version"
	ErrStaleIncarnation     Reason = "stale_incarnation"
	ErrIneligibleReplica    Reason = "ineligible_replica"
	ErrNotAllowed           Reason = "not_allowed"
	ErrInvalid              Reason = "invalid"
)

var reasons = map[Reason]error{
	ErrUnknownPartition:     fault.NotFound.Errorf("unknown stream or partition"),
	ErrUnknownMember:        fault.NotFound.Errorf("unknown gateway"),
	ErrFencedLeaderEpoch:    fault.Conflict.Errorf("fenced leader epoch"),
	ErrInvalidUpdateVersion: fault.Unavailable.Errorf("the partition has changed meanwhile"),
	ErrStaleIncarnation:     fault.Unavailable.Errorf("the gateway has started again meanwhile"),
	ErrIneligibleReplica:    fault.Conflict.Errorf("replica is not eligible"),
	ErrNotAllowed:           fault.Conflict.Errorf("not allowed"),
	ErrInvalid:              fault.Invalid.Errorf("invalid"),
}

func (r Reason) Error() string { return r.Unwrap().Error() }

// Unwrap returns an error with the reason's text and fault.Code. A newer gateway may send a reason that has neither.
func (r Reason) Unwrap() error { return cmp.Or(reasons[r], errors.New(string(r))) }

// Err returns an error that wraps the [Reason] for a rejection, or nil if the change was applied.
func (r *Result) Err() error {
	switch {
	case r.Error == "":
		return nil
	case r.Detail == "":
		return r.Error
	}
	return fmt.Errorf("%w: %s", r.Error, r.Detail)
}

// Rejection returns the Result for a change that was rejected.
func Rejection(reason Reason, detail string) Result { return Result{Error: reason, Detail: detail} }
