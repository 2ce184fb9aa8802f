package controller

import (
	"time"

	"cistern/gossip/metadata"
)

// Liveness is the state of a member as seen by the raft leader. Decide ignores members that are not in its
// list, so the caller must list missing members as dead once gossip has had time to discover everyone.
type Liveness struct {
	Name  string
	Alive bool
	For   time.Duration // how long Alive has had this value, measured on a monotonic clock
	// Unregistered is how long the member has been alive in an incarnation other than the registered one. It
	// is 0 if the member is registered or its incarnation is unknown. A gateway with a new disk can register
	// only after its old incarnation is fenced.
	Unregistered time.Duration

	Disk Disk
	// Unreachable lists the live members whose site port this member can't connect to.
	Unreachable []string
	// LeadsQuorum is set for the raft leader, to which partition leaders send their ISR changes.
	LeadsQuorum bool

	Uplink    Uplink        // as announced by the member
	UplinkFor time.Duration // how long Uplink has had this value
}

// Disk is the health of a gateway's disk, from best to worst. A gateway leads a partition only if no gateway
// with a healthier disk can.
type Disk uint8

const (
	DiskHealthy  Disk = iota
	DiskStalling      // within the last few minutes it was full, or a flush failed or took seconds
	DiskSlow          // its flushes take half a second or more
	DiskFailing       // its flushes fail or hang
)

// Policy holds the delays and limits that Decide works with.
type Policy struct {
	FenceAfter     time.Duration // how long a gateway must be dead before it is fenced
	RegisterWithin time.Duration // how long a restarted gateway has to register before its old incarnation is fenced
	ReplaceAfter   time.Duration // how long a gateway must be dead before its replicas are reassigned; longer than a reboot
	RescueAfter    time.Duration // the same, for a replica whose partition is below min_insync without it
	RebalanceAfter time.Duration // how long a gateway must be back before it is given leaderships and replicas again
	DrainAfter     time.Duration // how long an uplink must be down before another gateway drains, and how long that gateway's must be up
	DrainBackAfter time.Duration // how long a leader's uplink must be back before it drains its own partitions again

	MaxMoves    int // replicas catching up at the same time
	MaxLeaders  int // leaderships moved per call to Decide
	MaxDrainers int // drainers changed per call to Decide
	MaxChanges  int // changes per call to Decide
}

// DefaultPolicy returns the policy for a site of small gateways.
func DefaultPolicy() Policy {
	return Policy{RegisterWithin: 10 * time.Second, ReplaceAfter: 15 * time.Minute, RescueAfter: 10 * time.Second, RebalanceAfter: 2 * time.Minute,
		DrainAfter: 10 * time.Second, DrainBackAfter: time.Minute,
		MaxMoves: 4, MaxLeaders: 4, MaxDrainers: 16, MaxChanges: 64}
}

// Decide returns the changes that are needed, most urgent first. Call it again after those changes are
// applied, after every change in liveness, and periodically. now is only copied to Change.At. It does not
// affect any decision, because clocks can jump.
func Decide(now time.Time, img *metadata.Image, live []Liveness, p Policy) []metadata.Change {
	d := &decider{img: img, policy: p, at: now.UnixMilli(), live: make(map[string]Liveness, len(live))}
	for _, l := range live {
		d.live[l.Name] = l
	}
	d.fences()
	if len(d.changes) > 0 {
		return d.changes // all other decisions depend on the fences
	}
	d.leaders()
	d.resumes()
	d.bridges()
	d.drainers()
	if !d.rescue() { // a second reassignment of the same partition would be rejected
		d.replicas()
	}
	d.preferred()
	return d.changes
}

// decider collects the changes of one call to Decide.
type decider struct {
	img     *metadata.Image
	policy  Policy
	at      int64
	live    map[string]Liveness
	changes []metadata.Change
}

// propose adds a change. It returns false if MaxChanges has been reached.
func (d *decider) propose(c metadata.Change) bool {
	if len(d.changes) >= d.policy.MaxChanges {
		return false
	}
	c.At = d.at
	d.changes = append(d.changes, c)
	return true
}

// fences proposes fencing dead gateways, and the old incarnations of gateways that have restarted but not
// registered.
func (d *decider) fences() {
	for _, m := range membersByID(d.img, func(m *metadata.Member) bool { return !m.Fenced }) {
		l, known := d.live[m.Name]
		dead := known && !l.Alive && l.For >= d.policy.FenceAfter
		restarted := known && l.Alive && l.Unregistered > 0
		expired := restarted && l.Unregistered >= d.policy.RegisterWithin
		if dead || expired {
			d.propose(metadata.Change{Fence: &metadata.Fence{Node: m.ID, Incarnation: m.Incarnation}})
		}
	}
}

// leaders proposes elections for partitions that have no leader, or whose leader is evacuated or has a
// penalty. Apply elects a new leader automatically when one is available. If none was at the time, one may be
// now, for example because a follower has caught up.
func (d *decider) leaders() {
	forEachPartition(d.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		if n := d.betterLeader(id, p); n != metadata.NoNode {
			d.elect(id, p, n)
			return
		}
		d.readmit(id, p)
		n := successor(d.img, p, metadata.NoNode)
		if n == metadata.NoNode || n == p.Leader {
			return
		}
		relievesEvacuated := d.img.Members[p.Leader].Evacuated && !d.img.Members[n].Evacuated
		if p.Leader == metadata.NoNode || (relievesEvacuated && !d.isIsolated(id, p, n)) {
			d.elect(id, p, n)
		}
	})
}

func (d *decider) elect(id metadata.PartitionID, p *metadata.PartitionState, n metadata.NodeID) bool {
	return d.propose(metadata.Change{Elect: &metadata.Elect{Partition: id, Node: n, PartitionEpoch: p.PartitionEpoch}})
}

func (d *decider) reassign(id metadata.PartitionID, p *metadata.PartitionState, to []metadata.NodeID) bool {
	return d.propose(metadata.Change{Reassign: &metadata.Reassign{
		Partition: id, PartitionEpoch: p.PartitionEpoch, Replicas: to,
	}})
}

// usable reports whether a gateway may be assigned replicas.
func (d *decider) usable(m *metadata.Member) bool { return !m.Evacuated && d.isUp(m) }

func (d *decider) isUp(m *metadata.Member) bool { return !m.Fenced && d.live[m.Name].Alive }

func (d *decider) hasFailingDisk(m metadata.Member) bool {
	l := d.live[m.Name]
	return l.Alive && l.Disk == DiskFailing
}

// hasBadDisk reports whether a gateway's disk is slow or failing.
func (d *decider) hasBadDisk(m metadata.Member) bool {
	l := d.live[m.Name]
	return l.Alive && l.Disk >= DiskSlow
}

// steady reports whether a gateway has been alive long enough to get leaderships and replicas back.
func (d *decider) steady(m *metadata.Member) bool {
	return d.usable(m) && !d.hasBadDisk(*m) && d.live[m.Name].For >= d.policy.RebalanceAfter
}

// needsReplacement reports whether a gateway has been dead for ReplaceAfter, so that its replicas should be reassigned.
func (d *decider) needsReplacement(n metadata.NodeID) bool {
	return d.isDeadFor(n, d.policy.ReplaceAfter)
}

func (d *decider) isDeadFor(n metadata.NodeID, duration time.Duration) bool {
	m := d.img.Members[n]
	l, known := d.live[m.Name]
	dead := known && !l.Alive
	return m.Fenced && dead && l.For >= duration
}
