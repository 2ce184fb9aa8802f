package group

import (
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/problem"
	"cistern/gossip/base/quota"
	"cistern/segstore/table"
)

// Client is the sender of a request.
type Client struct {
	ID        string          `msgpack:"id"`
	Host      string          `msgpack:"host"` // client address, for DescribeGroups
	Principal quota.Principal `msgpack:"principal"`

	// Permissions for other users' groups. Neither allows joining one.
	MaySeeAll    bool `msgpack:"may_see_all"`
	MayChangeAll bool `msgpack:"may_change_all"`
}

// owner identifies the client that created a group. The zero value means no owner.
type owner struct {
	Principal quota.Principal `msgpack:"principal"` // if it has no user, any client may use the group
	// Listed records whether the user was in Config.Users. If not, the user has a certificate or a password
	// on another gateway, and being absent from Config.Users does not mean that it was removed.
	Listed bool `msgpack:"listed"`
}

const ownerPrefix = "owner/"

// change returns the table change that stores o as a group's owner.
func (o owner) change(group string) table.Change {
	x := table.Change{Key: ownerPrefix + group}
	if o != (owner{}) {
		x.Value, _ = msgpack.Marshal(&o) // can't fail
	}
	return x
}

// storedOwner returns a group's owner as recorded in the table.
func (c *Coordinator) storedOwner(group string) (o owner) {
	if value, ok := c.table.Get(ownerPrefix + group); ok && msgpack.Unmarshal(value, &o) != nil {
		return owner{}
	}
	return o
}

// ownerOf returns a group's owner. A group that has neither members nor offsets has no owner.
func (c *Coordinator) ownerOf(name string) owner {
	if g := c.groups[name]; g != nil {
		return g.owner
	}
	if !c.hasOffsets(name) {
		return owner{}
	}
	return c.storedOwner(name)
}

// isClaimable reports whether the next client to join or commit to a group replaces o as its owner.
func (c *Coordinator) isClaimable(name string, o owner) bool {
	switch g := c.groups[name]; {
	case o == owner{}:
		return true
	case g != nil && len(g.members)+len(g.pending) > 0:
		return false
	}
	if o.Principal.User == "" || c.users == nil {
		return o.Principal.User == "" || o.Listed
	}
	a := c.users.Account(o.Principal.User)
	if a.Removed {
		return true
	}
	unlisted := o.Listed && a.PasswordID == 0
	return unlisted && c.users.Problem() == nil
}

// claim returns who owns a group after the given client has joined or committed to it.
func (c *Coordinator) claim(from Client, name string) owner {
	o := c.ownerOf(name)
	if (from.Principal.User != "" && from.Principal.User == o.Principal.User) || !c.isClaimable(name, o) {
		return o
	}
	if plain := groupName(name); plain != name && o == (owner{}) {
		c.report(problem.Problem{Kind: problem.SubscriptionsRejected, User: from.Principal.User, Address: from.Host, Reason: fmt.Sprintf(
			"the consumer group %.64q belongs to the user %.64q, so this user got a separate group with that name: give one of them a different group.id",
			plain, c.ownerOf(plain).Principal.User)})
	}
	return owner{Principal: from.Principal, Listed: from.Principal.User != "" && c.users != nil && c.users.Account(from.Principal.User).PasswordID != 0}
}

// mayUse reports whether a client may make a request for a group. anyOwner is true if it may do so for every
// user's groups.
func (c *Coordinator) mayUse(from Client, name string, anyOwner bool) bool {
	if anyOwner {
		return true
	}
	o := c.ownerOf(name)
	return o.Principal.User == "" || o.Principal.User == from.Principal.User || c.isClaimable(name, o)
}

// scopeSeparator separates the name from the user in the key of a per-user group.
const scopeSeparator = "\x00"

// groupName returns the name that clients use for the group with the given key.
func groupName(key string) string {
	name, _, _ := strings.Cut(key, scopeSeparator)
	return name
}

// groupKey returns the key of the group that a client means by name. That is usually the name itself. anyOwner
// is as in mayUse.
//
// If the name belongs to a user who can't read everything that the client can, the client gets a separate
// group whose key includes its own user. Otherwise a device with access to a single stream could squat on the
// group names of the site's applications before they first start. All other users are still rejected. They
// are probably consumers that are meant to share the work, and in separate groups each of them would process
// every record.
func (c *Coordinator) groupKey(from Client, name string, anyOwner bool) string {
	if strings.Contains(name, scopeSeparator) {
		return "" // matches no group, and is invalid for a new one
	}
	separate := name + scopeSeparator + from.Principal.User
	if c.groups[separate] != nil || c.storedOwner(separate) != (owner{}) {
		return separate
	}
	if !c.mayUse(from, name, anyOwner) && c.mayReadMore(from.Principal.User, c.ownerOf(name).Principal.User) {
		return separate
	}
	return name
}

// authorize is like mayUse, but also reports a rejection to the operator.
func (c *Coordinator) authorize(from Client, name string, anyOwner bool) bool {
	if c.mayUse(from, name, anyOwner) {
		return true
	}
	c.report(problem.Problem{Kind: problem.SubscriptionsRejected, User: from.Principal.User, Address: from.Host, Reason: fmt.Sprintf(
		"the consumer group %.64q belongs to the user %.64q: use another group.id, or delete the group as that user", groupName(name), c.ownerOf(name).Principal.User)})
	return false
}

// authorizeRequest authorizes a request that names a single group, and replaces the name in the request with
// the group's key. For requests that name several groups, the handlers do this for each one.
func (c *Coordinator) authorizeRequest(from Client, req kmsg.Request) bool {
	authorize := func(name *string, anyOwner bool) bool {
		*name = c.groupKey(from, *name, anyOwner)
		return c.authorize(from, *name, anyOwner)
	}
	switch r := req.(type) {
	case *kmsg.JoinGroupRequest:
		return authorize(&r.Group, false)
	case *kmsg.SyncGroupRequest:
		return authorize(&r.Group, false)
	case *kmsg.HeartbeatRequest:
		return authorize(&r.Group, false)
	case *kmsg.LeaveGroupRequest:
		return authorize(&r.Group, from.MayChangeAll)
	case *kmsg.OffsetCommitRequest:
		return authorize(&r.Group, from.MayChangeAll)
	case *kmsg.OffsetDeleteRequest:
		return authorize(&r.Group, from.MayChangeAll)
	case *kmsg.OffsetFetchRequest:
		return authorize(&r.Group, from.MaySeeAll)
	}
	return true
}
