package uplink

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"sync"

	"cistern/bridge/drain"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// Limits of the dead-letter queue. When it is full, a partition's drain stops at the next rejected record.
const (
	maxDLQBytes = 64 << 20
	// maxDLQBatches limits the disk space used by small records: each rejection is a commit of at least one
	// page.
	maxDLQBatches = 50_000
	// maxDLQDiskBytes leaves space for a full queue whose records are all rejected again during a retry.
	maxDLQDiskBytes = 640 << 20
)

// dlqDir is the subdirectory of the data directory that holds the dead-letter queue. Its name is part of the
// on-disk format.
const dlqDir = "dlq"

// dlq is the dead-letter queue, metadata.DLQStream, which holds the records that the upstream rejects
// permanently. It is local to this gateway, even in a site. The records of each partition form a rejectedSet.
//
// It has its own store, which is created with the first record. In the gateway's journal, a single rejected
// record would pin a whole segment of drained ones, and a full journal could never be drained past a rejected
// record.
type dlq struct {
	cfg      segstore.Config
	wakeUp   chan struct{} // signaled when retryDeadLettered has work to do
	retrySem chan struct{} // held while retries are advanced or deleted; a mutex would stall virtual time in tests

	mu      sync.Mutex
	store   *segstore.Store // nil until the first record
	stop    func()          // stops the store's Run
	failure error           // error from the last attempt to open the store
	closed  bool
}

// openDLQ opens the dead-letter queue next to the journal with the given config. A queue that can't be opened
// does not stop the gateway; the error is shown in the status instead.
func openDLQ(journal segstore.Config) *dlq {
	q := &dlq{cfg: journal, wakeUp: make(chan struct{}, 1), retrySem: make(chan struct{}, 1)}
	q.cfg.Dir = filepath.Join(journal.Dir, dlqDir)
	q.cfg.MaxBytes = maxDLQDiskBytes
	q.cfg.Logger = journal.Logger.With("stream", metadata.DLQStream)
	if _, err := journal.FS.List(q.cfg.Dir); !errors.Is(err, fs.ErrNotExist) {
		q.failure = q.open()
	}
	return q
}

// open opens or creates the store, unless it is already open. The caller must hold dq.mu.
func (dq *dlq) open() error {
	if dq.store != nil {
		return nil
	}
	if dq.closed {
		return segstore.ErrClosed
	}
	store, err := segstore.Open(dq.cfg)
	if err != nil {
		return err
	}
	if err := store.SetWithoutReplicas(); err != nil {
		return errors.Join(err, store.Close())
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = store.Run(ctx) }) // returns when ctx is canceled
	dq.store = store
	dq.stop = func() { cancel(); running.Wait() }
	return nil
}

// checkOpen returns an error if the queue could not be opened and still can't be. Such a queue may contain
// records.
func (dq *dlq) checkOpen() error {
	dq.mu.Lock()
	defer dq.mu.Unlock()
	if dq.failure == nil {
		return nil
	}
	if dq.failure = dq.open(); dq.failure != nil {
		return fault.Conflict.Errorf("the dead-letter queue can't be opened: %w; to discard its records, delete %s", dq.failure, dq.cfg.Dir)
	}
	return nil
}

func (dq *dlq) close() error {
	dq.mu.Lock()
	defer dq.mu.Unlock()
	dq.closed = true
	if dq.store == nil {
		return nil
	}
	dq.stop()
	return dq.store.Close()
}

// Add implements drain.DLQ.
func (dq *dlq) Add(p drain.DeadLetter) error {
	dq.mu.Lock()
	defer dq.mu.Unlock()
	if dq.failure = dq.open(); dq.failure != nil {
		return dq.failure
	}
	h, damage := batch.Verify(p.Batch)
	if damage == nil {
		damage = h.CheckProduced()
	}
	set, err := dq.setFor(originPartition(p.Partition), damage != nil)
	if err != nil {
		return err
	}
	n := newRejectionNote(&p)
	if set.hasDuplicate(n) {
		return nil
	}
	if !n.Retry { // a retry frees more space than its newly rejected records use
		if err := dq.checkSpace(len(p.Batch)); err != nil {
			return err
		}
	}
	entries, err := set.entriesFor(n, slices.Clone(p.Batch))
	if err == nil {
		_, err = dq.store.Commit(entries...)
	}
	return err
}

// originPartition returns the partition in which the records of a drained log were first stored.
func originPartition(p metadata.PartitionID) metadata.PartitionID {
	return metadata.PartitionID{Stream: metadata.Origin(p.Stream), Partition: p.Partition}
}

// checkSpace returns an error if the queue has no space for another batch of this size.
func (dq *dlq) checkSpace(size int) error {
	var bytes, batches int64
	for _, s := range dq.sets() {
		bytes += s.records.Bytes()
		batches += s.notes.EndOffset()
	}
	if bytes+int64(size) <= maxDLQBytes && batches < maxDLQBatches {
		return nil
	}
	return fmt.Errorf("the dead-letter queue is full with %s of %s, the limits are %s and %s: `cistern drain retry` sends them again, `cistern drain skip %s --to end` deletes them",
		human.Plural(batches, "rejection"), human.Bytes(bytes), human.Count(maxDLQBatches), human.Bytes(maxDLQBytes), metadata.DLQStream)
}

// sets returns all sets. The caller must hold dq.mu.
func (dq *dlq) sets() (all []*rejectedSet) {
	if dq.store == nil {
		return nil
	}
	for _, c := range dq.store.Streams() {
		if s := findSet(dq.store, c.Name); s != nil {
			all = append(all, s)
		}
	}
	return all
}

// currentSets is like sets, but acquires dq.mu itself.
func (dq *dlq) currentSets() []*rejectedSet {
	dq.mu.Lock()
	defer dq.mu.Unlock()
	return dq.sets()
}

// setFor returns the rejectedSet of a partition, and creates it if necessary. Damaged batches have a set of their own.
func (dq *dlq) setFor(p metadata.PartitionID, damaged bool) (*rejectedSet, error) {
	c := metadata.DefaultStreamConfig(setName(p, damaged))
	c.Partitions = 2
	c.RetentionTime = 0
	if err := dq.store.PutStream(c); err != nil {
		return nil, err
	}
	return findSet(dq.store, c.Name), nil
}

// remove deletes a set and its records. The caller must hold dq.mu.
func (dq *dlq) remove(s *rejectedSet) error {
	for _, log := range []*segstore.Log{s.records, s.notes} {
		if _, err := dq.store.Commit(segstore.Entry{Log: log, Reset: true, Offset: log.EndOffset()}); err != nil {
			return err
		}
	}
	return dq.store.Remove(s.name)
}

// discard deletes all records and returns their number. It deletes nothing if there are more than limit. If
// dryRun is set, it only counts them. Otherwise the caller must first remove every set from the drain,
// because their logs are deleted.
func (dq *dlq) discard(limit int64, dryRun bool) (records int64, err error) {
	dq.mu.Lock()
	defer dq.mu.Unlock()
	sets := dq.sets()
	for _, s := range sets {
		records += s.count()
	}
	switch {
	case dryRun:
		return records, nil
	case records > limit:
		return 0, fault.Conflict.Errorf("the dead-letter queue has %s now: none were deleted; repeat the command", human.Plural(records, "record"))
	}
	for _, s := range sets {
		err = errors.Join(err, dq.remove(s))
	}
	return records, err
}

// removeUndrained removes a partition's last batches from the queue if the drain is going to resend them from
// log. That happens if power failed after a batch was added but before the cursor in state moved past it. The
// upstream may accept the batch this time, and a retry would then duplicate it.
func (dq *dlq) removeUndrained(log drain.Log, state drain.State) error {
	dq.mu.Lock()
	defer dq.mu.Unlock()
	if dq.store == nil {
		return nil
	}
	s := findSet(dq.store, setName(originPartition(log.Partition()), false))
	if s == nil {
		return nil
	}
	d := drain.New(drain.Config{State: state, Logger: dq.cfg.Logger})
	if err := d.Add(log, drain.ProducerSession{Epoch: drain.EpochStored}); err != nil {
		return err
	}
	remaining, err := d.Undrained(log.Partition(), log.EndOffset())
	if err != nil {
		return err
	}
	for _, n := range s.latestNotes() {
		undrained := slices.ContainsFunc(remaining, func(r drain.Range) bool { return r.From <= n.At && n.At < r.To })
		if !undrained || n.Next != s.records.EndOffset() {
			return nil
		}
		fromThisLog := n.Retry == metadata.IsRetry(log.Partition().Stream) && isSameRecord(log, n.At, s.records, n.First)
		if !fromThisLog {
			return nil
		}
		if _, err := dq.store.Commit(segstore.Entry{Log: s.records, Truncate: true, Offset: n.First}); err != nil {
			return err
		}
	}
	return nil
}
