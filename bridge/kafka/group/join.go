package group

import (
	"bytes"
	"context"
	"crypto/rand"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// maxProtocols limits the number of protocols per member. Clients send one for each assignment strategy.
const maxProtocols = 32

// minRebalanceTimeout is the lower bound for a member's rebalance timeout.
const minRebalanceTimeout = time.Second

func (c *Coordinator) join(ctx context.Context, from Client, r *kmsg.JoinGroupRequest, reply func(kmsg.Response)) {
	g, code := c.groupToJoin(from, r)
	if code != 0 {
		reply(Rejection(r, code))
		return
	}
	defer c.advance(g)
	if r.MemberID == "" {
		code = c.joinNew(ctx, g, from, r, reply)
	} else {
		code = c.rejoin(ctx, g, from, r, reply)
	}
	if code != 0 {
		reply(Rejection(r, code))
	}
}

// groupToJoin returns the group for a JoinGroup request, creating it for the first member.
func (c *Coordinator) groupToJoin(from Client, r *kmsg.JoinGroupRequest) (*group, int16) {
	session := milliseconds(r.SessionTimeoutMillis)
	g := c.groups[r.Group]
	instanceIDTooLong := r.InstanceID != nil && len(*r.InstanceID) > MaxNameBytes
	switch {
	case r.Group == "" || len(groupName(r.Group)) > MaxNameBytes || instanceIDTooLong:
		return nil, kerr.InvalidGroupID.Code
	case session < MinSessionTimeout || session > MaxSessionTimeout:
		return nil, kerr.InvalidSessionTimeout.Code
	case protocolBytes(r.Protocols) > MaxMetadataBytes || len(r.ProtocolType) > MaxNameBytes:
		return nil, kerr.InvalidRequest.Code
	case g == nil && r.MemberID != "":
		return nil, kerr.UnknownMemberID.Code
	case g != nil:
		return g, 0
	}
	o := c.claim(from, r.Group)
	if !c.admit(&c.limits.groups, r.Group, o, 1, func(*group) int { return 1 }) {
		return nil, kerr.CoordinatorNotAvailable.Code
	}
	c.created++
	g = &group{name: r.Group, owner: o, number: c.created, state: empty, since: time.Now(), pending: map[string]time.Time{}}
	c.groups[r.Group] = g
	return g, 0
}

// joinNew handles a member that has no ID yet. It adds the member, or replaces the static member with the
// same group.instance.id. From version 4, a dynamic member is first issued an ID and must join again with it,
// so that a retried request doesn't create a second member (KIP-394).
func (c *Coordinator) joinNew(ctx context.Context, g *group, from Client, r *kmsg.JoinGroupRequest, reply func(kmsg.Response)) int16 {
	var old *member
	if r.InstanceID != nil {
		old = g.static(*r.InstanceID)
	}
	if !g.supports(r.ProtocolType, r.Protocols, old) {
		return kerr.InconsistentGroupProtocol.Code
	}
	id := newMemberID(from, r.InstanceID)
	if old == nil && len(g.members)+len(g.pending) >= MaxMembers {
		return kerr.GroupMaxSizeReached.Code
	}
	if !c.admitMember(g, old, r) {
		return kerr.CoordinatorNotAvailable.Code
	}
	if old != nil {
		c.replaceStatic(ctx, g, old, id, from, r, reply)
		return 0
	}
	if r.Version >= 4 && r.InstanceID == nil {
		g.pending[id] = time.Now().Add(pendingTimeout)
		resp := Rejection(r, kerr.MemberIDRequired.Code).(*kmsg.JoinGroupResponse)
		resp.MemberID = id
		reply(resp)
		return 0
	}
	c.add(ctx, g, id, from, r, reply)
	return 0
}

func newMemberID(from Client, instance *string) string {
	name := from.ID
	if instance != nil {
		name = *instance
	}
	return name[:min(len(name), MaxNameBytes)] + "-" + rand.Text()
}

// admitMember reports whether there is enough memory for the member in r. old is the member that it replaces,
// or nil.
func (c *Coordinator) admitMember(g *group, old *member, r *kmsg.JoinGroupRequest) bool {
	if old == nil {
		return c.admitMemory(g, memberOverhead+protocolBytes(r.Protocols))
	}
	return c.admitMemory(g, protocolBytes(r.Protocols)-protocolBytes(old.protocols))
}

// rejoin handles a member that already has an ID.
func (c *Coordinator) rejoin(ctx context.Context, g *group, from Client, r *kmsg.JoinGroupRequest, reply func(kmsg.Response)) int16 {
	if _, ok := g.pending[r.MemberID]; ok && r.InstanceID == nil {
		if !g.supports(r.ProtocolType, r.Protocols, nil) {
			return kerr.InconsistentGroupProtocol.Code
		}
		if !c.admitMemory(g, protocolBytes(r.Protocols)) {
			return kerr.CoordinatorNotAvailable.Code
		}
		delete(g.pending, r.MemberID)
		c.add(ctx, g, r.MemberID, from, r, reply).knowsID = true
		return 0
	}
	m, code := g.find(r.MemberID, r.InstanceID)
	if code != 0 {
		return code
	}
	if !g.supports(r.ProtocolType, r.Protocols, m) {
		return kerr.InconsistentGroupProtocol.Code
	}
	unchanged := slices.EqualFunc(m.protocols, r.Protocols, func(a, b kmsg.JoinGroupRequestProtocol) bool {
		return a.Name == b.Name && bytes.Equal(a.Metadata, b.Metadata)
	})
	stableFollower := g.state == stable && m.id != g.leader
	if unchanged && (g.state == completingRebalance || stableFollower) {
		m.touch()
		reply(g.joinResponse(r, m)) // the client missed the first response
		return 0
	}
	if !c.admitMember(g, m, r) {
		return kerr.CoordinatorNotAvailable.Code
	}
	m.update(from, r)
	c.await(ctx, g, m, r, reply)
	c.prepareRebalance(g, "member rejoined as the leader or with new metadata")
	return 0
}

// add adds a member and starts a rebalance.
func (c *Coordinator) add(ctx context.Context, g *group, id string, from Client, r *kmsg.JoinGroupRequest, reply func(kmsg.Response)) *member {
	m := &member{id: id, instance: r.InstanceID}
	m.update(from, r)
	g.members = append(g.members, m)
	g.protocolType = r.ProtocolType
	if g.leader == "" {
		g.leader = id
	}
	c.await(ctx, g, m, r, reply)
	c.prepareRebalance(g, "new member")
	if g.generation == 0 { // others may be about to join
		g.earliest = time.Now().Add(InitialDelay)
	}
	return m
}

// update copies the member's parameters from its JoinGroup request.
func (m *member) update(from Client, r *kmsg.JoinGroupRequest) {
	m.client = from
	m.session = milliseconds(r.SessionTimeoutMillis)
	m.rebalance = max(milliseconds(r.RebalanceTimeoutMillis), minRebalanceTimeout)
	if r.Version == 0 || r.RebalanceTimeoutMillis <= 0 {
		m.rebalance = m.session
	}
	m.protocols = make([]kmsg.JoinGroupRequestProtocol, len(r.Protocols))
	for i, p := range r.Protocols {
		p.Metadata = bytes.Clone(p.Metadata) // don't retain the request's larger buffer
		m.protocols[i] = p
	}
	m.touch()
}

func milliseconds(n int32) time.Duration { return time.Duration(n) * time.Millisecond }

// replaceStatic gives a static member a new ID after its client has restarted, which fences the old client
// (KIP-345). In a stable group, the member keeps its assignment without a rebalance, unless its topics or the
// group's protocol change.
func (c *Coordinator) replaceStatic(ctx context.Context, g *group, m *member, id string, from Client, r *kmsg.JoinGroupRequest, reply func(kmsg.Response)) {
	c.failWaiters(m, kerr.FencedInstanceID.Code)
	leader := g.leader
	before := m.protocols
	if g.leader == m.id {
		g.leader = id
	}
	m.id = id
	m.knowsID = true
	m.update(from, r)
	if g.state != stable || g.selectProtocol() != g.protocol || !sameSubscription(g, before, m) {
		c.await(ctx, g, m, r, reply)
		c.prepareRebalance(g, "static member was replaced")
		return
	}
	// Report the previous leader ID. Seeing its own would make the client compute a new assignment, which a
	// stable group does not accept.
	resp := g.joinResponse(r, m)
	resp.LeaderID = leader
	generation := g.generation
	c.save(g, func(code int16) {
		if code == 0 || g.generation != generation {
			reply(resp)
			return
		}
		reply(Rejection(r, code))
	})
}

// sameSubscription reports whether a member subscribes to the same topics as before. The rest of a consumer's
// metadata is ignored, because it changes on every start. For other protocol types, the whole metadata is
// compared.
func sameSubscription(g *group, before []kmsg.JoinGroupRequestProtocol, m *member) bool {
	old, _ := (&member{protocols: before}).metadata(g.protocol)
	now, _ := m.metadata(g.protocol)
	if g.protocolType != consumerProtocol {
		return bytes.Equal(old, now)
	}
	return slices.Equal(subscription(old), subscription(now))
}

func (c *Coordinator) sync(r *kmsg.SyncGroupRequest, reply func(kmsg.Response)) {
	g := c.groups[r.Group]
	if g == nil {
		reply(Rejection(r, kerr.UnknownMemberID.Code))
		return
	}
	defer c.advance(g)
	m, code := g.find(r.MemberID, r.InstanceID)
	switch {
	case code != 0:
	case r.Generation != g.generation:
		code = kerr.IllegalGeneration.Code
	case r.ProtocolType != nil && *r.ProtocolType != g.protocolType, r.Protocol != nil && *r.Protocol != g.protocol:
		code = kerr.InconsistentGroupProtocol.Code
	case g.state == preparingRebalance:
		code = kerr.RebalanceInProgress.Code
	case g.state == stable:
		m.touch()
		reply(g.syncResponse(r, m))
		return
	}
	if code != 0 {
		reply(Rejection(r, code))
		return
	}
	c.failWaiters(m, kerr.RebalanceInProgress.Code)
	// Keep only the version, which is all that the response needs. The request may be large, and the waiter
	// outlives the connection.
	m.syncWait = &waiter{req: &kmsg.SyncGroupRequest{Version: r.Version}, reply: reply, stop: func() bool { return true }}
	if m.id == g.leader && !g.isSaving() {
		c.assign(g, r)
	}
}

// assign applies the leader's assignments, and makes the group stable once they have been saved.
func (c *Coordinator) assign(g *group, r *kmsg.SyncGroupRequest) {
	for _, m := range g.members {
		m.assignment = nil
	}
	size := 0
	for _, a := range r.GroupAssignment {
		size += len(a.MemberAssignment)
	}
	fits := c.admitMemory(g, size)
	for _, a := range r.GroupAssignment {
		m := g.member(a.MemberID)
		if m == nil {
			continue
		}
		if len(a.MemberAssignment) > MaxAssignmentBytes || !fits {
			c.limiter.Warn("the assignment for a consumer group member is too large", "group", groupName(g.name), "bytes", len(a.MemberAssignment))
			c.remove(g, g.member(g.leader), kerr.InvalidRequest.Code, "assignment too large")
			return
		}
		m.assignment = bytes.Clone(a.MemberAssignment)
	}
	g.saving = g.generation
	generation := g.generation
	c.save(g, func(code int16) {
		if g.state != completingRebalance || g.generation != generation {
			return // another rebalance has started and already responded to the members
		}
		if code != 0 {
			c.prepareRebalance(g, "the assignments can't be saved")
			c.advance(g)
			return
		}
		g.enter(stable)
		for _, m := range g.members {
			if w := m.syncWait; w != nil {
				m.syncWait = nil
				w.respond(g.syncResponse(w.req.(*kmsg.SyncGroupRequest), m))
				m.touch()
			}
		}
		c.advance(g)
	})
}

// syncResponse builds the SyncGroup response with a member's assignment.
func (g *group) syncResponse(r *kmsg.SyncGroupRequest, m *member) *kmsg.SyncGroupResponse {
	resp := r.ResponseKind().(*kmsg.SyncGroupResponse)
	resp.ProtocolType = new(g.protocolType)
	resp.Protocol = new(g.protocol)
	resp.MemberAssignment = m.assignment
	return resp
}

func (c *Coordinator) heartbeat(r *kmsg.HeartbeatRequest) int16 {
	g := c.groups[r.Group]
	if g == nil {
		return kerr.UnknownMemberID.Code
	}
	return g.touch(r.MemberID, r.InstanceID, r.Generation, preparingRebalance)
}

func (c *Coordinator) leave(r *kmsg.LeaveGroupRequest) kmsg.Response {
	resp := r.ResponseKind().(*kmsg.LeaveGroupResponse)
	g := c.groups[r.Group]
	if r.Version < 3 {
		resp.ErrorCode = c.removeLeaving(g, r.MemberID, nil)
	}
	for _, x := range r.Members {
		resp.Members = append(resp.Members, kmsg.LeaveGroupResponseMember{MemberID: x.MemberID, InstanceID: x.InstanceID, ErrorCode: c.removeLeaving(g, x.MemberID, x.InstanceID)})
	}
	if g != nil {
		c.advance(g)
	}
	return resp
}

// removeLeaving removes a member that is leaving. An administrator can remove a static member without knowing
// its member ID.
func (c *Coordinator) removeLeaving(g *group, id string, instance *string) int16 {
	if g == nil {
		return kerr.UnknownMemberID.Code
	}
	if _, ok := g.pending[id]; ok && instance == nil {
		delete(g.pending, id)
		return 0
	}
	if id == "" && instance != nil {
		if m := g.static(*instance); m != nil {
			id = m.id
		}
	}
	m, code := g.find(id, instance)
	if code != 0 {
		return code
	}
	c.remove(g, m, kerr.UnknownMemberID.Code, "member left")
	return 0
}
