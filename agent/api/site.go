package api

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"cistern/gossip"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/gossip/vip"
	"cistern/segstore/forward"
	"cistern/segstore/replica"
)

// Site is the site as this gateway knows it. While the network is cut, gateways can
// know different things.
type Site struct {
	Name    string        `json:"name"`
	ID      string        `json:"id"` // random, made when the site was formed; "" until then
	Formed  bool          `json:"formed"`
	Members []Member      `json:"members"` // by name; this gateway is one of them
	Quorum  quorum.Status `json:"quorum"`

	Address *vip.Status `json:"address,omitempty"` // for devices; nil if this gateway knows of none

	ReplaceSeconds float64 `json:"replace_seconds"` // a gateway may be away this long until others take its replicas over

	WaitsFor     string `json:"waits_for,omitempty"` // why this gateway is not registered yet; "" if it is
	Behind       string `json:"behind,omitempty"`    // first metadata change that this version can't apply; "": it can apply all
	ReplicaError string `json:"not_kept,omitempty"`  // why this gateway can't keep a replica; "" if it keeps all
	Failure      string `json:"failure,omitempty"`   // why the site's metadata can't be written here; "" if it can

	Parked       Parked   `json:"parked"`                 // sum over all streams
	HealthScore  int      `json:"health_score"`           // of gossip: 0 is good; higher if this gateway is slow to answer
	Conflict     string   `json:"conflict"`               // a gateway of another site with the same key, or ""
	NameConflict string   `json:"name_conflict"`          // address of another gateway with the same name, or ""
	OtherKey     []string `json:"other_key,omitempty"`    // addresses of gateways that have another site key
	NoMDNS       string   `json:"no_mdns,omitempty"`      // why mDNS can't search, with the cure; "" if it can, or is off
	ConfigDiffs  []string `json:"config_diffs"`           // streams with other settings on this gateway than on the site
	NoOperators  bool     `json:"no_operators,omitempty"` // this gateway's configuration has none
	// With operators, these users have no valid signature. Those in UsersUnsigned are older than the operators, and can
	// still log in.
	UsersUnsigned []string `json:"users_unsigned,omitempty"`
	UsersIgnored  []string `json:"users_ignored,omitempty"`
	replica.Stats
	Parking forward.Counts `json:"parking"` // since the start of the process

	MayPark bool            `json:"may_park,omitempty"` // a gateway may acknowledge records that no other one knows of
	Losses  []metadata.Loss `json:"losses,omitempty"`   // not dismissed yet; without those in this gateway's Storage and Streams

	Mending []Mending `json:"mending"` // records that flash lost and that are not restored yet
}

// Mending is a range of records that this gateway's flash lost, and that it tries to fetch from
// other replicas.
type Mending struct {
	Stream    string   `json:"stream"`
	Partition int32    `json:"partition"`
	First     int64    `json:"first"`
	Last      int64    `json:"last"`
	Seconds   float64  `json:"seconds"`  // since the loss was found
	Awaits    []string `json:"awaits"`   // gateways that may have the records, and are not in touch or can't check now
	Unproven  []string `json:"unproven"` // gateways that sent records of which this gateway can't prove that they are the same
	Reason    string   `json:"reason"`
}

// mendingTexts describes each range in Mending, with its cure.
func (s *Site) mendingTexts() (all []string) {
	for _, m := range s.Mending {
		all = append(all, fmt.Sprintf("%s/%d offsets %d to %d: %s", m.Stream, m.Partition, m.First, m.Last, m.cure(s)))
	}
	return all
}

// cure returns the steps that bring the records back. If no other gateway can help, the cause is
// this gateway's flash.
func (m *Mending) cure(s *Site) string {
	var all, away, alive []string
	for _, name := range m.Awaits {
		if member := s.Member(name); member != nil && member.State == MemberAlive {
			alive = append(alive, name)
		} else {
			away = append(away, name)
		}
	}
	if len(away) > 0 {
		all = append(all, "bring "+strings.Join(away, " or ")+" back; `cistern site remove NAME` if one is gone for good")
	}
	if len(alive) > 0 {
		all = append(all, "waiting for "+strings.Join(alive, " or ")+", which is up but has not sent them ("+m.Reason+")")
	}
	if len(m.Unproven) > 0 {
		all = append(all, "let "+strings.Join(m.Unproven, " or ")+" lead (`cistern site evacuate` with this gateway's name): this gateway can't prove that their records are the same")
	}
	if len(all) == 0 {
		return m.Reason + ": replace the card, or make room"
	}
	return strings.Join(all, "; ")
}

// States of a Member, as gossip reports them.
const (
	MemberAlive   = "alive"
	MemberSuspect = "suspect" // did not answer a probe; other gateways probe it
	MemberDead    = "dead"
	MemberLeft    = "left"    // has stopped, and announced that
	MemberUnknown = "unknown" // registered, but not in touch since this gateway started
)

// Member is one gateway of the site. The fields from ID to Replicas come from the site's metadata,
// and are zero until the gateway is registered. The gateway itself sends Meta by gossip.
type Member struct {
	Name         string    `json:"name"`
	Self         bool      `json:"self"`
	State        string    `json:"state"`
	Since        time.Time `json:"since,omitzero"` // of State; the start of this gateway if it is unknown
	Voter        bool      `json:"voter"`
	QuorumLeader bool      `json:"quorum_leader"`

	// The path from this gateway to the member.
	RoundTripSeconds float64 `json:"round_trip_seconds,omitempty"`
	UDPBlocked       bool    `json:"udp_blocked,omitempty"`

	ID          metadata.NodeID `json:"id"`
	Incarnation uint64          `json:"incarnation"`
	Fenced      bool            `json:"fenced"`    // taken for dead: leads no partition, and is in no ISR
	Evacuated   bool            `json:"evacuated"` // leads no partition, by an operator's order
	Leads       int             `json:"leads"`     // number of partitions
	Replicas    int             `json:"replicas"`  // number of partitions with a replica there

	gossip.Meta

	Unreplicated int64 `json:"records_unreplicated,omitempty"` // see metadata.Member
}

// IsDead reports whether gossip can't reach the member, although it was not stopped. A gateway that has just started
// does not know the others yet.
func (m *Member) IsDead() bool {
	return m.State == MemberDead || m.State == MemberUnknown && time.Since(m.Since) > electionGrace
}

// Replication describes the replicas of a partition. It is zero on a site of one. If
// Role is "", this gateway has no replica, and does not know the partition's offsets.
type Replication struct {
	Role            string           `json:"role,omitempty"`   // of this gateway: leader, follower or ""
	Leader          string           `json:"leader,omitempty"` // name; "": no leader
	Awaits          string           `json:"awaits,omitempty"` // without a leader: the gateways or the card that could lead
	LeaderEpoch     int32            `json:"leader_epoch,omitempty"`
	Drainer         string           `json:"drainer,omitempty"` // gateway that drains the partition: the leader, or another in-sync replica
	DrainEpoch      int32            `json:"drain_epoch,omitempty"`
	Replicas        []string         `json:"replicas,omitempty"` // the preferred leader first
	ISR             []string         `json:"isr,omitempty"`
	ELR             []string         `json:"elr,omitempty"` // eligible leader replicas: not in sync, but with every acknowledged record
	MinInsync       int              `json:"min_insync,omitempty"`
	WantedCopies    int              `json:"wanted_copies,omitempty"`    // the configured number of replicas, but at most that of the site's gateways
	UnderReplicated bool             `json:"under_replicated,omitempty"` // fewer in sync than replicas
	Followers       []Follower       `json:"followers,omitempty"`        // nil unless Role is leader
	Starved         *replica.Starved `json:"starved,omitempty"`          // records that a follower needs next and no replica has; nil unless Role is leader
	Truncated       int64            `json:"records_truncated,omitempty"`
	FetchError      string           `json:"unfed,omitempty"`               // why the follower here gets no records from its leader
	MaybeAcked      int64            `json:"records_maybe_acked,omitempty"` // above the high watermark here, but perhaps below that of an earlier or other leader
	Diverged        int64            `json:"records_diverged,omitempty"`    // undrained records of the replica here, if its leader lacks some of them
	Stopped         string           `json:"stopped,omitempty"`             // why the replica here has stopped until a restart
	Unclean         int32            `json:"elections_unclean,omitempty"`   // number in all time; each may have lost records
}

// Values of Replication.Role.
const (
	RoleLeader   = "leader"
	RoleFollower = "follower"
)

// Follower describes how far a follower is behind its leader.
type Follower struct {
	Name     string  `json:"name"`
	Lag      int64   `json:"lag_records"`
	CaughtUp float64 `json:"caught_up_seconds"` // time since it had all records; -1 if it never had
}

// LagMax returns the highest lag of a follower in records, or -1 if no follower is known.
func (r *Replication) LagMax() int64 {
	lag := int64(-1)
	for _, f := range r.Followers {
		lag = max(lag, f.Lag)
	}
	return lag
}

// Parked counts the records that wait on this gateway for the leader of their partition.
type Parked struct {
	Records       int64   `json:"records"`        // on flash, and confirmed to the devices
	Bytes         int64   `json:"bytes"`          // of Records, estimated from the mean record size
	Held          int64   `json:"held_records"`   // in memory, not confirmed yet
	OldestSeconds float64 `json:"oldest_seconds"` // -1 if no records wait
	Reason        string  `json:"reason,omitempty"`
}

// String returns the counts and the reason.
func (p Parked) String() string {
	s := fmt.Sprintf("%s confirmed, %s not", human.Plural(p.Records, "record"), human.Count(p.Held))
	if p.Reason != "" {
		s += ": " + p.Reason
	}
	return s
}

// text returns a number of records of a stream, with the reason why they wait.
func (p Parked) text(stream string, records int64) string {
	text := human.Plural(records, "record") + " of " + stream
	if p.Reason != "" {
		text += ": " + p.Reason
	}
	return text
}

// Add adds o to p, and keeps the first reason.
func (p *Parked) Add(o Parked) {
	p.Records += o.Records
	p.Bytes += o.Bytes
	p.Held += o.Held
	p.OldestSeconds = max(p.OldestSeconds, o.OldestSeconds)
	p.Reason = cmp.Or(p.Reason, o.Reason)
}

// ParkedTotal returns the sum over all streams.
func (d *Document) ParkedTotal() Parked {
	total := Parked{OldestSeconds: -1}
	for _, s := range d.Streams {
		if s.Parked != nil {
			total.Add(*s.Parked)
		}
	}
	return total
}

// Dead returns the names of the gateways that gossip can't reach. Those that were stopped or removed are not dead.
func (s *Site) Dead() []string {
	if s == nil || s.Quorum.Removed { // then the members are out of date
		return nil
	}
	return s.Names((*Member).IsDead)
}

// Names returns the names of the members that match. s may be nil.
func (s *Site) Names(matches func(*Member) bool) (names []string) {
	for i := 0; s != nil && i < len(s.Members); i++ {
		if m := &s.Members[i]; matches(m) {
			names = append(names, m.Name)
		}
	}
	return names
}

// Alive returns the names of the gateways that are alive.
func (s *Site) Alive() []string {
	return s.Names(func(m *Member) bool { return m.State == MemberAlive })
}

// othersAlive returns the names of the other gateways that are alive and match.
func (s *Site) othersAlive(matches func(*Member) bool) []string {
	return s.Names(func(m *Member) bool { return m.State == MemberAlive && !m.Self && matches(m) })
}

// Member returns the member with that name, or nil if the site has no such member.
func (s *Site) Member(name string) *Member {
	for i := range s.Members {
		if s.Members[i].Name == name {
			return &s.Members[i]
		}
	}
	return nil
}

// Self returns the member that is this gateway, or nil if the members are not known yet.
func (s *Site) Self() *Member {
	for i := range s.Members {
		if s.Members[i].Self {
			return &s.Members[i]
		}
	}
	return nil
}
