package group

import (
	"context"
	"math"
	"slices"
	"strings"

	"cistern/gossip/base/incident"
	"cistern/gossip/base/quota"
	"cistern/segstore/table"
)

// groupRows summarizes one group's rows in the table.
type groupRows struct {
	name      string
	principal quota.Principal
	keys      []table.Change // changes that delete the rows
	size      int64
	age       uint64 // highest age among its offsets
	active    bool   // whether it has members or is being written
}

// evictGroups frees space in a full table for writer's changes, by deleting groups of the principal that uses
// the most. The groups that committed least recently are deleted first. Active groups go last, and only for
// the benefit of another principal. It returns false if nothing was deleted.
func (c *Coordinator) evictGroups(ctx context.Context, epoch int32, writer quota.Principal, changes []table.Change) bool {
	all := c.allRows(changes)
	need := c.growth(changes)
	largest := writer
	var claims []quota.Claim
	for _, g := range all {
		claims = append(claims, quota.Claim{Principal: g.principal, Size: g.size, Evict: func() { largest = g.principal }})
	}
	new(quota.Limit).Admit(quota.Claim{Principal: writer, Size: need, Rank: 1}, slices.Values(claims)) // only to find the largest principal

	var deletions []table.Change
	claims = claims[:0]
	for _, g := range all {
		if g.principal != largest || (g.active && largest == writer) {
			continue
		}
		rank := -int64(g.age)
		if g.active {
			rank += math.MinInt64 / 2
		}
		claims = append(claims, quota.Claim{Principal: largest, Name: groupName(g.name), Size: g.size, Rank: rank, Evict: func() {
			c.limiter.Warn("the offsets table is full: deleting a group of the principal that uses the most space", incident.StateLost.Attr(), "group", groupName(g.name), "principal", largest)
			deletions = append(deletions, g.keys...)
		}})
	}
	c.limits.table.Admit(quota.Claim{Principal: largest, Size: need, Rank: math.MinInt64}, slices.Values(claims))
	return len(deletions) > 0 && c.table.Write(ctx, epoch, 0, deletions) == nil
}

// growth returns the number of bytes by which changes would grow the table.
func (c *Coordinator) growth(changes []table.Change) (n int64) {
	for _, x := range changes {
		if old, ok := c.table.Get(x.Key); ok {
			n += int64(max(0, len(x.Value)-len(old)))
		} else if len(x.Value) > 0 {
			n += int64(rowOverhead + len(x.Key) + len(x.Value))
		}
	}
	return n
}

// allRows returns a summary of each group's rows in the table. changes are the ones currently being written.
func (c *Coordinator) allRows(changes []table.Change) map[string]*groupRows {
	all := map[string]*groupRows{}
	for key, value := range c.table.Range("") {
		name := groupForKey(key)
		g := all[name]
		if g == nil {
			g = &groupRows{name: name, principal: c.storedOwner(name).Principal}
			all[name] = g
		}
		g.keys = append(g.keys, table.Change{Key: key})
		g.size += int64(rowOverhead + len(key) + len(value))
		if strings.HasPrefix(key, offsetPrefix) {
			g.age = max(g.age, offsetAge(value))
		}
	}
	for _, x := range changes {
		if g := all[groupForKey(x.Key)]; g != nil {
			g.active = true
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, g := range all {
		g.active = g.active || c.groups[name] != nil
	}
	return all
}
