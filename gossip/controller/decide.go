package controller

import (
	"time"

	"cistern/gossip/metadata"
)

// Liveness is the state of a member as seen by the raft leader. Decide ignores
// members that are not in its list. So the caller has to list missing members as dead, as soon
// as gossip has had the time to find all members.
type Liveness struct {
	Name  string
	Alive bool
	For   time.Duration // how long Alive has had this value, by a monotonic clock
	// Unregistered is how long the member has been alive in another incarnation than
	// the registered one. 0: it is registered, or its incarnation is unknown. A
	// gateway with a new card can register only after its old incarnation is fenced.
	Unregistered time.Duration

	Disk Disk
	// Unreached has the names of members to whose site port this one can't connect, although they are alive.
	Unreached []string
	// LeadsQuorum is set for the raft leader, to which partition leaders send their ISR changes.
	LeadsQuorum bool

	Uplink    Uplink        // as announced by the member
	UplinkFor time.Duration // how long Uplink has had this value
}

// Disk is the state of a gateway's disk, the best first. A gateway leads only partitions that none with a better disk can lead.
type Disk uint8

const (
	DiskWorks  Disk = iota
	DiskStalls      // in the last minutes it was full, or a flush took seconds or failed
	DiskFails       // its flushes take seconds or fail now
)

// Policy has the delays and limits of decisions.
type Policy struct {
	FenceAfter     time.Duration // from the death of a gateway until it is fenced
	RegisterWithin time.Duration // from the restart of a gateway until its old incarnation is fenced, if it does not register
	ReplaceAfter   time.Duration // from the death of a gateway until others get its replicas; longer than a reboot
	RescueAfter    time.Duration // the same, for a replica without which its partition stays below min_insync
	RebalanceAfter time.Duration // from the return of a gateway until it gets leaderships and replicas again
	DrainAfter     time.Duration // from the loss of an uplink until another gateway drains; the uplink of that one must have worked as long
	DrainBackAfter time.Duration // from the return of a leader's uplink until the leader drains its partitions again

	MovesMax    int // replicas being filled at the same time
	LeadersMax  int // leaderships moved by one Decide
	DrainersMax int // drainers changed by one Decide
	ChangesMax  int // changes of one Decide
}

// DefaultPolicy returns the policy for a site of small gateways.
func DefaultPolicy() Policy {
	return Policy{RegisterWithin: 10 * time.Second, ReplaceAfter: 15 * time.Minute, RescueAfter: 10 * time.Second, RebalanceAfter: 2 * time.Minute,
		DrainAfter: 10 * time.Second, DrainBackAfter: time.Minute,
		MovesMax: 4, LeadersMax: 4, DrainersMax: 16, ChangesMax: 64}
}

// Decide returns the changes that are due, the most urgent ones first. Call it again
// after these changes, after each change of liveness, and periodically. now becomes
// Change.At. It has no influence on decisions, because clocks jump.
func Decide(now time.Time, img *metadata.Image, live []Liveness, p Policy) []metadata.Change {
	d := &decider{img: img, policy: p, at: now.UnixMilli(), live: make(map[string]Liveness, len(live))}
	for _, l := range live {
		d.live[l.Name] = l
	}
	d.fences()
	if len(d.changes) > 0 {
		return d.changes // all other decisions depend on them
	}
	d.leaders()
	d.resumes()
	d.sources()
	d.drainers()
	if !d.rescue() { // a second reassignment of the same partition would be refused
		d.replicas()
	}
	d.preferred()
	return d.changes
}

// decider collects the changes of one Decide.
type decider struct {
	img     *metadata.Image
	policy  Policy
	at      int64
	live    map[string]Liveness
	changes []metadata.Change
}

// propose adds a change. It returns false if there are ChangesMax already.
func (d *decider) propose(c metadata.Change) bool {
	if len(d.changes) >= d.policy.ChangesMax {
		return false
	}
	c.At = d.at
	d.changes = append(d.changes, c)
	return true
}

// fences proposes to fence dead gateways, and the old incarnations of gateways that
// have restarted but not registered.
func (d *decider) fences() {
	for _, m := range byID(d.img, func(m *metadata.Member) bool { return !m.Fenced }) {
		l, known := d.live[m.Name]
		dead := known && !l.Alive && l.For >= d.policy.FenceAfter
		over := known && l.Alive && l.Unregistered > 0 && l.Unregistered >= d.policy.RegisterWithin
		if dead || over {
			d.propose(metadata.Change{Fence: &metadata.Fence{Node: m.ID, Incarnation: m.Incarnation}})
		}
	}
}

// leaders proposes elections for partitions without a leader, and for those with a
// leader that is evacuated or has a handicap. Apply elects a new leader by itself
// if one is available. If there was none, it may be available now, for example because a
// follower has caught up.
func (d *decider) leaders() {
	each(d.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		if n := d.betterLeader(id, p); n != metadata.NoNode {
			d.elect(id, p, n)
			return
		}
		d.readmit(id, p)
		n := successor(d.img, p, metadata.NoNode)
		if n == metadata.NoNode || n == p.Leader {
			return
		}
		if p.Leader == metadata.NoNode || d.img.Members[p.Leader].Evacuated && !d.img.Members[n].Evacuated && !d.isCutOff(id, p, n) {
			d.elect(id, p, n)
		}
	})
}

func (d *decider) elect(id metadata.PartitionID, p *metadata.PartitionState, n metadata.NodeID) bool {
	return d.propose(metadata.Change{Elect: &metadata.Elect{Partition: id, Node: n, PartitionEpoch: p.PartitionEpoch}})
}

func (d *decider) reassign(id metadata.PartitionID, p *metadata.PartitionState, to []metadata.NodeID) bool {
	return d.propose(metadata.Change{Reassign: &metadata.Reassign{Partition: id, PartitionEpoch: p.PartitionEpoch, Replicas: to}})
}

// usable reports whether a gateway may get replicas.
func (d *decider) usable(m *metadata.Member) bool { return !m.Evacuated && d.isUp(m) }

func (d *decider) isUp(m *metadata.Member) bool { return !m.Fenced && d.live[m.Name].Alive }

func (d *decider) hasFailingDisk(m metadata.Member) bool {
	l := d.live[m.Name]
	return l.Alive && l.Disk == DiskFails
}

// steady reports whether a gateway has been alive long enough to get leaderships and replicas back.
func (d *decider) steady(m *metadata.Member) bool {
	return d.usable(m) && !d.hasFailingDisk(*m) && d.live[m.Name].For >= d.policy.RebalanceAfter
}

// isGone reports whether a gateway has been dead for ReplaceAfter, so that others get its replicas.
func (d *decider) isGone(n metadata.NodeID) bool { return d.isDeadFor(n, d.policy.ReplaceAfter) }

func (d *decider) isDeadFor(n metadata.NodeID, least time.Duration) bool {
	m := d.img.Members[n]
	l, known := d.live[m.Name]
	isDead := known && !l.Alive
	return m.Fenced && isDead && l.For >= least
}
