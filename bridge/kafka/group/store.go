package group

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/base/chans"
	"cistern/gossip/base/quota"
	"cistern/segstore"
	"cistern/segstore/replica"
	"cistern/segstore/table"
)

// write is a set of table changes queued for the writer. A write without changes is a barrier that waits for
// its principal's earlier writes.
type write struct {
	principal quota.Principal // the group's owner, which keeps a group's writes in order
	size      int             // memory use in bytes
	changes   []table.Change
	done      func(code int16) // called with mu held
	err       error            // set by the writer
}

// enqueue queues changes on behalf of o, and calls done once they have been acknowledged or have failed. c.mu
// must be held.
func (c *Coordinator) enqueue(o owner, changes []table.Change, done func(code int16)) {
	c.enqueueWrite(&write{principal: o.Principal, size: writeOverhead + changesSize(changes), changes: changes, done: done})
}

// enqueueWrite adds a write to the queue. If the queue is full, the newest writes of the principal that uses
// the most fail.
func (c *Coordinator) enqueueWrite(w *write) {
	if len(w.changes) == 0 && len(c.writes) == 0 && !c.writing {
		w.done(0)
		return
	}
	used := w.size
	for _, other := range c.writes {
		used += other.size
	}
	var rejected []*write
	if used > maxQueueBytes {
		var claims []quota.Claim
		for i, x := range c.writes {
			claims = append(claims, quota.Claim{Principal: x.principal, Size: int64(x.size), Rank: int64(i), Evict: func() { rejected = append(rejected, x) }})
		}
		if !c.limits.queue.Admit(quota.Claim{Principal: w.principal, Size: int64(w.size), Rank: math.MaxInt64}, slices.Values(claims)) {
			rejected = append(rejected, w)
		}
	}
	c.writes = append(c.writes, w)
	c.dequeue(rejected)
	for _, x := range rejected {
		x.done(kerr.CoordinatorNotAvailable.Code)
	}
	chans.Wake(c.queued)
}

func (c *Coordinator) dequeue(writes []*write) {
	if len(writes) > 0 {
		c.writes = slices.DeleteFunc(c.writes, func(w *write) bool { return slices.Contains(writes, w) })
	}
}

// writeAll applies queued writes until ctx is canceled.
func (c *Coordinator) writeAll(ctx context.Context) {
	for chans.Await(ctx, c.queued) == nil {
		for ctx.Err() == nil && c.writeNext(ctx) {
		}
	}
}

// takeWrites dequeues the oldest write and up to maxWriteBytes of further ones. Principals take turns by
// bytes queued, so one principal's long queue does not delay the others.
func (c *Coordinator) takeWrites() []*write {
	before := make(map[*write]int, len(c.writes))
	sums := map[quota.Principal]int{}
	for _, w := range c.writes {
		before[w] = sums[w.principal]
		sums[w.principal] += w.size
	}
	writes := slices.SortedStableFunc(slices.Values(c.writes), func(a, b *write) int { return cmp.Compare(before[a], before[b]) })
	n := min(1, len(writes))
	for size := 0; n < len(writes) && size < maxWriteBytes; n++ {
		size += writes[n].size - writeOverhead
	}
	c.dequeue(writes[:n])
	return writes[:n]
}

// writeNext applies the next batch of writes. It returns false if the queue is empty.
func (c *Coordinator) writeNext(ctx context.Context) bool {
	c.mu.Lock()
	writes := c.takeWrites()
	epoch := c.epoch
	age := c.age + 1
	c.writing = len(writes) > 0
	c.mu.Unlock()
	if len(writes) == 0 {
		return false
	}
	c.store(ctx, epoch, age, writes)
	c.mu.Lock()
	defer c.unlock()
	c.writing = false
	for _, w := range writes {
		switch {
		case len(w.changes) > 0:
			c.full = isFull(w.err)
			w.done(c.storeCode(w.err))
		case c.epoch != epoch:
			w.done(kerr.NotCoordinator.Code)
		default:
			w.done(0)
		}
	}
	return true
}

func changesSize(changes []table.Change) (n int) {
	for _, x := range changes {
		n += len(x.Key) + len(x.Value)
	}
	return n
}

// store applies writes in a single table write and sets their errors. If the table is full, it retries each
// principal's writes separately, so that only the principal that is over quota is affected.
func (c *Coordinator) store(ctx context.Context, epoch int32, age uint64, writes []*write) {
	ctx, cancel := context.WithTimeout(ctx, c.table.Timeout(writeTimeout))
	defer cancel()
	var err error
	if changes := c.merge(age, writes); len(changes) > 0 {
		c.mu.Lock()
		c.age = max(c.age, age)
		c.mu.Unlock()
		err = c.table.Write(ctx, epoch, WriteDelay, changes)
	}
	byPrincipal := map[quota.Principal][]*write{}
	for _, w := range writes {
		w.err = err
		byPrincipal[w.principal] = append(byPrincipal[w.principal], w)
	}
	if !errors.Is(err, table.ErrFull) {
		return
	}
	for principal, own := range byPrincipal {
		err := c.storeInFullTable(ctx, epoch, principal, c.merge(age, own))
		for _, w := range own {
			w.err = err
		}
	}
}

func (c *Coordinator) storeInFullTable(ctx context.Context, epoch int32, principal quota.Principal, changes []table.Change) error {
	for len(changes) > 0 {
		err := c.table.Write(ctx, epoch, 0, changes)
		if !errors.Is(err, table.ErrFull) || !c.evictGroups(ctx, epoch, principal, changes) {
			return err
		}
	}
	return nil
}

// isFull reports whether a write failed because the disk or the table is full.
func isFull(err error) bool {
	return errors.Is(err, segstore.ErrFull) || errors.Is(err, replica.ErrFull) || errors.Is(err, table.ErrFull)
}

// storeCode returns the Kafka error code for the result of a write.
func (c *Coordinator) storeCode(err error) int16 {
	switch {
	case err == nil:
		return 0
	case errors.Is(err, replica.ErrNotLeader), errors.Is(err, replica.ErrFencedLeaderEpoch):
		return kerr.NotCoordinator.Code
	}
	c.limiter.Warn("offsets or members of consumer groups can't be stored", "error", err)
	return kerr.CoordinatorNotAvailable.Code
}

// merge combines writes into one change per key, with the last one winning. It deletes the owner of any group
// that is left with no other rows, and omits offsets and owners that are already stored.
func (c *Coordinator) merge(age uint64, writes []*write) (changes []table.Change) {
	last := map[string][]byte{}
	for _, w := range writes {
		for _, x := range w.changes {
			last[x.Key] = x.Value
		}
	}
	stays := map[string]bool{} // by group, whether a row other than the owner is being written
	for key, value := range last {
		name := groupForKey(key)
		stays[name] = stays[name] || (len(value) > 0 && key != ownerPrefix+name)
	}
	for name, written := range stays {
		if !written && !c.hasOtherRow(name, last) {
			last[ownerPrefix+name] = nil
		}
	}
	// Only a prefix of the changes may be applied, so an owner must precede its group's other rows. Reverse
	// order puts "owner/" first.
	for _, key := range slices.Backward(slices.Sorted(maps.Keys(last))) {
		if !c.isStored(age, key, last[key]) {
			changes = append(changes, table.Change{Key: key, Value: last[key]})
		}
	}
	return changes
}

// groupForKey returns the group that a table key belongs to.
func groupForKey(key string) string {
	if name, _, _, ok := parseOffsetKey(key); ok {
		return name
	}
	_, name, _ := strings.Cut(key, "/")
	return name
}

// hasOtherRow reports whether the table has a member or offset row for the group, ignoring the keys in
// except.
func (c *Coordinator) hasOtherRow(name string, except map[string][]byte) bool {
	for key := range c.table.Range(groupOffsets(name)) {
		if _, ok := except[key]; !ok {
			return true
		}
	}
	_, stored := c.table.Get(groupPrefix + name)
	_, excepted := except[groupPrefix+name]
	return stored && !excepted
}

// isStored reports whether an offset or owner is already stored and need not be written. As a side effect, it
// stamps an offset's value with age.
func (c *Coordinator) isStored(age uint64, key string, value []byte) bool {
	old, ok := c.table.Get(key)
	switch {
	case strings.HasPrefix(key, ownerPrefix):
		return bytes.Equal(old, value)
	case !strings.HasPrefix(key, offsetPrefix) || len(value) == 0:
		return false
	}
	setAge(value, age)
	return ok && bytes.Equal(old[ageBytes:], value[ageBytes:]) && age-offsetAge(old) < refreshAfter
}

// storedGroup is the msgpack encoding of a stable group in the table.
type storedGroup struct {
	_msgpack     struct{}       `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	Generation   int32          `msgpack:"generation"`
	ProtocolType string         `msgpack:"protocol_type"`
	Protocol     string         `msgpack:"protocol"`
	Leader       string         `msgpack:"leader"`
	Members      []storedMember `msgpack:"members"`
}

type storedMember struct {
	_msgpack   struct{}      `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	ID         string        `msgpack:"id"`
	Instance   *string       `msgpack:"instance"`
	ClientID   string        `msgpack:"client_id"`
	ClientHost string        `msgpack:"client_host"`
	Session    time.Duration `msgpack:"session"`
	Rebalance  time.Duration `msgpack:"rebalance"`
	Metadata   []byte        `msgpack:"metadata"` // for the group's protocol
	Assignment []byte        `msgpack:"assignment"`
}

const groupPrefix = "group/"

// save stores the members and assignments of a group's current generation. A group that is too large is
// deleted from the table instead, so its members will have to rebalance if the coordinator changes. A full
// disk has the same effect and is not reported as an error, so that consumers can keep reading.
func (c *Coordinator) save(g *group, done func(code int16)) {
	s := storedGroup{Generation: g.generation, ProtocolType: g.protocolType, Protocol: g.protocol, Leader: g.leader}
	for _, m := range g.members {
		metadata, _ := m.metadata(g.protocol)
		s.Members = append(s.Members, storedMember{ID: m.id, Instance: m.instance, ClientID: m.client.ID, ClientHost: m.client.Host,
			Session: m.session, Rebalance: m.rebalance, Metadata: metadata, Assignment: m.assignment})
	}
	x := table.Change{Key: groupPrefix + g.name}
	value, err := msgpack.Marshal(&s)
	if err == nil && len(x.Key)+len(value) <= table.MaxValueBytes {
		x.Value = value
	} else {
		c.limiter.Warn("consumer group is too large for the table: its members will rebalance if another gateway becomes the coordinator",
			"group", groupName(g.name), "members", len(g.members), "bytes", len(value), "error", err)
	}
	g.stored = true
	c.enqueue(g.owner, []table.Change{x, g.owner.change(g.name)}, func(code int16) {
		if code == kerr.CoordinatorNotAvailable.Code && c.full {
			code = 0
		}
		done(code)
	})
}

// forget deletes the row of a group that has no members left.
func (c *Coordinator) forget(g *group) {
	if g.stored {
		g.stored = false
		c.enqueue(g.owner, []table.Change{{Key: groupPrefix + g.name}}, func(int16) {}) // if this fails, the members expire on the next coordinator
	}
}

// load reads the stable groups from the table and starts coordinating in the given leader epoch. All session
// timeouts are reset.
func (c *Coordinator) load(epoch int32) {
	groups := map[string]*group{}
	age := uint64(0)
	for _, value := range c.table.Range(offsetPrefix) {
		age = max(age, offsetAge(value))
	}
	for key, value := range c.table.Range(groupPrefix) {
		var s storedGroup
		if err := msgpack.Unmarshal(value, &s); err != nil {
			c.log.Error("a consumer group can't be read, its members will rejoin", "key", key, "error", err)
			continue
		}
		g := s.restore(key[len(groupPrefix):])
		g.owner = c.storedOwner(g.name)
		groups[g.name] = g
	}
	c.mu.Lock()
	defer c.unlock()
	c.epoch = epoch
	c.groups = groups
	c.age = max(c.age, age)
	c.log.Info("this gateway coordinates consumer groups", "groups", len(groups), "epoch", epoch)
}

func (s *storedGroup) restore(name string) *group {
	g := &group{name: name, state: stable, generation: s.Generation, saving: s.Generation, since: time.Now(), protocolType: s.ProtocolType,
		protocol: s.Protocol, leader: s.Leader, pending: map[string]time.Time{}, stored: true}
	for _, x := range s.Members {
		m := &member{id: x.ID, instance: x.Instance, client: Client{ID: x.ClientID, Host: x.ClientHost}, session: x.Session, rebalance: x.Rebalance,
			protocols: []kmsg.JoinGroupRequestProtocol{{Name: s.Protocol, Metadata: x.Metadata}}, assignment: x.Assignment, knowsID: true}
		m.touch()
		g.members = append(g.members, m)
	}
	return g
}
