package metadata

import (
	"errors"
	"reflect"
)

// Change is a change of the site's metadata, an entry of the raft log. Exactly one
// of its pointers is set. It is encoded as msgpack, so fields are added and never
// renamed.
type Change struct {
	At int64 `msgpack:"at,omitempty"` // Unix ms at the proposer; used for ages, never for order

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
	BeginEra        *BeginEra        `msgpack:"era,omitempty"`
	Resume          *Resume          `msgpack:"resume,omitempty"`
	Adopt           *Adopt           `msgpack:"adopt,omitempty"`
	PutLoss         *Loss            `msgpack:"loss,omitempty"` // replaces the Loss with the same cause, gateway and store
	PutUnreplicated *PutUnreplicated `msgpack:"unreplicated,omitempty"`
	DismissLosses   *DismissLosses   `msgpack:"dismiss,omitempty"`
}

// Kinds returns the number of kinds that are set. A valid change has one.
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

// BeginEra begins an era of the quorum, and raises the epochs of all partitions by EpochGap and Spread.
//
// An era begins when a whole site starts. Its gateways may have been restored from older images of
// their cards. They no longer know the latest epochs, and must not use them again for other records.
//
// Salt and Spread are random, since copies of a site may begin the same era. Salt distinguishes their records at the
// centre. Spread distinguishes their epochs, by which replicas compare their logs.
type BeginEra struct {
	Era    uint64
	Salt   uint64 `msgpack:",omitempty"`
	Spread uint16 `msgpack:",omitempty"` // below EpochSpread
}

// EpochSpread limits BeginEra.Spread.
const EpochSpread = 1 << 14

// EpochGap is added to epochs if later ones may have been in use that no remaining gateway knows.
const EpochGap = 1 << 16

// Register adds a gateway to the site, or updates it and ends its fencing. A gateway
// proposes it at each start, and when it sees that it is fenced.
type Register struct {
	Name, Address, Zone, Version string
	Weight                       int32
	Sources                      []string
	Kafka                        string `msgpack:",omitempty"` // see Member
	StoreID                      string
	StoreIncarnation             uint64
	// Unclean means that the flash has lost confirmed records. The gateway leaves
	// every ISR, like one with a new StoreID.
	Unclean bool
	// Restored means that the disk was restored from an older image. The gateway leaves every ELR. It may stay in
	// an ISR, whose other members are compared with it.
	Restored bool `msgpack:",omitempty"`
	// SetAside are complete former logs that the gateway keeps on its card apart from its current ones, with
	// the incarnations in which they were set aside. The gateway drains them itself. Only the last AsideMax
	// are stored.
	SetAside     []Logs `msgpack:",omitempty"`
	Unreplicated int64  `msgpack:",omitempty"` // see Member
}

// AsideMax limits Register.SetAside.
const AsideMax = 8

// Fence removes a dead gateway from every ISR and leadership. It is refused if the
// gateway has restarted meanwhile, and so has another Incarnation.
type Fence struct {
	Node        NodeID
	Incarnation uint64
	// HasHandedOver is set by a gateway that fences itself at a clean stop, if it has no parked records.
	HasHandedOver bool `msgpack:",omitempty"`
}

// Evacuate moves the leaderships of a gateway to others. With On false, the gateway may lead again.
type Evacuate struct {
	Node NodeID
	On   bool
}

// RemoveMember removes a gateway from the site and gives its replicas to others.
type RemoveMember struct{ Node NodeID }

// PutStream creates a stream or, with Alter, changes an existing one. The number of
// partitions never shrinks.
type PutStream struct {
	Config StreamConfig
	Alter  bool
	// UseFenced places replicas of new partitions on fenced gateways, if there are too few others. Gateways always set it; changes
	// in the raft logs of earlier versions lack it, and have to replay as they did then.
	UseFenced bool `msgpack:",omitempty"`
}

// Adopt makes the orphaned logs of a gateway a stream of the site, so that they are replicated, and drained even if that
// gateway fails. The stream takes no new records. The gateway leads all partitions, and is their only in-sync replica at first.
// Repeating the change has no effect.
type Adopt struct {
	Node        NodeID
	Incarnation uint64
	Config      StreamConfig // Name is an AdoptedName
	LeaderEpoch int32        // higher than the epochs in the logs
	Cursors     [][]byte     // by partition; see Drain
	Backlogs    []int64      // by partition; see Drain
}

// DeleteStream removes a stream with its records.
type DeleteStream struct{ Name string }

// AlterPartition changes the ISR of a partition, on request of its leader. It is
// refused if the leader epoch or the partition epoch has changed meanwhile (KIP-497),
// or if a member of the ISR has restarted (KIP-903).
type AlterPartition struct {
	Partition      PartitionID
	Leader         NodeID
	LeaderEpoch    int32
	PartitionEpoch int32
	ISR            []NodeID
	Incarnations   []uint64 // of the members of ISR, in order
	// Incomplete are replicas that lack acknowledged records. They leave the ISR without becoming eligible.
	Incomplete []NodeID `msgpack:",omitempty"`
}

// Elect elects the leader of a partition. Without Unclean, Node has to be in the ISR.
// If Node is NoNode, the controller chooses one. It does not know the logs, so an unclean
// election should name the node: see controller.MostComplete.
type Elect struct {
	Partition      PartitionID
	Node           NodeID
	PartitionEpoch int32 // the one that the proposer saw; -1: any
	Unclean        bool
}

// Resume elects a leader for a partition that has none, if no confirmed record gets lost: Node is an
// eligible leader replica, or the log of the last in-sync replica is back. Earlier versions also proposed it when that log was orphaned.
type Resume struct {
	Partition      PartitionID
	PartitionEpoch int32
	Node           NodeID
	// Incarnation is set if Node is an eligible leader replica. The change is refused if Node has registered
	// again, since it may have reported a loss then.
	Incarnation uint64 `msgpack:",omitempty"`
}

// Reassign sets the replicas of a partition. Replicas that leave remain in the ISR
// until the new ones have caught up.
type Reassign struct {
	Partition      PartitionID
	PartitionEpoch int32
	Replicas       []NodeID
}

// PutDrain stores how far a partition was drained. It is refused unless LeaderEpoch
// and Epoch are current. So if two gateways drain a partition at the same time, only
// one of them can store its cursor.
type PutDrain struct {
	Partition   PartitionID
	LeaderEpoch int32
	Epoch       int32 // the Drain.Epoch of the proposer
	Cursor      []byte
	// Seq numbers the cursors that a drainer proposes in the same epochs. A cursor
	// that arrives after a later one is refused. 0: the cursor has no number.
	Seq     int64
	Backlog int64 `msgpack:",omitempty"` // see Drain
}

// DrainsMax limits the cursors of one PutDrains. The proposer also has to respect
// the maximum size of a change.
const DrainsMax = 256

// PutDrains stores the cursors of many partitions in one change. Each cursor is
// accepted or refused separately, and Result.Detail has the number of refused ones.
// Use it only for cursors that may be lost.
type PutDrains struct{ Drains []PutDrain }

// AssignDrain assigns the drainer of a partition, which has to be an in-sync replica.
// NoNode stands for the leader. Epoch is the Drain.Epoch that the proposer saw.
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
	BootAt int64  // time of the boot, Unix ms
}

// PutUnreplicated updates Member.Unreplicated.
type PutUnreplicated struct {
	Node        NodeID
	Incarnation uint64
	Records     int64
}

// DismissLosses removes the listed entries from Image.Losses. One that has changed since the operator saw it stays.
type DismissLosses struct{ Losses []Loss }

// AssignSource assigns the gateway that reads an external broker.
type AssignSource struct {
	Source string
	Node   NodeID
}

// Result is the controller's answer to a Change.
type Result struct {
	Index       uint64          `msgpack:"i"`
	Error       string          `msgpack:"e,omitempty"` // see Err
	Detail      string          `msgpack:"d,omitempty"`
	Node        NodeID          `msgpack:"n,omitempty"`   // Register
	Incarnation uint64          `msgpack:"inc,omitempty"` // Register
	Partition   *PartitionState `msgpack:"p,omitempty"`   // AlterPartition, Elect, Reassign, Resume: the current state
	MinInsync   int             `msgpack:"min,omitempty"` // of Partition
}

// Reasons for refusing a Change, named like Kafka's error codes if there is one.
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

// Err returns the reason of a refusal, for use with errors.Is. It returns nil if the
// change was made.
func (r *Result) Err() error {
	if r.Error == "" {
		return nil
	}
	for _, e := range changeErrors {
		if e.Error() == r.Error {
			return &refusal{e, r.Detail}
		}
	}
	return &refusal{errors.New(r.Error), r.Detail}
}

// Refusal returns the Result of a change that was refused because of err.
func Refusal(err error, detail string) Result { return Result{Error: err.Error(), Detail: detail} }

type refusal struct {
	cause  error
	detail string
}

func (r *refusal) Error() string {
	if r.detail == "" {
		return r.cause.Error()
	}
	return r.cause.Error() + ": " + r.detail
}

func (r *refusal) Unwrap() error { return r.cause }
