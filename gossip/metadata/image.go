package metadata

import (
	"maps"
	"slices"
)

// NodeID identifies a gateway within its site. The controller assigns it when the gateway first registers,
// and never reuses it.
type NodeID int32

// NoNode is the leader of a leaderless partition.
const NoNode NodeID = -1

// Limits of a site.
const (
	MaxMembers  = 64
	MaxReplicas = 5 // per partition
	MaxVoters   = 5 // gateways that vote in the quorum; the others are nonvoters
	MaxClocks   = 256
)

// Member is a gateway in the site's metadata.
type Member struct {
	ID      NodeID   `msgpack:"id"`
	Name    string   `msgpack:"name"`    // unique within the site
	Address string   `msgpack:"address"` // host:port for replication, quorum and admin traffic
	Zone    string   `msgpack:"zone"`    // a power circuit or building; all gateways with "" are in one zone
	Version string   `msgpack:"version"`
	Bridges []string `msgpack:"bridges"`           // the names of the bridges in its config
	Streams []string `msgpack:"streams,omitempty"` // the streams that its config declares
	Kafka   string   `msgpack:"kafka,omitempty"`   // host:port for Kafka clients; "" if it has no Kafka listener

	Backlog BacklogPolicy `msgpack:"backlog,omitempty"`

	// StoreID and StoreIncarnation identify the gateway's logs. Each disk has its own StoreID, and
	// StoreIncarnation increases every time the process starts.
	StoreID          string `msgpack:"store_id"`
	StoreIncarnation uint64 `msgpack:"store_incarnation"`
	// Incarnation increases on every start, even if the disk was replaced. Changes and requests for an older
	// incarnation are rejected.
	Incarnation uint64 `msgpack:"incarnation"`
	// Unclean is the Register.Unclean of this incarnation. It distinguishes a retried registration from a new
	// loss.
	Unclean bool `msgpack:"unclean"`
	// HasLost reports whether the current StoreID was ever registered as Unclean.
	HasLost bool   `msgpack:"has_lost,omitempty"`
	Orphans []Logs `msgpack:"orphans,omitempty"` // see Register
	// Unreplicated is the number of undrained records on this gateway that belong to no partition of the
	// site: kept records that are not imported yet, and those in orphaned logs that have not been adopted. They would be
	// lost with its disk. It may be an overestimate.
	Unreplicated int64 `msgpack:"unreplicated,omitempty"`

	Fenced    bool  `msgpack:"fenced"`    // declared dead: it leads no partition, and stays in an ISR only as the last member
	Evacuated bool  `msgpack:"evacuated"` // an operator has moved its leaderships away; see Evacuate
	FencedAt  int64 `msgpack:"fenced_at"` // Unix ms on the proposer of the Fence
}

// BacklogPolicy says whether a gateway needs records to be kept for an upstream. A site keeps them unless all of its
// gateways waive that.
type BacklogPolicy string

// The backlog policies.
const (
	BacklogUndecided BacklogPolicy = ""       // an upstream may be configured later
	BacklogKept      BacklogPolicy = "kept"   // for good, even if the config has only bridges
	BacklogWaived    BacklogPolicy = "waived" // messages leave only over bridges
)

// Logs identifies the state of all logs on a gateway's disk during one run of its process.
type Logs struct {
	Store       string `msgpack:"store"`
	Incarnation uint64 `msgpack:"incarnation"`
}

// StartStep is the minimum amount by which StoreIncarnation increases on each start.
const StartStep = 1 << 16

// IsSuccessorOf reports whether l identifies the same logs as o, at a later start. It is false for a clone of o's
// disk: the clone's first start corresponds to the original's next one, so both have the same incarnation.
func (l Logs) IsSuccessorOf(o Logs) bool {
	return l.Store == o.Store && l.Incarnation/StartStep > o.Incarnation/StartStep
}

// Logs returns the logs that the gateway has registered.
func (m *Member) Logs() Logs { return Logs{m.StoreID, m.StoreIncarnation} }

// PartitionState holds a partition's replicas and leader. Replicas[0] is the preferred leader.
type PartitionState struct {
	Replicas []NodeID `msgpack:"replicas"`
	ISR      []NodeID `msgpack:"isr"`
	Leader   NodeID   `msgpack:"leader"`

	LeaderEpoch    int32 `msgpack:"leader_epoch"`    // increases when the leader changes or restarts
	PartitionEpoch int32 `msgpack:"partition_epoch"` // increases whenever a field other than ELR changes

	// ELR lists the eligible leader replicas (KIP-966), which are not in the ISR but have every acknowledged
	// record. It is empty unless the ISR is smaller than min_insync.
	ELR []NodeID `msgpack:"elr,omitempty"`
	// LastISR holds the last member of the ISR while ISR is empty. Electing any other replica that is not in
	// ELR would lose acknowledged records.
	LastISR []NodeID `msgpack:"last_isr"`
	// LastLogs identifies the previous logs of the gateway in LastISR, if they have been replaced. They held
	// all acknowledged records.
	LastLogs Logs `msgpack:"last_logs,omitempty"`
	// Adding lists the replicas that a reassignment is adding. Removing lists those that will be removed once
	// all of Adding are in sync. Both are subsets of Replicas.
	Adding   []NodeID `msgpack:"adding"`
	Removing []NodeID `msgpack:"removing"`
	// Unclean counts the unclean elections, which operators request.
	Unclean int32 `msgpack:"unclean"`
	// UncleanEpoch is the leader epoch that began with the last unclean election. A replica whose log ends in
	// an earlier epoch may hold acknowledged records that the leader lacks.
	UncleanEpoch int32 `msgpack:"unclean_epoch,omitempty"`
}

// LogEnd is the end of a replica's log.
type LogEnd struct {
	Epoch  int32 // leader epoch of the last record; -1 if the log is empty
	Offset int64 // offset after the last record
}

// IsAhead reports whether e is more complete than o: it has a higher leader epoch, or the same epoch and more
// records (KIP-966). A log whose records have all expired has no epoch and is compared by offset alone.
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

// Settled returns the number of replicas, excluding those being added. min_insync is derived from it, because
// counting new replicas would only delay acknowledgments.
func (p *PartitionState) Settled() int { return len(p.Replicas) - len(p.Adding) }

// Clone returns a deep copy.
func (p *PartitionState) Clone() PartitionState {
	c := *p
	c.Replicas = slices.Clone(p.Replicas)
	c.ISR = slices.Clone(p.ISR)
	c.LastISR = slices.Clone(p.LastISR)
	c.ELR = slices.Clone(p.ELR)
	c.Adding = slices.Clone(p.Adding)
	c.Removing = slices.Clone(p.Removing)
	return c
}

// StreamState is a stream of the site. Config is stored as requested; controller.Replicas and
// controller.MinInsync resolve its defaults.
type StreamState struct {
	// ID is the raft index of the change that created the stream. A stream that is deleted and recreated
	// under the same name gets a new ID and does not inherit the old records.
	ID         uint64           `msgpack:"id"`
	Config     StreamConfig     `msgpack:"config"`
	Partitions []PartitionState `msgpack:"partitions"`
}

// Drain records which gateway drains a partition and how far it has gotten.
type Drain struct {
	LeaderEpoch int32  `msgpack:"leader_epoch"` // the leader epoch in which Cursor was stored
	Cursor      []byte `msgpack:"cursor"`       // encoded by bridge/drain
	// Node is the gateway that drains the partition in place of the leader. It is in sync and not fenced. 0
	// means that the leader drains (node IDs start at 1).
	Node NodeID `msgpack:"node"`
	// Epoch increases whenever Node changes, so together with the leader epoch it identifies a single
	// drainer.
	Epoch int32 `msgpack:"epoch"`
	Seq   int64 `msgpack:"seq"` // sequence number of Cursor within these epochs; see PutDrain
	// Backlog is the number of records after Cursor, for a partition of an adopted stream. Otherwise it is 0.
	Backlog int64 `msgpack:"backlog,omitempty"`
}

// Clock is the time at which a gateway booted. While no gateway knows the time, it is relative to another boot.
type Clock struct {
	Node   NodeID `msgpack:"node"`           // the gateway that reported it
	Base   string `msgpack:"base,omitempty"` // a boot that has no Clock of its own, or "" for the Unix epoch
	BootAt int64  `msgpack:"boot_at"`        // ms after Base
	Index  uint64 `msgpack:"index"`          // raft index of the change that created the entry; the lowest is deleted beyond MaxClocks
}

// ClockOf returns the Clock of a boot. A boot without one is its own base.
func (img *Image) ClockOf(boot string) Clock {
	if c, ok := img.Clocks[boot]; ok {
		return c
	}
	return Clock{Base: boot}
}

// LossCause is the reason for a Loss.
type LossCause string

// Causes of losses. The first two are certain losses. With the others, records are lost only if the missing
// disks held the only copy.
const (
	LossDamaged         LossCause = "damaged"          // a disk lost records that no other replica has
	LossDropped         LossCause = "dropped"          // retention deleted records before they were drained
	LossUncleanElection LossCause = "unclean_election" // a replica that may lack records was elected
	LossReplaced        LossCause = "replaced"         // a gateway that had unreplicated records was removed or got a new disk
	LossRecovered       LossCause = "recovered"        // the site was recovered on the named gateway, without a majority
	LossRolledBack      LossCause = "rolled_back"      // the named gateway found that the others were restored from older images
)

// Loss records that acknowledged records were, or may have been, lost. The site keeps it until an operator
// dismisses it or a gateway disproves it, so it outlives the disk and the gateway concerned.
type Loss struct {
	Cause   LossCause `json:"reason" msgpack:"cause"`
	Gateway string    `json:"gateway" msgpack:"gateway"`
	Store   string    `json:"-" msgpack:"store"`                 // the disk, for LossDamaged and LossDropped
	Stream  string    `json:"stream,omitempty" msgpack:"stream"` // for LossUncleanElection
	// Records is the number of lost records: a lower bound if the loss is certain, and an upper bound
	// otherwise. It is 0 if unknown.
	Records int64 `json:"records" msgpack:"records"`
	// Missing is the disk whose return disproves a possible loss. It is zero if there is none.
	Missing MissingDisk `json:"-" msgpack:"missing,omitempty"`
}

// MissingDisk describes a disk that a site has continued without.
type MissingDisk struct {
	Logs Logs `msgpack:"logs"` // its last registration that the site knows of
	// MinOffsets is a lower bound for the sum of its end offsets, without reserved streams. It reveals a copy that was made
	// while the gateway was running.
	MinOffsets int64 `msgpack:"min_offsets,omitempty"`
}

// WithoutDisk returns l as an operator sees it, and as earlier versions store it.
func (l Loss) WithoutDisk() Loss {
	l.Missing = MissingDisk{}
	return l
}

// MaxLosses limits Image.Losses.
const MaxLosses = 64

// AppendLoss returns a copy of all with l added. If the list is full, the oldest entry is dropped. The next one then
// stands for it, so no disk can disprove that one.
func AppendLoss(all []Loss, l Loss) []Loss {
	all = append(slices.Clone(all), l)
	if len(all) > MaxLosses {
		all = all[1:]
		all[0] = all[0].WithoutDisk()
	}
	return all
}

// Image is the site's metadata as of some change. A published image is never modified; see Clone.
type Image struct {
	Index      uint64 // raft index of the last change
	Site       string // random ID, set when the site forms; "" until then
	Members    map[NodeID]Member
	Streams    map[string]*StreamState
	Drains     map[PartitionID]Drain
	Bridges    map[string]NodeID // bridge → the gateway that runs it
	Clocks     map[string]Clock  // by boot ID; at most MaxClocks
	Losses     []Loss            // oldest first; replace the slice instead of modifying it
	NextID     NodeID            // ID for the next new member
	Generation uint64            // the current cluster generation; see BeginGeneration
	Salt       uint64            // from that BeginGeneration; 0 if there was none
}

// NewImage returns the metadata of a site without members.
func NewImage() *Image {
	return &Image{Members: map[NodeID]Member{}, Streams: map[string]*StreamState{}, Drains: map[PartitionID]Drain{},
		Bridges: map[string]NodeID{}, Clocks: map[string]Clock{}, NextID: 1}
}

// IsComplete reports whether the site has never discarded acknowledged records through an unclean election.
func (img *Image) IsComplete() bool {
	for _, s := range img.Streams {
		if slices.ContainsFunc(s.Partitions, func(p PartitionState) bool { return p.Unclean > 0 }) {
			return false
		}
	}
	return true
}

// Clone returns a copy with its own maps. The streams are shared, so replace a stream with its
// StreamState.Clone before modifying it.
func (img *Image) Clone() *Image {
	c := *img
	c.Members = maps.Clone(img.Members)
	c.Streams = maps.Clone(img.Streams)
	c.Drains = maps.Clone(img.Drains)
	c.Bridges = maps.Clone(img.Bridges)
	c.Clocks = maps.Clone(img.Clocks)
	return &c
}

// Clone returns a deep copy.
func (s *StreamState) Clone() *StreamState {
	c := &StreamState{ID: s.ID, Config: s.Config, Partitions: make([]PartitionState, len(s.Partitions))}
	for i := range s.Partitions {
		c.Partitions[i] = s.Partitions[i].Clone()
	}
	return c
}

// Partition returns the state of p, or nil if there is no such partition. The caller must not modify it.
func (img *Image) Partition(p PartitionID) *PartitionState {
	s := img.Streams[p.Stream]
	if s == nil || p.Partition < 0 || int(p.Partition) >= len(s.Partitions) {
		return nil
	}
	return &s.Partitions[p.Partition]
}

// Drainer returns the gateway that drains p, along with the epochs that fence it. That is the assigned
// gateway, or the leader if none is assigned. It returns NoNode if p has no leader.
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

// NameOf returns the name of a gateway for display.
//
//go:noinline // keeps the binary small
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
//
//go:noinline // keeps the binary small
func (img *Image) NamesOf(nodes []NodeID) []string {
	names := make([]string, len(nodes))
	for i, n := range nodes {
		names[i] = img.NameOf(n)
	}
	return names
}

// Member returns the member with the given name.
//
//go:noinline // keeps the binary small
func (img *Image) Member(name string) (Member, bool) {
	for _, x := range img.Members {
		if x.Name == name {
			return x, true
		}
	}
	return Member{}, false
}

// Incarnation returns the incarnation of n, or 0 if n is not a member.
func (img *Image) Incarnation(n NodeID) uint64 { return img.Members[n].Incarnation }

// CompleteLogs returns the logs that hold all acknowledged records of a leaderless partition, which are those
// of the last in-sync replica. It returns the zero value if that replica's disk has lost some of the records.
func (img *Image) CompleteLogs(p *PartitionState) Logs {
	if len(p.ISR) > 0 {
		last := img.Members[p.ISR[0]]
		return last.Logs()
	}
	return p.LastLogs
}

// IsOrphaned reports whether any gateway has orphaned these logs, in which case that gateway drains their
// records.
func (img *Image) IsOrphaned(logs Logs) bool {
	for _, x := range img.Members {
		if slices.ContainsFunc(x.Orphans, func(l Logs) bool { return l.IsSuccessorOf(logs) }) {
			return true
		}
	}
	return false
}

// IsUndeclared reports whether a stream needs a declaration, and no member has registered with one. A member
// that is down still counts.
func (img *Image) IsUndeclared(stream string) bool {
	for _, m := range img.Members {
		if slices.Contains(m.Streams, stream) {
			return false
		}
	}
	s := img.Streams[stream]
	return s != nil && s.Config.NeedsDeclaration()
}
