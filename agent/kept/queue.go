package kept

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"cistern/bridge/drain"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/fault"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/ingest"
	"cistern/segstore/logreader"
	"cistern/segstore/table"
)

const (
	// shareDivisor limits each queue to a part of the site's smallest store. The queues never shrink by themselves, so the
	// rest is the backlog's.
	shareDivisor = 8
	// siteTimeout is how long a write or a read waits for the other gateways, in addition to the time for slow disks.
	siteTimeout = 10 * time.Second
	readBytes   = 256 << 10
)

// queue is what the two kinds of records have in common: their stream, which is created with the first one.
type queue struct {
	cfg      *Config
	stream   metadata.StreamConfig
	creating chan struct{} // held while the stream is created
}

func newQueue(c *Config, name string, partitions int32) queue {
	stream := table.Stream(name[len(metadata.TablePrefix):])
	stream.Partitions = partitions
	stream.CommitWindow = metadata.WindowAuto // a mistyped ACL must not wear out the disk
	q := queue{cfg: c, stream: stream, creating: make(chan struct{}, 1)}
	for n := range partitions {
		c.Replicas.RestoreHighWatermark(q.id(n))
	}
	return q
}

func (q *queue) id(n int32) metadata.PartitionID {
	return metadata.PartitionID{Stream: q.stream.Name, Partition: n}
}

// log returns the local replica of a partition, or nil.
func (q *queue) log(n int32) *segstore.Log { return q.cfg.Store.Log(q.id(n)) }

// share returns the number of bytes that the queue may take.
func (q *queue) share() int64 { return q.cfg.Site.SmallestStore() / shareDivisor }

// withTimeout limits a wait for the other gateways.
func (q *queue) withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, q.cfg.Table.Timeout(siteTimeout))
}

// create creates the stream unless it exists. Its error wraps ingest.ErrUnavailable.
func (q *queue) create(ctx context.Context) error {
	// The metadata has the stream a moment before its replica accepts records.
	if q.cfg.Replicas.Image().Streams[q.stream.Name] != nil && len(q.creating) == 0 {
		return nil
	}
	ctx, cancel := q.withTimeout(ctx)
	defer cancel()
	var err error
	select {
	case q.creating <- struct{}{}:
		defer func() { <-q.creating }()
		err = q.createStream(ctx)
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		return fmt.Errorf("%w: stream %s can't be created: %w", ingest.ErrUnavailable, q.stream.Name, err)
	}
	return nil
}

func (q *queue) createStream(ctx context.Context) error {
	if len(q.cfg.Site.Image().Streams) == 0 { // any stream would end its wait for bootstrap_expect gateways
		return errors.New("the site is still forming")
	}
	applied, unwatch := q.cfg.Replicas.Watch()
	defer unwatch()
	err := q.cfg.Site.CreateTable(ctx, q.stream)
	for err == nil && q.cfg.Replicas.Image().Streams[q.stream.Name] == nil {
		err = chans.Await(ctx, applied)
	}
	return err
}

// catchUp waits until the local replica of a partition shows every record that was acknowledged before the call, and returns
// it. The result is nil if the stream does not exist.
func (q *queue) catchUp(ctx context.Context, n int32) (*segstore.Log, error) {
	if q.cfg.Site.Image().Streams[q.stream.Name] == nil {
		return nil, nil
	}
	ctx, cancel := q.withTimeout(ctx)
	defer cancel()
	index, err := q.cfg.Replicas.ReadIndex(ctx, q.id(n), nil)
	log, isInSync := q.cfg.Replicas.Readable(q.id(n))
	if err == nil && isInSync && awaitCommitted(ctx, log, index.End.Offset) == nil {
		return log, nil
	}
	return nil, cmp.Or(q.cfg.Site.CheckMajority(), fault.Unavailable.Errorf("this gateway's copy of the kept records is not in sync; see `cistern status`"))
}

// awaitCommitted waits until a log's high watermark has reached end, or until ctx is canceled.
func awaitCommitted(ctx context.Context, log *segstore.Log, end int64) error {
	moved, unwatch := log.Watch()
	defer unwatch()
	for log.HighWatermark() < end {
		if err := chans.Await(ctx, moved); err != nil {
			return err
		}
	}
	return nil
}

// reader returns a reader of a local replica. What the disk has lost is fetched from the other replicas.
func (q *queue) reader(log *segstore.Log, from int64) *logreader.Reader {
	return &logreader.Reader{Log: repaired{log, q.cfg}, Next: from, MaxBytes: readBytes}
}

type repaired struct {
	*segstore.Log
	cfg *Config
}

// Read implements logreader.Log.
func (r repaired) Read(offset int64, buf []byte, maxSize int) ([]byte, error) {
	return r.cfg.Replicas.ReadCommitted(r.Log, offset, buf, maxSize)
}

// release lets retention free the records below start.
func (q *queue) release(n int32, start int64) {
	log := q.log(n)
	if log == nil {
		return
	}
	log.Release(start)
	if mark := loadBookmark(q.cfg.Store, q.id(n)); mark.Start != start {
		if err := (bookmark{Start: start}).save(q.cfg.Store, q.id(n)); err != nil {
			q.cfg.Logger.Warn("the position of the kept records can't be saved", "partition", q.id(n), "error", err)
		}
	}
}

// position is a place between two records of a partition. The table that holds it is another partition, and an unclean election
// can set back either of them. The epoch keeps it from then covering new records at old offsets.
type position struct {
	Epoch  int32 `msgpack:"epoch"` // of the record before Offset
	Offset int64 `msgpack:"offset"`
}

func positionAt(log *segstore.Log, offset int64) position {
	return position{drain.EpochAt(log, offset-1), offset}
}

func (p position) isBefore(o position) bool {
	return cmp.Or(cmp.Compare(p.Epoch, o.Epoch), cmp.Compare(p.Offset, o.Offset)) < 0
}

// in returns the offset below which all records of a log precede p.
func (p position) in(log *segstore.Log) int64 {
	if p.Offset > 0 && log.LastEpoch() < p.Epoch { // the log is behind, or has diverged at an unknown offset
		return max(log.StartOffset(), min(log.Released(), p.Offset))
	}
	_, end := log.EndOffsetForEpoch(p.Epoch)
	return max(log.StartOffset(), min(p.Offset, end))
}

// bookmark is a log's entry in the store's state. Unlike the table, it stays with the log if that is orphaned.
type bookmark struct {
	Start int64 `msgpack:"start"` // offset of the first record that still waits
	// Producer identifies the log's records while they are imported, if their batches have no producer ID.
	Producer int64 `msgpack:"producer,omitempty"`
}

func bookmarkKey(id metadata.PartitionID) string { return "kept/" + id.String() }

func loadBookmark(store *segstore.Store, id metadata.PartitionID) bookmark {
	return decode[bookmark](store.State().Get(bookmarkKey(id)))
}

func (b bookmark) save(store *segstore.Store, id metadata.PartitionID) error {
	return store.State().PutSync(bookmarkKey(id), encode(b))
}

// LeaveToSite is called before a gateway orphans the logs of a site that has all of its records. It then imports none of the
// kept ones, which would otherwise wait in two places. It returns the errors of [segstore.State.PutSync].
func LeaveToSite(store *segstore.Store) error {
	for _, log := range store.Logs() {
		if id := log.Partition(); metadata.IsKept(id.Stream) && !metadata.IsOrphan(id.Stream) {
			if err := (bookmark{Start: log.EndOffset()}).save(store, id); err != nil {
				return err
			}
		}
	}
	return nil
}
