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
	ID     string
	Host   string // its address, for DescribeGroups
	Holder quota.Principal

	// Rights to the groups of other users. They never include joining one.
	MaySeeAll, MayChangeAll bool
}

// owner is the client that made a group. The zero value is no owner.
type owner struct {
	Holder quota.Principal // without a user, every client may use the group
	// Listed says that Config.Users had the user. Otherwise the user has a certificate, or a password at another gateway,
	// and its absence from Config.Users does not mean that it was removed.
	Listed bool `msgpack:"IsListed"`
}

const ownerPrefix = "owner/"

// change returns the change that stores o as the owner of a group.
func (o owner) change(group string) table.Change {
	x := table.Change{Key: ownerPrefix + group}
	if o != (owner{}) {
		x.Value, _ = msgpack.Marshal(&o) // can't fail
	}
	return x
}

// storedOwner returns the owner of a group in the table.
func (c *Coordinator) storedOwner(group string) (o owner) {
	if value, ok := c.table.Get(ownerPrefix + group); ok && msgpack.Unmarshal(value, &o) != nil {
		return owner{}
	}
	return o
}

// ownerOf returns the owner of a group. A group without members and offsets has none.
func (c *Coordinator) ownerOf(name string) owner {
	if g := c.groups[name]; g != nil {
		return g.owner
	}
	if !c.hasOffsets(name) {
		return owner{}
	}
	return c.storedOwner(name)
}

// isVacant reports whether the next client that joins a group or commits for it becomes its owner, in place of o.
func (c *Coordinator) isVacant(name string, o owner) bool {
	switch g := c.groups[name]; {
	case o == owner{}:
		return true
	case g != nil && len(g.members)+len(g.pending) > 0:
		return false
	}
	if o.Holder.User == "" || c.users == nil {
		return o.Holder.User == "" || o.Listed
	}
	a := c.users.Account(o.Holder.User)
	return a.Removed || o.Listed && a.Password == 0 && c.users.Problem() == nil
}

// claim returns the owner of a group after a client has joined it or committed for it.
func (c *Coordinator) claim(from Client, name string) owner {
	o := c.ownerOf(name)
	if from.Holder.User != "" && from.Holder.User == o.Holder.User || !c.isVacant(name, o) {
		return o
	}
	if plain := nameOf(name); plain != name && o == (owner{}) {
		c.report(problem.Problem{Kind: problem.SubscriptionsRejected, User: from.Holder.User, Address: from.Host, Reason: fmt.Sprintf(
			"the consumer group %.64q belongs to the user %.64q, so this user got a separate group with that name: give one of them another group.id",
			plain, c.ownerOf(plain).Holder.User)})
	}
	return owner{Holder: from.Holder, Listed: from.Holder.User != "" && c.users != nil && c.users.Account(from.Holder.User).Password != 0}
}

// mayUse reports whether a client may make a request for a group. hasRight says that it may do so for those of all users.
func (c *Coordinator) mayUse(from Client, name string, hasRight bool) bool {
	if hasRight {
		return true
	}
	o := c.ownerOf(name)
	return o.Holder.User == "" || o.Holder.User == from.Holder.User || c.isVacant(name, o)
}

// scopeSeparator joins a group's name and a user in the key of a separate group.
const scopeSeparator = "\x00"

// nameOf returns the name by which clients know the group with a key.
func nameOf(key string) string {
	name, _, _ := strings.Cut(key, scopeSeparator)
	return name
}

// keyOf returns the key of the group that a client means by a name. Usually that is the name itself. hasRight is as in mayUse.
//
// If the name belongs to a user that may not read all that the client may, the client gets a separate group under a key with its
// own user. Otherwise a device with the right to one stream could take the names of the site's applications before their first
// start. Other users are still rejected: they are probably consumers that are meant to share the work, and in separate groups each
// would process every record.
func (c *Coordinator) keyOf(from Client, name string, hasRight bool) string {
	if strings.Contains(name, scopeSeparator) {
		return "" // no group has this key, and it is invalid for a new one
	}
	separate := name + scopeSeparator + from.Holder.User
	if c.groups[separate] != nil || c.storedOwner(separate) != (owner{}) {
		return separate
	}
	if !c.mayUse(from, name, hasRight) && c.mayReadMore(from.Holder.User, c.ownerOf(name).Holder.User) {
		return separate
	}
	return name
}

// authorize is mayUse, and reports a refusal to the operator.
func (c *Coordinator) authorize(from Client, name string, hasRight bool) bool {
	if c.mayUse(from, name, hasRight) {
		return true
	}
	c.report(problem.Problem{Kind: problem.SubscriptionsRejected, User: from.Holder.User, Address: from.Host, Reason: fmt.Sprintf(
		"the consumer group %.64q belongs to the user %.64q: use another group.id, or delete the group as that user", nameOf(name), c.ownerOf(name).Holder.User)})
	return false
}

// authorizeRequest is authorize for a request that names one group. It replaces the name in the request by the group's key.
// The handlers of other requests do both for each group.
func (c *Coordinator) authorizeRequest(from Client, req kmsg.Request) bool {
	authorize := func(name *string, hasRight bool) bool {
		*name = c.keyOf(from, *name, hasRight)
		return c.authorize(from, *name, hasRight)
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
