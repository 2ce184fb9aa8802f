package quorum

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"cistern/gossip"
	"cistern/gossip/metadata"
)

// maxVoterLag is the number of entries by which a gateway may lag and still be promoted to voter.
const maxVoterLag = 64

// reconcileServers forms a site if this gateway has none. On the raft leader it makes the next change to the raft
// configuration. It returns true if it changed nothing.
func (k *Keeper) reconcileServers(ctx context.Context) (idle bool) {
	q := k.Quorum
	members := k.Members()
	leader, self := q.Leader()
	if !q.Bootstrapped() {
		if leader == "" { // otherwise a site is adding this gateway
			k.form(ctx, members)
		}
		return true
	}
	img := q.Image()
	k.checkRemoved(ctx, members, leader)
	if !self || img.Site == "" || q.awaitsGeneration() {
		k.serversLeaderSince = time.Time{}
		return true
	}
	if k.serversLeaderSince.IsZero() {
		k.serversLeaderSince = time.Now()
	}
	v := view{self: q.c.Name, servers: q.Servers(), members: members, img: img, now: time.Now(),
		leaderFor: time.Since(k.serversLeaderSince), replaceAfter: k.Policy.ReplaceAfter, conflict: q.conflict.Load() != nil}
	if v.removed(v.self) {
		q.transferLeadership() // the next leader removes this gateway
		return true
	}
	for _, s := range v.steps() {
		if (s.action == add || s.action == promote) && !k.isReady(ctx, s, img) {
			continue
		}
		if err := q.change(ctx, s); err != nil {
			k.Logger.Warn("failed to change the raft configuration", "step", s.action, "gateway", s.server.Name, "error", err)
			return true
		}
		k.Logger.Info("changed the raft configuration", "step", s.action, "gateway", s.server.Name, "address", s.server.Address)
		return false
	}
	return true
}

// isReady reports whether a gateway can be added or promoted to voter.
//
// A gateway that is being added must not have another site's log, which gossip may reveal too late. If it is
// not a member, it must have no log at all, so a removed gateway is added again only after Forget.
//
// A new voter must have nearly the whole log, including an entry from this leader, because a majority may
// depend on it immediately. With an empty log it would not vote.
func (k *Keeper) isReady(ctx context.Context, s step, img *metadata.Image) bool {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	resp, err := k.Quorum.client.call(ctx, s.server.Name, request{Kind: kindStatus})
	if err != nil || resp.Status != statusOK {
		return false
	}
	if s.action == add {
		_, isMember := img.Member(s.server.Name)
		switch resp.Site {
		case img.Site:
			return isMember || resp.Last == 0
		case "":
			return resp.Last == 0
		}
		return false
	}
	r := k.Quorum.raft
	return resp.Site == img.Site && resp.LastTerm == r.CurrentTerm() && resp.Applied+maxVoterLag >= r.LastIndex()
}

// change performs one step and waits for it to be committed.
func (q *Quorum) change(ctx context.Context, s step) error {
	return q.await(ctx, func() raft.Future { return q.startChange(s) })
}

func (q *Quorum) startChange(s step) raft.Future {
	id := raft.ServerID(s.server.Name)
	addr := raft.ServerAddress(joinPeer(s.server.Name, s.server.Address))
	switch s.action {
	case add, move:
		if s.server.Voter {
			return q.raft.AddVoter(id, addr, 0, diskTimeout)
		}
		return q.raft.AddNonvoter(id, addr, 0, diskTimeout)
	case promote:
		return q.raft.AddVoter(id, addr, 0, diskTimeout)
	case demote:
		return q.raft.DemoteVoter(id, 0, diskTimeout)
	default:
		return q.raft.RemoveServer(id, 0, diskTimeout)
	}
}

// action is a kind of change to the raft configuration.
type action string

const (
	add     action = "add"
	move    action = "move" // change the address
	promote action = "promote"
	demote  action = "demote"
	remove  action = "remove"
)

type step struct {
	action action
	server Server
}

// view is the input to decisions about the raft configuration.
type view struct {
	self         string
	servers      []Server
	members      []gossip.Member
	img          *metadata.Image
	now          time.Time
	leaderFor    time.Duration // how long self has been raft leader
	replaceAfter time.Duration // see controller.Policy
	conflict     bool          // gossip shows two sites
}

// steps returns the possible next changes, most important first. reconcileServers makes one at a time.
func (v *view) steps() []step {
	return slices.Concat(v.replacements(), v.removals(), v.moves(), v.additions(), v.voterChanges())
}

func (v *view) member(name string) (gossip.Member, bool) {
	i := slices.IndexFunc(v.members, func(m gossip.Member) bool { return m.Name == name })
	if i < 0 {
		return gossip.Member{}, false
	}
	return v.members[i], true
}

func (v *view) isServer(name string) bool {
	return slices.ContainsFunc(v.servers, func(s Server) bool { return s.Name == name })
}

// removals returns the servers to remove. These are not members in the image, either because an operator
// removed them or because they left before registering.
func (v *view) removals() (list []step) {
	for _, s := range v.servers {
		if _, ok := v.img.Member(s.Name); ok || s.Name == v.self {
			continue
		}
		_, seen := v.member(s.Name)
		neverSeen := !seen && v.leaderFor > unseenGrace
		overdue := v.deadFor(s.Name) > v.replaceAfter
		if v.removed(s.Name) || neverSeen || overdue {
			list = append(list, step{remove, s})
		}
	}
	return list
}

// removed reports whether a gateway used to be a member of this site and no longer is.
func (v *view) removed(name string) bool {
	_, member := v.img.Member(name)
	m, seen := v.member(name)
	wasRegistered := seen && m.Meta.SiteID == v.img.Site && m.Meta.Incarnation > 0
	return wasRegistered && !member
}

// moves returns the servers that have a new address.
func (v *view) moves() (list []step) {
	for _, s := range v.servers {
		m, ok := v.member(s.Name)
		if !ok || !present(m) {
			continue
		}
		if m.Meta.Address != "" && m.Meta.Address != s.Address {
			s.Address = m.Meta.Address
			list = append(list, step{move, s})
		}
	}
	return list
}

// additions returns the gateways that can be added to the raft configuration, which are those that do not
// belong to another site.
func (v *view) additions() (list []step) {
	if v.conflict || len(v.servers) >= metadata.MaxMembers {
		return nil
	}
	for _, m := range v.members {
		if v.isServer(m.Name) || !present(m) || m.Meta.Address == "" {
			continue
		}
		if m.Meta.SiteID == "" || m.Meta.SiteID == v.img.Site {
			list = append(list, step{add, Server{Name: m.Name, Address: m.Meta.Address}})
		}
	}
	return list
}

// roles returns the voters, those of them that are gone, and the gateways that could become voters.
func (v *view) roles() (voters, gone, spare []Server) {
	for _, s := range v.servers {
		switch {
		case s.Voter && v.isGone(s.Name):
			voters = append(voters, s)
			gone = append(gone, s)
		case s.Voter:
			voters = append(voters, s)
		case v.isPresent(s.Name) && !v.removed(s.Name):
			spare = append(spare, s)
		}
	}
	return voters, gone, spare
}

// replacements returns the promotions that replace a voter that is gone. They come before its demotion or removal,
// because any three of four voters are a majority, whereas two voters can't lose either one.
func (v *view) replacements() []step {
	voters, gone, spare := v.roles()
	if len(gone) == 0 || len(voters) != votersFor(len(v.servers)) {
		return nil
	}
	return promotions(spare)
}

func promotions(spare []Server) (list []step) {
	for _, s := range spare {
		list = append(list, step{promote, s})
	}
	return list
}

// voterChanges returns the promotions and demotions that bring the number of voters to votersFor(servers).
func (v *view) voterChanges() []step {
	voters, gone, spare := v.roles()
	want := votersFor(len(v.servers))
	canShrink := len(voters) > 3 && len(voters)-len(gone) <= 3
	switch {
	case len(voters) > want:
		return []step{{demote, v.voterToDemote(voters, gone)}}
	case len(voters) == 1 && len(spare) == 1: // two voters would each be a single point of failure
	case len(voters) < want && len(spare) > 0:
		return promotions(spare)
	case canShrink:
		// There is no replacement, but fewer voters make for a smaller majority: 2 of 3 instead of 3 of 5.
		return []step{{demote, gone[0]}}
	}
	return nil
}

func (v *view) isPresent(name string) bool {
	m, ok := v.member(name)
	return ok && present(m)
}

// isGone reports whether a server was removed, or is dead and not expected back soon. A server that is not a member may
// have been removed even though gossip never showed its registration.
func (v *view) isGone(name string) bool {
	_, isMember := v.img.Member(name)
	dead := v.deadFor(name)
	isOverdue := dead > v.replaceAfter
	mayBeRemoved := v.removed(name) || (dead > 0 && !isMember)
	return name != v.self && (isOverdue || mayBeRemoved)
}

// voterToDemote returns the voter to demote: one that is gone, or else one that is down, or else the last one other
// than this gateway.
func (v *view) voterToDemote(voters, gone []Server) Server {
	if len(gone) > 0 {
		return gone[0]
	}
	if i := slices.IndexFunc(voters, func(s Server) bool { return s.Name != v.self && !v.isPresent(s.Name) }); i >= 0 {
		return voters[i]
	}
	last := voters[len(voters)-1]
	if last.Name == v.self {
		last = voters[len(voters)-2]
	}
	return last
}

// deadFor returns how long a gateway has been absent from gossip, or 0 if it is present or was never seen.
func (v *view) deadFor(name string) time.Duration {
	m, ok := v.member(name)
	if !ok || present(m) {
		return 0
	}
	return v.now.Sub(m.Since)
}
