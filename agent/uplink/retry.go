package uplink

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"cistern/agent/api"
	"cistern/agent/kept"
	"cistern/bridge/drain"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// retries gives the drain the dead letters that an operator wants sent again; see agent/kept. It implements drain.State for
// them, and passes the keys of all other logs on to Cursors.
type retries struct {
	u       *Upstream
	letters *kept.Letters
	running map[metadata.PartitionID]*kept.Retry // by their name in the drain; only run uses it

	// writing is held while a cursor is written, so that an older one never follows a newer one. A mutex would stall virtual time
	// in tests.
	writing chan struct{}
	mu      sync.Mutex
	unsaved map[string][]byte // cursors, by key
}

func newRetries(u *Upstream) *retries {
	return &retries{u: u, letters: u.cfg.Kept.Letters, running: map[metadata.PartitionID]*kept.Retry{}, writing: make(chan struct{}, 1), unsaved: map[string][]byte{}}
}

const (
	// retryInterval is how often the positions of retries are saved, and how soon they follow a pause or a new drainer.
	retryInterval = time.Second
	// idleRetryInterval is for a replica of the dead-letter queue that catches up after the request has arrived.
	idleRetryInterval = 5 * time.Second
)

// run resends dead letters whenever an operator requests it, until ctx is canceled.
func (r *retries) run(ctx context.Context) error {
	for isDue := true; ctx.Err() == nil; {
		interval := idleRetryInterval
		if isBusy := r.advance(ctx, isDue); isBusy {
			interval = retryInterval
		}
		select {
		case <-ctx.Done():
		case <-r.letters.Changed: // each write of a cursor causes that
			isDue = false
		case <-time.After(retry.UntilNext(interval)):
			isDue = true
		}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), flushTimeout)
	defer cancel()
	for id := range r.running {
		r.halt(id)
		_ = r.save(ctx, drain.StateKey(id), nil) // the next drainer looks the position up
	}
	return nil
}

// advance starts, stops and finishes retries, and reports whether the site has any. With savesPositions it also saves those.
func (r *retries) advance(ctx context.Context, savesPositions bool) bool {
	all := r.letters.Retries()
	own := map[metadata.PartitionID]*kept.Retry{}
	for _, one := range all {
		if r.isDueHere(one.Origin) {
			own[one.Partition()] = one
		}
	}
	for id := range r.running {
		if own[id] == nil {
			r.halt(id)
			if slices.ContainsFunc(all, func(one *kept.Retry) bool { return one.Partition() == id }) {
				_ = r.save(ctx, drain.StateKey(id), nil) // whoever continues looks the position up
			}
			r.forget(drain.StateKey(id))
		}
	}
	for _, id := range slices.SortedFunc(maps.Keys(own), metadata.PartitionID.Compare) {
		err := r.advanceOne(ctx, own[id])
		if err == nil && savesPositions {
			err = r.save(ctx, drain.StateKey(id), nil)
		}
		if err != nil && ctx.Err() == nil {
			r.u.log.Warn("dead-lettered records can't be sent again now", "partition", own[id].Origin, "error", err)
		}
	}
	return len(all) > 0
}

// isDueHere reports whether this gateway should now resend the dead letters of a partition. Its drainer does, since that has an
// uplink.
func (r *retries) isDueHere(p metadata.PartitionID) bool {
	u := r.u
	if hasDrainer := u.site.Image().Partition(p) != nil && u.stream(p.Stream).Drains(); !hasDrainer {
		return u.cfg.Kept.Leads()
	}
	return u.drainsHere(p) && !drain.IsPaused(u.Cursors.Get(drain.StateKey(p)))
}

// advanceOne adds a retry to the drain, or finishes it once all of its records have been sent.
func (r *retries) advanceOne(ctx context.Context, one *kept.Retry) error {
	id := one.Partition()
	if r.running[id] == nil {
		if err := r.start(ctx, one); err != nil {
			return err
		}
	}
	if at, _ := r.u.Drain.Cursor(id); at < one.EndOffset() {
		return nil
	}
	r.halt(id)
	if err := one.Finish(ctx); err != nil {
		return err
	}
	r.forget(drain.StateKey(id))
	r.u.log.Info("dead-lettered records were sent again", "partition", one.Origin, "records", one.EndOffset())
	r.u.Drain.RetryNow() // partitions may be waiting for space in the queue
	return nil
}

func (r *retries) start(ctx context.Context, one *kept.Retry) error {
	if key := drain.StateKey(one.Partition()); r.Get(key) == nil {
		c := one.FirstCursor()
		if live, err := drain.DecodeCursor(r.u.Cursors.Get(drain.StateKey(one.Origin))); err == nil { // otherwise it was never drained
			c.Target = live.Target
		}
		if err := r.save(ctx, key, drain.EncodeCursor(c)); err != nil {
			return err
		}
	}
	if err := r.u.addDrain(one, drain.ProducerSession{Epoch: drain.EpochOrphaned}); err != nil {
		return err
	}
	r.running[one.Partition()] = one
	r.u.Drain.RetryNow()
	return nil
}

// halt removes a retry from the drain.
func (r *retries) halt(id metadata.PartitionID) {
	<-r.u.Drain.Remove(id)
	delete(r.running, id)
}

func (r *retries) forget(key string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.unsaved, key)
}

// save writes a cursor to the site. If value is nil, it writes the last one from Put, if there is any.
func (r *retries) save(ctx context.Context, key string, value []byte) error {
	r.writing <- struct{}{}
	defer func() { <-r.writing }()
	r.mu.Lock()
	superseded := r.unsaved[key]
	r.mu.Unlock()
	if value == nil {
		value = superseded
	}
	if value == nil {
		return nil
	}
	if err := r.letters.PutCursor(ctx, key, value); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if slices.Equal(r.unsaved[key], superseded) {
		delete(r.unsaved, key)
	}
	return nil
}

func isRetryKey(key string) bool {
	p, _ := parseStateKey(key)
	return metadata.IsRetry(p.Stream)
}

// Get implements drain.State.
func (r *retries) Get(key string) []byte {
	if !isRetryKey(key) {
		return r.u.Cursors.Get(key)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if value := r.unsaved[key]; value != nil {
		return value
	}
	return r.letters.Cursor(key)
}

// Put implements drain.State.
func (r *retries) Put(key string, value []byte) {
	if !isRetryKey(key) {
		r.u.Cursors.Put(key, value)
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unsaved[key] = value
}

// PutSync implements drain.State.
func (r *retries) PutSync(key string, value []byte) error {
	if !isRetryKey(key) {
		return r.u.Cursors.PutSync(key, value)
	}
	return r.save(r.u.Cursors.waits, key, value)
}

// Add implements drain.DLQ.
func (r *retries) Add(letter drain.DeadLetter) error { return r.letters.Add(r.u.Cursors.waits, letter) }

// describeRetries adds the state of the retries that this gateway runs to q.
func (u *Upstream) describeRetries(q *api.DLQ) {
	if q == nil || len(q.Retries) == 0 || u.Drain == nil {
		return
	}
	for _, p := range u.Drain.Status().Partitions {
		origin := metadata.PartitionID{Stream: metadata.Origin(p.Partition.Stream), Partition: p.Partition.Partition}
		i := slices.IndexFunc(q.Retries, func(r api.Retry) bool { return r.Partition == origin.String() })
		if i >= 0 && metadata.IsRetry(p.Partition.Stream) {
			q.Retries[i].State = p.State
			q.Retries[i].Error = p.Reason
		}
	}
}
