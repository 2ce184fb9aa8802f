package table

import (
	"bytes"
	"context"
	"sync"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// unread has the records of the log that Run has not read, since this gateway does not know that they are confirmed.
type unread struct {
	mu     sync.Mutex
	of     logPart
	values map[string][][]byte // by key, in the order of the log
}

type logPart struct {
	log         *segstore.Log
	truncations uint64
	from, to    int64
}

// Newest is like Get, but includes the records that are on this gateway's flash and may not be confirmed. A follower
// learns that a record is confirmed only after its writer, and not before an election if the leader fails. So Get may
// lack a confirmed value, and Newest on an in-sync replica has it, or a later one. It returns nil without a value.
func (t *Table) Newest(key string) []byte {
	part := logPart{log: t.c.Store.Log(t.id)}
	var value []byte
	if part.log == nil {
		return nil
	}
	t.mu.Lock()
	if t.values.log == part.log {
		value, part.from = t.values.byKey[key].value, t.values.next
	}
	t.mu.Unlock()
	part.truncations, part.from, part.to = part.log.Truncations(), max(part.from, part.log.StartOffset()), part.log.EndOffset()
	for _, later := range t.unread.get(part, key) {
		switch choose(t.c.Choose, key, value, later) {
		case Replace:
			value = later
		case Remove:
			value = nil
		}
	}
	return value
}

// get returns the values of a key in a part of the log. It reads each part once, since thousands of devices may connect
// while a table has no leader.
func (u *unread) get(part logPart, key string) [][]byte {
	u.mu.Lock()
	defer u.mu.Unlock()
	if part != u.of {
		u.of, u.values = part, map[string][][]byte{}
		_ = u.read() // Run handles records that can't be read
	}
	return u.values[key]
}

func (u *unread) read() error {
	for next := u.of.from; next < u.of.to; {
		one, err := u.of.log.ReadPlaced(next, nil, 1)
		if err != nil {
			return err
		}
		h, err := batch.ParseHeader(one)
		if err != nil {
			return err
		}
		for r, err := range batch.Records(one, batch.DecodedBytesMax) {
			if err != nil {
				return err
			}
			u.values[string(r.Key)] = append(u.values[string(r.Key)], bytes.Clone(r.Value))
		}
		next = h.NextOffset()
	}
	return nil
}

// IsCommitted reports whether all values of Get are committed. After a start, Get has every record on this gateway's disk, so
// that it works without the site. A truncation may still remove the last ones.
func (t *Table) IsCommitted() bool {
	t.mu.Lock()
	log, truncations, next := t.values.log, t.values.truncations, t.values.next
	t.mu.Unlock()
	if log == nil || t.c.Replicas == nil || t.siteLacksStream() {
		return true
	}
	if replica, _ := t.c.Replicas.Readable(t.id); replica != log { // only a replica knows the high watermark
		return false
	}
	return next <= log.HighWatermark() && truncations == log.Truncations()
}

// AwaitInSync waits while the table has a leader, and the replica here is not in sync with it, or until ctx ends.
func (t *Table) AwaitInSync(ctx context.Context) {
	if t.c.Replicas == nil {
		return
	}
	changed, unwatch := t.c.Replicas.Watch()
	defer unwatch()
	for {
		self, _ := t.c.Replicas.Self()
		p := t.c.Replicas.Image().Partition(t.id)
		if p == nil || p.Leader == metadata.NoNode || self == metadata.NoNode || p.InISR(self) {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// AwaitCaughtUp waits until a gateway that has just started has registered with its site, and Get has all values that were
// acknowledged before. It returns the error of ctx if that ends first.
func (t *Table) AwaitCaughtUp(ctx context.Context) error {
	if t.c.Replicas == nil {
		return nil
	}
	changed, unwatch := t.c.Replicas.Watch()
	defer unwatch()
	for {
		if log, inSync := t.c.Replicas.Readable(t.id); inSync {
			end := log.EndOffset()
			return t.await(ctx, func(v *values) bool { return v.next >= end })
		}
		if t.siteLacksStream() {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// siteLacksStream reports whether this gateway has registered with its site, and that has not created the table yet.
func (t *Table) siteLacksStream() bool {
	self, incarnation := t.c.Replicas.Self()
	image := t.c.Replicas.Image()
	isRegistered := incarnation > 0 && image.Incarnation(self) == incarnation
	return isRegistered && image.Partition(t.id) == nil
}
