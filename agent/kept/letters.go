package kept

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"cistern/bridge/drain"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Limits of the dead-letter queue, besides its share of the disk. When it is full, a partition's drain stops at the next
// rejected record.
const (
	maxLetterBytes = 64 << 20
	maxLetters     = 50_000 // each has an entry in memory
)

// Letters is the dead-letter queue. Each of its records has a rejected batch as its value, and a note as its only header.
type Letters struct {
	queue
	// Changed is signaled when Retries may have another result.
	Changed chan struct{}

	lock  chan struct{} // guards index; a mutex would stall virtual time in tests while the log is read
	index index

	awaitedEnd atomic.Int64 // see AwaitCommitted
}

func newLetters(c *Config) *Letters {
	return &Letters{queue: newQueue(c, metadata.DeadLettersStream, 1), Changed: make(chan struct{}, 1), lock: make(chan struct{}, 1)}
}

// note describes a dead letter. Its fields are those of drain.DeadLetter.
type note struct {
	Origin metadata.PartitionID `msgpack:"origin,noinline"` // where its records were first stored
	Branch string               `msgpack:"branch"`
	First  int64                `msgpack:"first"`
	Next   int64                `msgpack:"next"`
	Reason string               `msgpack:"reason"`
	Detail string               `msgpack:"detail"`
	Time   time.Time            `msgpack:"time"`

	// IsDamaged means that the batch can't be decoded, and so can't be resent.
	IsDamaged bool `msgpack:"damaged,omitempty"`
}

const (
	noteHeader = "cistern.note"
	// maxDetailLength keeps the largest batch of a client, with its note, within the smallest segment.
	maxDetailLength = 1000
)

func noteOf(r *batch.Record) note {
	if len(r.Headers) == 0 {
		return note{}
	}
	return decode[note](r.Headers[0].Value)
}

// Add stores a dead letter on all in-sync replicas, unless the queue has it. See drain.DLQ.
func (l *Letters) Add(ctx context.Context, d drain.DeadLetter) error {
	// A retry frees more space than the records take that are rejected again.
	if err := l.checkSpace(len(d.Batch)); err != nil && !metadata.IsRetry(d.Partition.Stream) {
		return err
	}
	h, err := batch.Verify(d.Batch)
	isIntact := err == nil && h.CheckProduced() == nil && int64(h.LastOffsetDelta) == d.LastOffset-d.FirstOffset
	return l.append(ctx, note{
		Origin: metadata.PartitionID{Stream: metadata.Origin(d.Partition.Stream), Partition: d.Partition.Partition},
		Branch: d.Branch, First: d.FirstOffset, Next: d.LastOffset + 1,
		Reason: d.Reason, Detail: d.Detail, Time: d.Time, IsDamaged: !isIntact,
	}, d.Batch)
}

func (l *Letters) append(ctx context.Context, n note, rejected []byte) error {
	x, unlock := l.current()
	isKnown := x.has(&n)
	unlock()
	if isKnown {
		return nil
	}
	if err := l.create(ctx); err != nil {
		return err
	}
	ctx, cancel := l.withTimeout(ctx)
	defer cancel()
	n.Detail = human.Shorten(n.Detail, maxDetailLength)
	r := batch.Record{Timestamp: n.Time.UnixMilli(), Value: rejected, Headers: []batch.RecordHeader{{Key: noteHeader, Value: encode(n)}}}
	return l.cfg.Records.Commit(ctx, l.id(0), &r)
}

// checkSpace returns an error if the queue has no space for another batch of this size. An empty one always has.
func (l *Letters) checkSpace(size int) error {
	x, unlock := l.current()
	defer unlock()
	limit := min(l.share(), maxLetterBytes)
	if len(x.letters) == 0 || (x.bytes+int64(size) <= limit && len(x.letters) < maxLetters) {
		return nil
	}
	return fmt.Errorf("the dead-letter queue is full with %s of %s, the limits are %s and %s: `cistern drain retry cistern.dlq` sends them again, `cistern drain skip %s --to end` deletes them",
		human.Plural(len(x.letters), "rejection"), human.Bytes(x.bytes), human.Count(maxLetters), human.Bytes(limit), metadata.DLQStream)
}

// Next implements drain.Config.NextDeadLetter.
func (l *Letters) Next(branch string, from int64) drain.Range {
	if l.log(0) == nil {
		return drain.Range{}
	}
	x, unlock := l.current()
	defer unlock()
	return x.next(branch, from)
}

// AwaitCommitted is called before a drain starts, so that Next knows the last letters of the previous drainer. After a failure,
// the local replica has those before it learns that they are committed. A gateway that is cut off may never learn that, and
// waits only once.
func (l *Letters) AwaitCommitted(ctx context.Context) {
	log := l.log(0)
	if log == nil {
		return
	}
	if end := log.EndOffset(); l.awaitedEnd.Swap(end) != end {
		ctx, cancel := l.withTimeout(ctx)
		defer cancel()
		_ = awaitCommitted(ctx, log, end) // the drain must not depend on this queue
	}
}

// The marks of the queue. Those of a partition are followed by its name.
const (
	deletedKey  = markPrefix + "deleted"  // an operator has deleted the letters before it
	retriedKey  = markPrefix + "retried/" // the partition's letters before it have been sent again
	retryEndKey = markPrefix + "retry/"   // an operator wants them sent again up to here
)

// mark returns the offset of a mark in the index's log.
func (l *Letters) mark(x *index, key string) int64 {
	value, _ := l.cfg.Table.Get(key)
	return decode[position](value).in(x.log)
}

// waiting returns the letters that have been neither sent again nor deleted, oldest first.
func (l *Letters) waiting(x *index) (letters []*letter) {
	if len(x.letters) == 0 {
		return nil
	}
	deleted := l.mark(x, deletedKey)
	retried := map[metadata.PartitionID]int64{}
	for _, one := range x.letters {
		if _, isKnown := retried[one.origin]; !isKnown {
			retried[one.origin] = l.mark(x, retriedKey+one.origin.String())
		}
		if one.offset >= deleted && (one.isDamaged || one.offset >= retried[one.origin]) {
			letters = append(letters, one)
		}
	}
	return letters
}

// prune forgets the letters before the first one that waits, and returns its offset.
func (l *Letters) prune() (start int64) {
	x, unlock := l.current()
	defer unlock()
	start = x.end
	if waiting := l.waiting(x); len(waiting) > 0 {
		start = waiting[0].offset
	}
	if n, _ := slices.BinarySearchFunc(x.letters, start, func(one *letter, offset int64) int { return cmp.Compare(one.offset, offset) }); n > 0 {
		x.keepOnly(x.letters[n:])
	}
	return start
}
