package group

import (
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/base/quota"
)

// state is a group's state, named as in Kafka.
type state string

const (
	empty               state = "Empty"
	preparingRebalance  state = "PreparingRebalance"
	completingRebalance state = "CompletingRebalance"
	stable              state = "Stable"
	dead                state = "Dead"
)

// group is a consumer group. It stays in memory as long as it has members or pending member IDs.
type group struct {
	name       string
	owner      owner
	number     int64 // position in creation order
	state      state
	generation int32
	since      time.Time // when the current state was entered

	protocolType string
	protocol     string // protocol of the current generation
	leader       string // member ID
	members      []*member
	pending      map[string]time.Time // IDs issued to new members that have not joined yet, and when they expire

	earliest time.Time // earliest time at which PreparingRebalance may end
	due      time.Time // when advance must be called next
	saving   int32     // the generation whose assignments were last written
	stored   bool      // whether the group is in the table
}

// member is a member of a consumer group.
type member struct {
	id                 string
	instance           *string // group.instance.id of a static member
	client             Client
	session            time.Duration
	rebalance          time.Duration
	protocols          []kmsg.JoinGroupRequestProtocol // in the member's order of preference
	assignment         []byte
	expires            time.Time // when the session expires, unless the member is waiting for a response
	knowsID            bool      // whether the client has been told its member ID
	joinWait, syncWait *waiter
}

// waiter is a JoinGroup or SyncGroup request that is waiting for its response.
type waiter struct {
	req   kmsg.Request
	reply func(kmsg.Response)
	stop  func() bool // stops watching the client's connection
}

func (w *waiter) respond(r kmsg.Response) {
	w.stop()
	w.reply(r)
}

func (m *member) isStatic() bool { return m.instance != nil }

// touch resets the session timeout.
func (m *member) touch() { m.expires = time.Now().Add(m.session) }

func (m *member) isExpired(now time.Time) bool {
	return m.joinWait == nil && m.syncWait == nil && !now.Before(m.expires)
}

// metadata returns the member's metadata for a protocol. ok is false if the member does not support it.
func (m *member) metadata(protocol string) (metadata []byte, ok bool) {
	for _, p := range m.protocols {
		if p.Name == protocol {
			return p.Metadata, true
		}
	}
	return nil, false
}

// size returns the member's approximate memory use.
func (m *member) size() int { return memberOverhead + protocolBytes(m.protocols) + len(m.assignment) }

func protocolBytes(protocols []kmsg.JoinGroupRequestProtocol) (n int) {
	for _, p := range protocols {
		n += len(p.Name) + len(p.Metadata)
	}
	return n
}

func (g *group) member(id string) *member {
	i := slices.IndexFunc(g.members, func(m *member) bool { return m.id == id })
	if i < 0 {
		return nil
	}
	return g.members[i]
}

// static returns the member with the given group.instance.id, or nil.
func (g *group) static(instance string) *member {
	i := slices.IndexFunc(g.members, func(m *member) bool { return m.isStatic() && *m.instance == instance })
	if i < 0 {
		return nil
	}
	return g.members[i]
}

// find returns the member that sent a request, or an error code.
func (g *group) find(id string, instance *string) (*member, int16) {
	if instance != nil {
		if m := g.static(*instance); m != nil && m.id != id {
			return nil, kerr.FencedInstanceID.Code
		}
	}
	m := g.member(id)
	if m == nil {
		return nil, kerr.UnknownMemberID.Code
	}
	return m, 0
}

// touch resets a member's session timeout. It returns an error code if the member is not in the current
// generation, or if the group's state equals rejected.
func (g *group) touch(id string, instance *string, generation int32, rejected state) int16 {
	m, code := g.find(id, instance)
	switch {
	case code != 0:
		return code
	case generation != g.generation:
		return kerr.IllegalGeneration.Code
	}
	m.touch()
	if g.state == rejected {
		return kerr.RebalanceInProgress.Code
	}
	return 0
}

// supports reports whether a member with these protocols can join, which requires that all other members
// support one of them.
func (g *group) supports(protocolType string, protocols []kmsg.JoinGroupRequestProtocol, other *member) bool {
	if protocolType == "" || len(protocols) == 0 {
		return false
	}
	if len(g.members) == 0 {
		return true
	}
	return protocolType == g.protocolType && slices.ContainsFunc(protocols, func(p kmsg.JoinGroupRequestProtocol) bool {
		return g.allSupport(p.Name, other)
	})
}

// allSupport reports whether every member other than except supports protocol.
func (g *group) allSupport(protocol string, except *member) bool {
	return !slices.ContainsFunc(g.members, func(m *member) bool {
		_, ok := m.metadata(protocol)
		return !ok && m != except
	})
}

// selectProtocol returns the protocol with the most votes. Each member votes for the first protocol in its
// list that all members support.
func (g *group) selectProtocol() (best string) {
	votes := map[string]int{}
	for _, m := range g.members {
		for _, p := range m.protocols {
			if g.allSupport(p.Name, nil) {
				votes[p.Name]++
				break
			}
		}
	}
	for name, n := range votes {
		if n > votes[best] || (n == votes[best] && name < best) {
			best = name
		}
	}
	return best
}

// rebalanceTimeout returns the longest rebalance timeout of any member.
func (g *group) rebalanceTimeout() (longest time.Duration) {
	for _, m := range g.members {
		longest = max(longest, m.rebalance)
	}
	return longest
}

// isSaving reports whether the leader has sent the assignments for this generation.
func (g *group) isSaving() bool { return g.saving == g.generation }

func (g *group) enter(s state) {
	g.state = s
	g.since = time.Now()
}

// prepareRebalance starts a rebalance, unless one is already waiting for members to join.
func (c *Coordinator) prepareRebalance(g *group, reason string) {
	if g.state == preparingRebalance {
		return
	}
	c.log.Debug("consumer group is starting a rebalance", "group", groupName(g.name), "generation", g.generation, "reason", reason)
	for _, m := range g.members {
		if m.syncWait != nil {
			c.failWaiters(m, kerr.RebalanceInProgress.Code)
			m.touch()
		}
	}
	g.earliest = time.Now()
	if g.state == empty {
		g.earliest = g.earliest.Add(InitialDelay)
	}
	g.enter(preparingRebalance)
}

// failWaiters fails a member's waiting requests with the given code.
func (c *Coordinator) failWaiters(m *member, code int16) {
	for _, w := range []**waiter{&m.joinWait, &m.syncWait} {
		if *w != nil {
			(*w).respond(Rejection((*w).req, code))
			*w = nil
		}
	}
}

// remove removes a member and makes the others rebalance.
func (c *Coordinator) remove(g *group, m *member, code int16, reason string) {
	c.failWaiters(m, code)
	g.members = slices.DeleteFunc(g.members, func(other *member) bool { return other == m })
	if g.leader == m.id {
		g.leader = ""
		if len(g.members) > 0 {
			g.leader = g.members[0].id
		}
	}
	c.prepareRebalance(g, reason)
}

// advance applies a group's state changes that are due, and schedules the next check. It is called after
// every request that may have changed the group.
func (c *Coordinator) advance(g *group) {
	if c.groups[g.name] != g {
		return // this gateway has since resigned
	}
	now := time.Now()
	for _, m := range slices.Clone(g.members) {
		if m.isExpired(now) {
			c.log.Info("member of a consumer group sent no heartbeat within its session timeout", "group", groupName(g.name), "member", m.id, "timeout", m.session)
			c.remove(g, m, kerr.UnknownMemberID.Code, "session timeout")
		}
	}
	maps.DeleteFunc(g.pending, func(_ string, end time.Time) bool { return !now.Before(end) })
	if g.state == completingRebalance && g.rebalanceTimedOut(now) && !g.isSaving() {
		c.removeUnsynced(g)
	}
	if g.state == preparingRebalance && (g.rebalanceTimedOut(now) || g.isJoinComplete(now)) {
		c.completeJoin(g)
	}
	if len(g.members) == 0 && len(g.pending) == 0 {
		delete(c.groups, g.name)
		return
	}
	g.due = g.nextChange(now)
	c.schedule(g.due)
}

// rebalanceTimedOut reports whether the rebalance timeout has expired.
func (g *group) rebalanceTimedOut(now time.Time) bool {
	return !now.Before(g.since.Add(g.rebalanceTimeout()))
}

// nextChange returns the time at which advance must be called next.
func (g *group) nextChange(now time.Time) time.Time {
	next := now.Add(MaxSessionTimeout)
	sooner := func(t time.Time) {
		if t.Before(next) {
			next = t
		}
	}
	for _, m := range g.members {
		if m.joinWait == nil && m.syncWait == nil {
			sooner(m.expires)
		}
	}
	for _, end := range g.pending {
		sooner(end)
	}
	if g.state == preparingRebalance && now.Before(g.earliest) {
		sooner(g.earliest)
	}
	if g.state == preparingRebalance || (g.state == completingRebalance && !g.isSaving()) {
		sooner(g.since.Add(g.rebalanceTimeout()))
	}
	return next
}

// isJoinComplete reports whether the initial delay has passed and there are no more members to wait for.
func (g *group) isJoinComplete(now time.Time) bool {
	return !now.Before(g.earliest) && len(g.pending) == 0 && g.allJoined()
}

func (g *group) allJoined() bool {
	return !slices.ContainsFunc(g.members, func(m *member) bool { return m.joinWait == nil })
}

// removeUnsynced removes the members that did not send SyncGroup within the rebalance timeout, and starts
// another rebalance. Static members stay until their session expires.
func (c *Coordinator) removeUnsynced(g *group) {
	unsynced := slices.DeleteFunc(slices.Clone(g.members), func(m *member) bool { return m.syncWait != nil || m.isStatic() })
	for _, m := range unsynced {
		c.log.Info("member of a consumer group sent no SyncGroup in time", "group", groupName(g.name), "member", m.id)
		c.remove(g, m, kerr.UnknownMemberID.Code, "SyncGroup timeout")
	}
	c.prepareRebalance(g, "SyncGroup timeout")
}

// completeJoin starts the next generation with the members that have joined. Static members that have not
// joined stay until their session expires.
func (c *Coordinator) completeJoin(g *group) {
	for _, m := range slices.Clone(g.members) {
		if m.joinWait == nil && !m.isStatic() {
			c.log.Info("member of a consumer group did not join the rebalance in time", "group", groupName(g.name), "member", m.id)
			c.remove(g, m, kerr.UnknownMemberID.Code, "")
		}
	}
	if len(g.members) == 0 {
		g.enter(empty)
		c.forget(g)
		return
	}
	joined := slices.IndexFunc(g.members, func(m *member) bool { return m.joinWait != nil })
	if joined < 0 {
		g.since = time.Now() // keep waiting
		return
	}
	if m := g.member(g.leader); m == nil || m.joinWait == nil {
		g.leader = g.members[joined].id
	}
	g.generation++
	g.protocol = g.selectProtocol()
	g.enter(completingRebalance)
	for _, m := range g.members {
		m.assignment = nil
		if w := m.joinWait; w != nil {
			m.joinWait = nil
			m.knowsID = true
			w.respond(g.joinResponse(w.req.(*kmsg.JoinGroupRequest), m))
			m.touch()
		}
	}
}

// joinResponse builds the JoinGroup response for a member of the current generation. The leader also gets the
// member list.
func (g *group) joinResponse(req *kmsg.JoinGroupRequest, m *member) *kmsg.JoinGroupResponse {
	r := req.ResponseKind().(*kmsg.JoinGroupResponse)
	r.Generation = g.generation
	r.ProtocolType = new(g.protocolType)
	r.Protocol = new(g.protocol)
	r.LeaderID = g.leader
	r.MemberID = m.id
	if m.id != g.leader || g.state == stable {
		return r
	}
	for _, other := range g.members {
		x := kmsg.JoinGroupResponseMember{MemberID: other.id, InstanceID: other.instance}
		x.ProtocolMetadata, _ = other.metadata(g.protocol)
		r.Members = append(r.Members, x)
	}
	return r
}

// size returns the approximate memory use of the group's members.
func (g *group) size() int {
	n := len(g.pending) * memberOverhead
	for _, m := range g.members {
		n += m.size()
	}
	return n
}

// admit reports whether the named group, which need not exist yet, may use more units of the limit l. size
// returns how much of the limit a group uses. To free space, admit may dissolve the newest groups of the
// principal that uses the most, but never the named group.
func (c *Coordinator) admit(l *quota.Limit, name string, o owner, more int, size func(*group) int) bool {
	used := 0
	for _, g := range c.groups {
		used += size(g)
	}
	if more <= 0 || int64(used+more) <= l.Max {
		return true
	}
	return l.Admit(quota.Claim{Principal: o.Principal, Name: groupName(name), Size: int64(more), Rank: math.MaxInt64}, func(yield func(quota.Claim) bool) {
		for _, g := range c.groups {
			if !yield(quota.Claim{Principal: g.owner.Principal, Name: groupName(g.name), Size: int64(size(g)), Rank: g.number, Evict: func() { c.dissolve(g) }}) {
				return
			}
		}
	})
}

// admitMemory reports whether the members of g may use more bytes of memory. See admit.
func (c *Coordinator) admitMemory(g *group, more int) bool {
	return c.admit(&c.limits.memory, g.name, g.owner, more, (*group).size)
}

// dissolve removes all members of a group but keeps its offsets.
func (c *Coordinator) dissolve(g *group) {
	for _, m := range g.members {
		c.failWaiters(m, kerr.CoordinatorNotAvailable.Code)
	}
	g.enter(dead)
	delete(c.groups, g.name)
	c.forget(g)
}

// await holds a member's JoinGroup request until the rebalance completes. If the connection closes first, the
// client must rejoin within its session timeout. A client that does not know its member ID yet will rejoin as
// a new member.
func (c *Coordinator) await(ctx context.Context, g *group, m *member, req *kmsg.JoinGroupRequest, reply func(kmsg.Response)) {
	c.failWaiters(m, kerr.RebalanceInProgress.Code) // any earlier request, whose connection has usually closed
	w := &waiter{req: req, reply: reply}
	m.joinWait = w
	w.stop = context.AfterFunc(ctx, func() {
		c.mu.Lock()
		defer c.unlock()
		if m.joinWait != w {
			return
		}
		c.failWaiters(m, kerr.UnknownMemberID.Code)
		m.touch()
		if !m.knowsID {
			c.remove(g, m, kerr.UnknownMemberID.Code, "connection closed")
		}
		c.advance(g)
	})
}
