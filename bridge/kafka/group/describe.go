package group

import (
	"encoding/binary"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/segstore/table"
)

func (c *Coordinator) describe(from Client, r *kmsg.DescribeGroupsRequest) kmsg.Response {
	r.Groups = Distinct(r.Groups)
	resp := Rejection(r, 0).(*kmsg.DescribeGroupsResponse)
	for i := range resp.Groups {
		x := &resp.Groups[i]
		key := c.groupKey(from, x.Group, from.MaySeeAll)
		g := c.groups[key]
		switch {
		case !c.authorize(from, key, from.MaySeeAll):
			x.ErrorCode = kerr.GroupAuthorizationFailed.Code
		case g != nil && len(g.members) > 0:
			g.describe(x)
		case g != nil || c.hasOffsets(key):
			x.State = string(empty)
			x.ProtocolType = consumerProtocol
		default:
			x.State = string(dead)
		}
	}
	return resp
}

// Distinct removes duplicate names. Without it, a small request could produce a response of several
// gigabytes.
func Distinct(names []string) []string {
	seen := map[string]bool{}
	return slices.DeleteFunc(names, func(name string) bool {
		repeated := seen[name]
		seen[name] = true
		return repeated
	})
}

// describe fills in x for a group that has members. Metadata and assignments are available only while the
// group is stable.
func (g *group) describe(x *kmsg.DescribeGroupsResponseGroup) {
	x.State = string(g.state)
	x.ProtocolType = g.protocolType
	if g.state == stable {
		x.Protocol = g.protocol
	}
	for _, m := range g.members {
		y := kmsg.DescribeGroupsResponseGroupMember{MemberID: m.id, InstanceID: m.instance, ClientID: m.client.ID, ClientHost: m.client.Host}
		if g.state == stable {
			y.ProtocolMetadata, _ = m.metadata(g.protocol)
			y.MemberAssignment = m.assignment
		}
		x.Members = append(x.Members, y)
	}
}

func (c *Coordinator) list(from Client, r *kmsg.ListGroupsRequest) kmsg.Response {
	resp := r.ResponseKind().(*kmsg.ListGroupsResponse)
	add := func(key, protocolType string, s state) {
		name := groupName(key)
		if len(r.StatesFilter) > 0 && !slices.Contains(r.StatesFilter, string(s)) {
			return
		}
		if !c.mayUse(from, key, from.MaySeeAll) || c.groupKey(from, name, from.MaySeeAll) != key {
			return
		}
		resp.Groups = append(resp.Groups, kmsg.ListGroupsResponseGroup{Group: name, ProtocolType: protocolType, GroupState: string(s)})
	}
	for _, g := range c.groups {
		if len(g.members) > 0 {
			add(g.name, g.protocolType, g.state)
		}
	}
	last := ""
	for key := range c.table.Range(offsetPrefix) {
		name, _, _, ok := parseOffsetKey(key)
		if !ok || name == last {
			continue
		}
		last = name
		if g := c.groups[name]; g == nil || len(g.members) == 0 {
			add(name, consumerProtocol, empty)
		}
	}
	return resp
}

func (c *Coordinator) deleteGroups(from Client, r *kmsg.DeleteGroupsRequest, reply func(kmsg.Response)) {
	r.Groups = Distinct(r.Groups)
	resp := Rejection(r, 0).(*kmsg.DeleteGroupsResponse)
	var changes []table.Change
	for i := range resp.Groups {
		x := &resp.Groups[i]
		name := c.groupKey(from, x.Group, from.MayChangeAll)
		if !c.authorize(from, name, from.MayChangeAll) {
			x.ErrorCode = kerr.GroupAuthorizationFailed.Code
			continue
		}
		if g := c.groups[name]; g != nil && len(g.members) > 0 {
			x.ErrorCode = kerr.NonEmptyGroup.Code
			continue
		}
		before := len(changes)
		for key := range c.table.Range(groupOffsets(name)) {
			changes = append(changes, table.Change{Key: key})
		}
		if len(changes) == before {
			x.ErrorCode = kerr.GroupIDNotFound.Code
		}
	}
	c.enqueue(owner{Principal: from.Principal}, changes, func(code int16) {
		for i := range resp.Groups {
			if x := &resp.Groups[i]; x.ErrorCode == 0 {
				x.ErrorCode = code
			}
		}
		reply(resp)
	})
}

// consumerProtocol is the protocol type that consumers use. Other clients, such as Connect workers, use
// different ones.
const consumerProtocol = "consumer"

// subscribes reports whether any member subscribes to topic.
func (g *group) subscribes(topic string) bool {
	return slices.ContainsFunc(g.members, func(m *member) bool {
		return slices.ContainsFunc(m.protocols, func(p kmsg.JoinGroupRequestProtocol) bool {
			return slices.Contains(subscription(p.Metadata), topic)
		})
	})
}

// subscription returns the sorted topics from a consumer's metadata. It avoids kmsg, which would allocate
// memory for as many topics as the metadata claims to contain.
func subscription(metadata []byte) (topics []string) {
	if len(metadata) < 2+4 {
		return nil
	}
	n := int32(binary.BigEndian.Uint32(metadata[2:]))
	b := metadata[2+4:]
	for ; n > 0 && len(b) >= 2; n-- {
		end := 2 + int(binary.BigEndian.Uint16(b))
		if end > len(b) {
			break
		}
		topics = append(topics, string(b[2:end]))
		b = b[end:]
	}
	slices.Sort(topics)
	return topics
}
