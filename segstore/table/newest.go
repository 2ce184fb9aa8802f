package table

import (
	"bytes"
	"context"
	"errors"
	"sync"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/logreader"
)

// unread caches the records that Run has not read yet because this gateway does not know whether they are
// acknowledged.
type unread struct {
	mu     sync.Mutex
	part   logPart
	values map[string][][]byte // by key, in log order
}

type logPart struct {
	log         *segstore.Log
	truncations uint64
	from, to    int64
}

// ErrUnreadable means that this gateway's disk can't supply a table's latest records right now.
var ErrUnreadable = errors.New("the disk can't supply the latest records of the table")

// Newest is like Get, but includes records that are on this gateway's disk and may not be acknowledged. It
// returns nil if there is no value. A follower learns that a record is acknowledged later than its writer
// does, and if the leader fails, not until after an election. Get may therefore miss an acknowledged value,
// whereas Newest after [Table.AwaitCurrent] returns that value or a later one, or else [ErrUnreadable].
func (t *Table) Newest(key string) ([]byte, error) {
	part := logPart{log: t.c.Store.Log(t.id)}
	var value []byte
	if part.log == nil {
		return nil, nil
	}
	t.mu.Lock()
	if t.values.log == part.log {
		value = t.values.byKey[key].value
		part.from = t.values.next
	}
	t.mu.Unlock()
	part.truncations = part.log.Truncations()
	part.from = max(part.from, part.log.StartOffset())
	part.to = part.log.EndOffset()
	unread, err := t.unread.get(part, key)
	if err != nil {
		return nil, err
	}
	for _, later := range unread {
		switch choose(t.c.Choose, key, value, later) {
		case Replace:
			value = later
		case Remove:
			value = nil
		}
	}
	return value, nil
}

// get returns the values of a key in a part of the log. It reads each part only once, since thousands of
// devices may connect while a table has no leader.
func (u *unread) get(part logPart, key string) ([][]byte, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if part != u.part {
		u.part = part
		u.values = map[string][][]byte{}
		if !u.read() { // Run deals with unreadable records
			u.part = logPart{} // the next call reads again
			return nil, ErrUnreadable
		}
	}
	return u.values[key], nil
}

// read fills u.values, and reports whether it got all records. A gap may still be repaired.
func (u *unread) read() (isComplete bool) {
	isComplete = true
	reader := logreader.Reader{Log: logreader.Unsynced{Log: u.part.log}, Next: u.part.from, MaxBytes: readBytes}
	for r, gap := range reader.Until(context.Background(), u.part.to) {
		if gap != nil {
			isComplete = false
			continue
		}
		u.values[string(r.Key)] = append(u.values[string(r.Key)], bytes.Clone(r.Value))
	}
	return isComplete && reader.Err == nil
}

// AwaitCurrent waits until this gateway's disk has all values that were acknowledged before the call. It asks the
// other gateways, because this one may not know that it has fallen behind. If ctx is canceled first, it returns an error.
func (t *Table) AwaitCurrent(ctx context.Context) error {
	index, err := t.c.Replicas.ReadIndex(ctx, t.id, nil)
	if err != nil || index.IsLocal {
		return err
	}
	return t.await(ctx, func(v *values) bool { return v.next >= index.End.Offset })
}

// AwaitInSync waits as long as the table has a leader that the local replica is not in sync with, or until
// ctx is canceled.
func (t *Table) AwaitInSync(ctx context.Context) {
	changed, unwatch := t.c.Replicas.Watch()
	defer unwatch()
	for {
		self, _ := t.c.Replicas.Self()
		p := t.c.Replicas.Image().Partition(t.id)
		hasLeader := p != nil && p.Leader != metadata.NoNode
		if !hasLeader || self == metadata.NoNode || p.InISR(self) {
			return
		}
		if chans.Await(ctx, changed) != nil {
			return
		}
	}
}

// AwaitCaughtUp waits until a gateway that has just started has registered with its site and Get reflects all
// previously acknowledged values. It returns the context's error if ctx is canceled first.
func (t *Table) AwaitCaughtUp(ctx context.Context) error {
	changed, unwatch := t.c.Replicas.Watch()
	defer unwatch()
	for {
		if _, inSync := t.c.Replicas.Readable(t.id); inSync {
			return t.awaitSynced(ctx)
		}
		if t.siteLacksStream() {
			return nil
		}
		if err := chans.Await(ctx, changed); err != nil {
			return err
		}
	}
}

// siteLacksStream reports whether this gateway has registered with its site and the site has not created the
// table yet.
func (t *Table) siteLacksStream() bool {
	self, incarnation := t.c.Replicas.Self()
	image := t.c.Replicas.Image()
	registered := incarnation > 0 && image.Incarnation(self) == incarnation
	return registered && image.Partition(t.id) == nil
}
