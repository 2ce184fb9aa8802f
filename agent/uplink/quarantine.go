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
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// Limits of the quarantine. When it is full, the drain of a partition stops at the next refused record.
const (
	maxDLQBytes = 64 << 20
	// maxDLQBatches limits the flash that small records take: each refusal is a commit, of one page at least.
	maxDLQBatches = 50_000
	// maxDLQFlash has room for a full quarantine whose records are all refused again during a retry.
	maxDLQFlash = 640 << 20
)

// dlqDir is the subdirectory of the data directory that holds the dead-letter queue. Its name is part of the on-disk format.
const dlqDir = "cistern.quarantine"

// dlq is the stream metadata.DLQStream: records that the centre refuses for good. It belongs to this
// gateway, also on a site. The records of each partition are a rejectedSet.
//
// It has a store of its own, which is made with the first record. In the gateway's journal one refused record would
// keep a whole segment of drained ones. And a full journal could never be drained past a refused record.
type dlq struct {
	cfg    segstore.Config
	wakeUp chan struct{} // gets a value when retryDeadLettered has to go on
	turn   chan struct{} // has a value while retries are advanced or deleted; a mutex would stop the virtual time of tests

	mu      sync.Mutex
	store   *segstore.Store // nil until the first record
	stop    func()          // ends the store's Run
	failure error           // of the last attempt to open the store
	closed  bool
}

// openDLQ opens the quarantine beside the journal with this configuration. A quarantine that can't be opened does
// not stop the gateway: the status names the error.
func openDLQ(journal segstore.Config) *dlq {
	q := &dlq{cfg: journal, wakeUp: make(chan struct{}, 1), turn: make(chan struct{}, 1)}
	q.cfg.Dir, q.cfg.MaxBytes = filepath.Join(journal.Dir, dlqDir), maxDLQFlash
	q.cfg.Logger = journal.Logger.With("stream", metadata.DLQStream)
	if _, err := journal.FS.List(q.cfg.Dir); !errors.Is(err, fs.ErrNotExist) {
		q.failure = q.open()
	}
	return q
}

// open opens or makes the store, unless it is open. The caller holds q.mu.
func (q *dlq) open() error {
	if q.store != nil {
		return nil
	}
	if q.closed {
		return segstore.ErrClosed
	}
	store, err := segstore.Open(q.cfg)
	if err != nil {
		return err
	}
	if err := store.SetWithoutReplicas(); err != nil {
		return errors.Join(err, store.Close())
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = store.Run(ctx) }) // it returns when ctx ends
	q.store, q.stop = store, func() { cancel(); running.Wait() }
	return nil
}

// checkOpen returns an error if the quarantine could not be opened, and still can't. It may have records then.
func (q *dlq) checkOpen() error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.failure == nil {
		return nil
	}
	if q.failure = q.open(); q.failure != nil {
		return fmt.Errorf("the quarantine can't be opened: %w; to give up its records, delete %s", q.failure, q.cfg.Dir)
	}
	return nil
}

func (q *dlq) close() error {
	if q == nil {
		return nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	if q.store == nil {
		return nil
	}
	q.stop()
	return q.store.Close()
}

// Add implements drain.DLQ.
func (q *dlq) Add(p drain.DeadLetter) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.failure = q.open(); q.failure != nil {
		return q.failure
	}
	h, damage := batch.Verify(p.Batch)
	if damage == nil {
		damage = h.CheckProduced()
	}
	set, err := q.setFor(originOf(p.Partition), damage != nil)
	if err != nil {
		return err
	}
	n := newRejectionNote(&p)
	if set.hasRepeat(n) {
		return nil
	}
	if !n.Retry { // a retry frees more than the records take that are refused again
		if err := q.checkRoom(len(p.Batch)); err != nil {
			return err
		}
	}
	entries, err := set.entriesFor(n, slices.Clone(p.Batch))
	if err == nil {
		_, err = q.store.Commit(entries...)
	}
	return err
}

// originOf returns the partition that the records of a log in the drain were stored in first.
func originOf(p metadata.PartitionID) metadata.PartitionID {
	return metadata.PartitionID{Stream: metadata.Origin(p.Stream), Partition: p.Partition}
}

// checkRoom returns an error if the quarantine can't take one more batch of this size.
func (q *dlq) checkRoom(size int) error {
	var bytes, batches int64
	for _, s := range q.sets() {
		bytes += s.records.Bytes()
		batches += s.notes.EndOffset()
	}
	if bytes+int64(size) <= maxDLQBytes && batches < maxDLQBatches {
		return nil
	}
	return fmt.Errorf("the quarantine is full with %s of %s, the limits are %s and %s: `cistern drain retry` sends them again, `cistern drain skip %s --to end` deletes them",
		human.Plural(batches, "refusal"), human.Bytes(bytes), human.Count(maxDLQBatches), human.Bytes(maxDLQBytes), metadata.DLQStream)
}

// sets returns all sets. The caller holds q.mu.
func (q *dlq) sets() (all []*rejectedSet) {
	if q.store == nil {
		return nil
	}
	for _, c := range q.store.Streams() {
		if s := findSet(q.store, c.Name); s != nil {
			all = append(all, s)
		}
	}
	return all
}

// currentSets is sets for a caller that does not hold q.mu.
func (q *dlq) currentSets() []*rejectedSet {
	if q == nil {
		return nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.sets()
}

// setFor returns the rejectedSet of a partition, and creates it if necessary. Damaged batches have a set of their own.
func (q *dlq) setFor(p metadata.PartitionID, damaged bool) (*rejectedSet, error) {
	c := metadata.DefaultStreamConfig(setName(p, damaged))
	c.Partitions, c.RetentionTime = 2, 0
	if err := q.store.PutStream(c); err != nil {
		return nil, err
	}
	return findSet(q.store, c.Name), nil
}

// remove deletes a set with its records. The caller holds q.mu.
func (q *dlq) remove(s *rejectedSet) error {
	for _, log := range []*segstore.Log{s.records, s.notes} {
		if _, err := q.store.Commit(segstore.Entry{Log: log, Reset: true, Offset: log.EndOffset()}); err != nil {
			return err
		}
	}
	return q.store.Remove(s.name)
}

// discard deletes all records, and returns their number. It deletes none if there are more than limit. With try it only
// counts. Otherwise the drain must not have any set.
func (q *dlq) discard(limit int64, try bool) (records int64, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	sets := q.sets()
	for _, s := range sets {
		records += s.count()
	}
	switch {
	case try:
		return records, nil
	case records > limit:
		return 0, fmt.Errorf("the quarantine has %s now: none were deleted; repeat the command", human.Plural(records, "record"))
	}
	for _, s := range sets {
		err = errors.Join(err, q.remove(s))
	}
	return records, err
}

// removeUnpassed removes the last batches of a partition if the drain will send them again from log. That happens if power
// failed after a batch was added, and before the cursor in state moved past it. The centre may accept the batch now, and a
// retry would then repeat it.
func (q *dlq) removeUnpassed(log drain.Log, state drain.State) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.store == nil {
		return nil
	}
	s := findSet(q.store, setName(originOf(log.Partition()), false))
	if s == nil {
		return nil
	}
	d := drain.New(drain.Config{State: state, Logger: q.cfg.Logger})
	if err := d.Add(log, drain.ProducerSession{Epoch: drain.EpochStored}); err != nil {
		return err
	}
	left, err := d.Undrained(log.Partition(), log.EndOffset())
	if err != nil {
		return err
	}
	for _, n := range s.latestNotes() {
		isLeft := slices.ContainsFunc(left, func(r drain.Range) bool { return r.From <= n.At && n.At < r.To })
		if !isLeft || n.Next != s.records.EndOffset() || n.Retry != metadata.IsRetry(log.Partition().Stream) || !isSameRecord(log, n.At, s.records, n.First) {
			return nil
		}
		if _, err := q.store.Commit(segstore.Entry{Log: s.records, Truncate: true, Offset: n.First}); err != nil {
			return err
		}
	}
	return nil
}
