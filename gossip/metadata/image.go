package metadata

import (
	"maps"
	"slices"
)

// NodeID identifies a gateway within its site. The controller assigns it at the first
// registration and never reuses it.
type NodeID int32

// NoNode is the leader of a partition without one.
const NoNode NodeID = -1

// Limits of a site.
const (
	MembersMax  = 64
	ReplicasMax = 5 // of one partition
	VotersMax   = 5 // gateways that vote in the quorum; the others are nonvoters
	ClocksMax   = 256
)

// Member is a gateway in the site's metadata.
type Member struct {
	ID      NodeID
	Name    string // unique on the site
	Address string // host:port for replication, quorum and admin traffic
	Zone    string // a power circuit or building; all gateways with "" are in one zone
	Weight  int32  // its share of the replicas relative to other gateways, 1 or more
	Version string
	Sources []string // external brokers that it is configured to read
	Kafka   string   `msgpack:",omitempty"` // host:port for Kafka clients; "" if it has no listener for them

	// StoreID and StoreIncarnation identify the gateway's logs. Each card has its own
	// StoreID, and StoreIncarnation rises with every start of the process.
	StoreID          string
	StoreIncarnation uint64
	// Incarnation rises with every start, also when the card was replaced. Changes
	// and requests for an older incarnation are refused.
	Incarnation uint64
	// Unclean is Register.Unclean of this incarnation. It distinguishes a repeated
	// registration from a new loss.
	Unclean bool
	// HasLost reports whether the current StoreID was ever registered as Unclean.
	HasLost  bool   `msgpack:",omitempty"`
	SetAside []Logs `msgpack:",omitempty"` // see Register
	// Unreplicated is the number of undrained records on this gateway that are in no partition of the site: those in its dead-letter
	// queue, and in orphaned logs that are not adopted. It may be too high. They are lost with its disk.
	Unreplicated int64 `msgpack:",omitempty"`

	Fenced    bool // declared dead: leads no partition, and is in an ISR only as its last member
	Evacuated bool `msgpack:"Draining"` // an operator has moved its leaderships away; see Evacuate
	// HasHandedOver is Fence.HasHandedOver of the current fence.
	HasHandedOver bool  `msgpack:",omitempty"`
	FencedAt      int64 // Unix ms at the proposer of Fence
}

// Logs identifies the state of all logs on a gateway's card during one run of its process.
type Logs struct {
	Store       string
	Incarnation uint64
}

// StartStep is the least amount by which StoreIncarnation rises with each start.
const StartStep = 1 << 16

// HaveSeen reports whether l are the same logs as o, after a later start. It is false for a copy of o's card:
// the copy starts for the first time when the original starts again, so both have the same incarnation.
func (l Logs) HaveSeen(o Logs) bool {
	return l.Store == o.Store && l.Incarnation/StartStep > o.Incarnation/StartStep
}

// Logs returns the logs that the gateway has registered.
func (m *Member) Logs() Logs { return Logs{m.StoreID, m.StoreIncarnation} }

// PartitionState has the replicas of a partition and its leader. Replicas[0] is the
// preferred leader.
type PartitionState struct {
	Replicas []NodeID
	ISR      []NodeID
	Leader   NodeID

	LeaderEpoch    int32 // rises when another gateway becomes leader, and when the leader restarts
	PartitionEpoch int32 // rises with every change of a field other than ELR

	// ELR are the eligible leader replicas (KIP-966): they are not in the ISR, but have every acknowledged
	// record. It is empty unless the ISR is smaller than min_insync.
	ELR []NodeID `msgpack:",omitempty"`
	// LastISR is the last member of the ISR, while ISR is empty. Any other leader
	// that is not in ELR would lose confirmed records.
	LastISR []NodeID
	// LastLost means that the gateway in LastISR has another card now. Records that
	// only this gateway had are lost, so it is the worst choice as a leader.
	LastLost bool
	// LastLogs are the former logs of the gateway in LastISR, if it has others now. They had all confirmed
	// records.
	LastLogs Logs `msgpack:",omitempty"`
	// Adding are the replicas that a reassignment adds. Removing are those that leave
	// when all of Adding are in sync. Both are part of Replicas.
	Adding, Removing []NodeID
	// Unclean counts the unclean elections, which operators request.
	Unclean int32
	// UncleanEpoch is the leader epoch that began with the last unclean election. A replica whose log ends in an earlier
	// epoch may have acknowledged records that the leader lacks.
	UncleanEpoch int32 `msgpack:",omitempty"`
}

// LogEnd is the end of a replica's log.
type LogEnd struct {
	Epoch  int32 // leader epoch of the last record; -1: the log has none
	Offset int64 // behind the last record
}

// IsAhead reports whether e is the more complete log: it has a later leader epoch, or the same one and more records (KIP-966).
// A log whose records have all expired has no epoch, and is compared by its offset.
func (e LogEnd) IsAhead(o LogEnd) bool {
	if e.Epoch == o.Epoch || min(e.Epoch, o.Epoch) < 0 {
		return e.Offset > o.Offset
	}
	return e.Epoch > o.Epoch
}

// InISR reports whether n is in sync.
func (p *PartitionState) InISR(n NodeID) bool { return slices.Contains(p.ISR, n) }

// IsReplica reports whether n has a replica.
func (p *PartitionState) IsReplica(n NodeID) bool { return slices.Contains(p.Replicas, n) }

// Settled returns the number of replicas without those being added. min_insync is
// derived from it: new replicas would only delay confirmations.
func (p *PartitionState) Settled() int { return len(p.Replicas) - len(p.Adding) }

// Clone returns a copy that shares nothing.
func (p *PartitionState) Clone() PartitionState {
	c := *p
	c.Replicas, c.ISR, c.LastISR = slices.Clone(p.Replicas), slices.Clone(p.ISR), slices.Clone(p.LastISR)
	c.ELR, c.Adding, c.Removing = slices.Clone(p.ELR), slices.Clone(p.Adding), slices.Clone(p.Removing)
	return c
}

// StreamState is a stream of the site. Config is as requested: controller.Replicas
// and MinInsync return the values that result from its defaults.
type StreamState struct {
	// ID is the index of the change that created the stream. A stream that is deleted
	// and created again with the same name gets another ID, and does not get the old
	// records.
	ID         uint64
	Config     StreamConfig
	Partitions []PartitionState
}

// Drain has the drainer of a partition, and how far the partition was drained.
type Drain struct {
	LeaderEpoch int32  // the leader epoch in which Cursor was stored
	Cursor      []byte // encoded by bridge/drain
	// Node drains the partition instead of the leader. It is in sync and not fenced.
	// 0: the leader drains (node IDs begin at 1).
	Node NodeID
	// Epoch rises whenever Node changes. So the leader epoch and this one together
	// identify a single drainer.
	Epoch int32
	Seq   int64 // number of Cursor in these epochs; see PutDrain
	// Backlog is the number of records behind Cursor, for a partition of an adopted stream. Otherwise it is 0.
	Backlog int64 `msgpack:",omitempty"`
}

// Clock is the time at which a gateway booted. It is determined later, when the clock is set.
type Clock struct {
	Node   NodeID
	BootAt int64  // Unix ms
	Index  uint64 // of the change that created this entry; beyond ClocksMax the lowest is deleted
}

// LossCause is the reason for a Loss.
type LossCause string

// Causes of losses. The first two are certain. After the others, records are lost if the missing disks had any that no other one has.
const (
	LossDamaged         LossCause = "damaged"          // a disk has lost records that no other replica has
	LossDropped         LossCause = "dropped"          // retention has deleted records before they were drained
	LossUncleanElection LossCause = "unclean_election" // a replica that may lack records was elected
	LossReplaced        LossCause = "replaced"         // a gateway that may have had parked or unreplicated records was removed, or has another disk
	LossRecovered       LossCause = "recovered"        // the site was recovered at the named gateway, without its majority
	LossRolledBack      LossCause = "rolled_back"      // the named gateway has found that the others were restored from older images
)

// Loss notes that acknowledged records were lost, or may have been. The site keeps it until an operator dismisses it, so it
// outlives the disk and the gateway that it is about.
type Loss struct {
	Cause   LossCause `json:"cause"`
	Gateway string    `json:"gateway"`
	Store   string    `json:"-"`                // the disk, for LossDamaged and LossDropped
	Stream  string    `json:"stream,omitempty"` // for LossUncleanElection
	// Records is the number of records: at least so many for a certain cause, else at most so many. It is 0 if that is unknown.
	Records int64 `json:"records"`
}

// MaxLosses limits Image.Losses.
const MaxLosses = 64

// Image is the site's metadata after a change. A published image is never modified;
// see Clone.
type Image struct {
	Index   uint64 // raft index of the last change
	Site    string // random, set when the site was formed; "" before
	Members map[NodeID]Member
	Streams map[string]*StreamState
	Drains  map[PartitionID]Drain
	Sources map[string]NodeID // external broker → the gateway that reads it
	Clocks  map[string]Clock  // by boot ID; at most ClocksMax
	Losses  []Loss            // oldest first; replace the slice, never modify it
	NextID  NodeID            // for the next new member
	Era     uint64            // the current one; see BeginEra
	Salt    uint64            // of that BeginEra; 0: there was none
}

// NewImage returns the metadata of a site without members.
func NewImage() *Image {
	return &Image{Members: map[NodeID]Member{}, Streams: map[string]*StreamState{}, Drains: map[PartitionID]Drain{},
		Sources: map[string]NodeID{}, Clocks: map[string]Clock{}, NextID: 1}
}

// IsComplete reports whether the site has never given up confirmed records by an unclean election.
func (img *Image) IsComplete() bool {
	for _, s := range img.Streams {
		if slices.ContainsFunc(s.Partitions, func(p PartitionState) bool { return p.Unclean > 0 }) {
			return false
		}
	}
	return true
}

// Clone returns a copy with its own maps. It shares the streams: before you change
// one, replace it by its StreamState.Clone.
func (img *Image) Clone() *Image {
	c := *img
	c.Members, c.Streams = maps.Clone(img.Members), maps.Clone(img.Streams)
	c.Drains, c.Sources, c.Clocks = maps.Clone(img.Drains), maps.Clone(img.Sources), maps.Clone(img.Clocks)
	return &c
}

// Clone returns a copy that shares nothing.
func (s *StreamState) Clone() *StreamState {
	c := &StreamState{ID: s.ID, Config: s.Config, Partitions: make([]PartitionState, len(s.Partitions))}
	for i := range s.Partitions {
		c.Partitions[i] = s.Partitions[i].Clone()
	}
	return c
}

// Partition returns the state of p, nil if there is no such partition. Do not modify
// it.
func (img *Image) Partition(p PartitionID) *PartitionState {
	s := img.Streams[p.Stream]
	if s == nil || p.Partition < 0 || int(p.Partition) >= len(s.Partitions) {
		return nil
	}
	return &s.Partitions[p.Partition]
}

// Drainer returns the gateway that drains p, with the epochs that fence it. This is
// the assigned gateway, or the leader if none is assigned. NoNode: p has no leader.
func (img *Image) Drainer(p PartitionID) (n NodeID, leaderEpoch, epoch int32) {
	state := img.Partition(p)
	if state == nil {
		return NoNode, 0, 0
	}
	d := img.Drains[p]
	if n = state.Leader; d.Node > 0 && n != NoNode {
		n = d.Node
	}
	return n, state.LeaderEpoch, d.Epoch
}

// NameOf returns the name of a gateway, for output.
func (img *Image) NameOf(n NodeID) string {
	x, ok := img.Members[n]
	switch {
	case ok:
		return x.Name
	case n == NoNode:
		return "nobody"
	}
	return "removed"
}

// NamesOf returns the names of several gateways.
func (img *Image) NamesOf(nodes []NodeID) []string {
	names := make([]string, len(nodes))
	for i, n := range nodes {
		names[i] = img.NameOf(n)
	}
	return names
}

// Member returns the member with the given name.
func (img *Image) Member(name string) (Member, bool) {
	for _, x := range img.Members {
		if x.Name == name {
			return x, true
		}
	}
	return Member{}, false
}

// Incarnation returns the incarnation of n, 0 when n is no member.
func (img *Image) Incarnation(n NodeID) uint64 { return img.Members[n].Incarnation }

// CompleteLogs returns the logs with all confirmed records of a partition that has no leader. They belong to
// the last in-sync replica. It returns the zero value if that replica's flash has lost some of the records.
func (img *Image) CompleteLogs(p *PartitionState) Logs {
	if len(p.ISR) > 0 {
		last := img.Members[p.ISR[0]]
		return last.Logs()
	}
	return p.LastLogs
}

// IsSetAside reports whether any gateway has set these logs aside. It then drains their records.
func (img *Image) IsSetAside(logs Logs) bool {
	for _, x := range img.Members {
		if slices.ContainsFunc(x.SetAside, func(l Logs) bool { return l.HaveSeen(logs) }) {
			return true
		}
	}
	return false
}
