package uplink

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	"cistern/agent/api"
	"cistern/bridge/drain"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// `cistern drain retry` orphans a partition's set of dead letters. The drain then sends it like any other
// orphaned log, even after a restart. Records that are rejected again start the partition's next set.
//
//	orphaned ─▶ cursor saved ─▶ sent ─▶ cursor at the end ─▶ set deleted ─▶ cursor deleted

// retryLog presents the records of a set that is being retried, under a name that includes their origin.
type retryLog struct {
	*segstore.Log
	id metadata.PartitionID
}

// Partition returns the log's partition in the drain.
func (l retryLog) Partition() metadata.PartitionID { return l.id }

// retryLog returns the log to give to the drain. Its name is never reused, so a cursor that a crash leaves
// behind is harmless.
func (dq *dlq) retryLog(s *rejectedSet) retryLog {
	store := dq.store.ID()
	name := metadata.RetryName(store[:], s.name, s.origin.Stream)
	return retryLog{s.records, metadata.PartitionID{Stream: name, Partition: s.origin.Partition}}
}

// startRetry starts to resend a partition's dead letters, and returns their number. It changes nothing if a
// retry of the partition is already in progress.
func (dq *dlq) startRetry(p metadata.PartitionID) (records int64, err error) {
	dq.mu.Lock()
	defer dq.mu.Unlock()
	for _, s := range dq.sets() {
		if s.retrying && s.origin == p && s.count() > 0 {
			return s.count(), nil
		}
	}
	s := findSet(dq.store, setName(p, false))
	if s == nil || s.count() == 0 {
		return 0, nil
	}
	records = s.count()
	_, err = dq.store.OrphanStream(s.name)
	return records, err
}

// wake makes retryDeadLettered call advanceRetries immediately.
func (dq *dlq) wake() { chans.Wake(dq.wakeUp) }

// retryInterval is how often retries are advanced without a wakeup, for example after their partition was
// resumed.
const retryInterval = 5 * time.Second

// retryDeadLettered resends dead letters whenever an operator requests it, until ctx is canceled.
func (u *Upstream) retryDeadLettered(ctx context.Context) error {
	tick := time.NewTicker(retryInterval)
	defer tick.Stop()
	for {
		u.advanceRetries()
		select {
		case <-ctx.Done():
			return nil
		case <-u.dlq.wakeUp:
		case <-tick.C:
		}
	}
}

// retryingSets returns the sets that are being retried.
func (dq *dlq) retryingSets() []*rejectedSet {
	return slices.DeleteFunc(dq.currentSets(), func(s *rejectedSet) bool { return !s.retrying })
}

// advanceRetries calls advanceRetry for each set that is being retried.
func (u *Upstream) advanceRetries() {
	u.dlq.retrySem <- struct{}{}
	defer func() { <-u.dlq.retrySem }()
	for _, s := range u.dlq.retryingSets() {
		if err := u.advanceRetry(s); err != nil {
			u.log.Warn("dead-lettered records can't be sent again now", "partition", s.origin, "error", err)
		}
	}
}

// advanceRetry adds a set to the drain, or deletes it once all of its records have been sent. The set of a
// paused partition waits.
func (u *Upstream) advanceRetry(s *rejectedSet) error {
	q := u.dlq
	state := u.store.State()
	log := q.retryLog(s)
	key := drain.StateKey(log.id)
	if drain.IsPaused(u.Cursors.Get(drain.StateKey(s.origin))) { // perhaps on another gateway
		u.haltRetry(log)
		return nil
	}
	if state.Get(key) == nil {
		if err := state.PutSync(key, u.retryCursor(s, log.id)); err != nil {
			return err
		}
	}
	if !u.drainsHere(log.id) {
		if err := u.addDrain(log, drain.ProducerSession{Epoch: drain.EpochOrphaned}); err != nil {
			return err
		}
	}
	at, _ := u.Drain.Cursor(log.id)
	log.SetCursor(at)
	if max(at, log.StartOffset()) < log.EndOffset() {
		return nil
	}
	<-u.Drain.Remove(log.id)
	q.mu.Lock()
	defer q.mu.Unlock()
	if err := q.remove(s); err != nil {
		return err
	}
	u.log.Info("dead-lettered records were sent again", "partition", s.origin, "records", log.EndOffset())
	return u.dropRetryCursor(log)
}

// haltRetry removes a set's log from the drain, until advanceRetry adds it again.
func (u *Upstream) haltRetry(log retryLog) {
	if u.Drain != nil {
		<-u.Drain.Remove(log.id)
	}
	if at, err := drain.DrainedOffset(u.store.State().Get(drain.StateKey(log.id)), log); err == nil { // otherwise it has not started
		log.SetCursor(at)
	}
}

// dropRetryCursor deletes the cursor of a set that was deleted.
func (u *Upstream) dropRetryCursor(log retryLog) error {
	key := drain.StateKey(log.id)
	_, err := u.store.State().Drop(key, func(other string) bool { return other == key })
	return err
}

// retryCursor returns the initial cursor of a set, with the target of the partition's live flow. Copies of a
// disk get the same producer ID only if they have the same records.
func (u *Upstream) retryCursor(s *rejectedSet, id metadata.PartitionID) []byte {
	c := drain.NewCursor(0)
	c.LogEpoch = drain.EpochOrphaned
	if _, n := s.lastNote(); n != nil {
		sum := sha256.Sum256(fmt.Append(nil, id, n.Next, n.CRC, n.Last.UnixNano()))
		c.Seed = 1<<52 | int64(binary.BigEndian.Uint64(sum[:])>>12) // in the range of the drain's producer ids
		c.Producer = c.Seed
	}
	if live, err := drain.DecodeCursor(u.Cursors.Get(drain.StateKey(s.origin))); err == nil { // otherwise it was never drained
		c.Target = live.Target
	}
	return drain.EncodeCursor(c)
}

// RetryDrain handles an api.RetryDrain request. In a site it also forwards the request to the other gateways
// that have dead letters.
func (u *Upstream) RetryDrain(ctx context.Context, req api.RetryRequest) (response api.RetryResponse, err error) {
	var others []string
	if !req.Local {
		others = u.site.PeersWithDeadLetters()
	}
	if u.Drain == nil && len(others) == 0 {
		return response, api.ErrNoUplink
	}
	if u.Drain != nil {
		if response, err = u.retryLocal(req); err != nil {
			return response, err
		}
	}
	req.Local = true
	for _, r := range api.Ask(u.site, others, func(c *api.Client) (api.RetryResponse, error) { return api.RetryDrain.Send(ctx, c, req) }) {
		response.Done = append(response.Done, r.Response.Done...)
		if r.Err != nil {
			response.Failed = append(response.Failed, fmt.Sprintf("%s (%v)", r.Gateway, r.Err))
		}
	}
	return response, nil
}

// retryLocal resends the records in this gateway's dead-letter queue.
func (u *Upstream) retryLocal(req api.RetryRequest) (response api.RetryResponse, err error) {
	if req.Stream == metadata.DLQStream {
		req.Stream = ""
	}
	if err := u.dlq.checkOpen(); err != nil {
		return response, err
	}
	here := u.dlq.partitions()
	for p := range here {
		streamMatches := req.Stream == "" || req.Stream == p.Stream
		partitionMatches := req.Partition == api.AllPartitions || req.Partition == p.Partition
		if !streamMatches || !partitionMatches {
			delete(here, p)
		}
	}
	if len(here) == 0 {
		_, err := u.selected(req.Stream, req.Partition)
		return response, err
	}
	for _, p := range slices.SortedFunc(maps.Keys(here), metadata.PartitionID.Compare) {
		records, failed := u.dlq.startRetry(p)
		if failed != nil {
			err = errors.Join(err, fmt.Errorf("%s: %w", p, failed))
			continue
		}
		response.Done = append(response.Done, api.Retry{Partition: p.String(), Records: records})
		u.log.Info("sending dead-lettered records again, at an operator's request", "partition", p, "records", records)
	}
	u.dlq.wake()
	u.Drain.RetryNow()
	return response, err
}

// skipDeadLettered implements SkipDrain for metadata.DLQStream. It deletes all records, so their count takes
// the place of the offset. It also cancels retries, which might otherwise never finish if the disk has no
// space for the records that are rejected again.
func (u *Upstream) skipDeadLettered(req *api.SkipRequest) (api.SkipResponse, error) {
	q := u.dlq
	if err := q.checkOpen(); err != nil {
		return api.SkipResponse{}, err
	}
	if req.DryRun {
		records, err := q.discard(0, true)
		return api.SkipResponse{Next: records, Records: records}, err
	}
	if req.To == api.SkipToEnd {
		req.To = math.MaxInt64
	}
	q.retrySem <- struct{}{}
	defer func() { <-q.retrySem }()
	sent := q.retryingSets()
	for _, s := range sent {
		u.haltRetry(q.retryLog(s))
	}
	records, err := q.discard(req.To, false)
	if records > 0 {
		u.store.State().Put(deletedLettersKey, strconv.AppendInt(nil, u.deletedDeadLetters()+records, 10))
		u.log.Error("dead-lettered records deleted manually: they are not drained", "records", records, "reason", req.Reason)
	}
	if err != nil {
		return api.SkipResponse{}, err
	}
	for _, s := range sent {
		_ = u.dropRetryCursor(q.retryLog(s)) // a leftover cursor is harmless
	}
	if u.Drain != nil {
		u.Drain.RetryNow() // partitions may be waiting for space
	}
	return api.SkipResponse{Next: records, Records: records}, nil
}
