package topics

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/google/btree"

	"cistern/agent/admin/tail"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

const (
	previewBytes  = 96   // of each topic's last payload
	maxTopicBytes = 1024 // longer topics are not listed
	// entryOverhead is the memory of an entry besides the bytes of its topic and preview, including its place
	// in the B-tree and the allocator's rounding.
	entryOverhead = 168

	// maxSearchedRecords is how far back the index looks. At 100 messages per second that is 14 hours.
	maxSearchedRecords = 5_000_000
	// catchUpTime is how long a request may take to read new records. If that is not enough, the index starts
	// over from the end of the logs, so that it never has a gap that would falsify its rates.
	catchUpTime = 2 * time.Second
)

// entry is what the index knows about one topic.
type entry struct {
	topic       string
	preview     string                // the first bytes of the last payload
	size        int32                 // of that payload
	isUncertain bool                  // see tail.Message.TimeUncertain
	log         *metadata.PartitionID // where that message is; shared between entries
	offset      int64
	time        int64 // of that message, in Unix milliseconds
	arrivals
}

func (e *entry) bytes() int { return entryOverhead + len(e.topic) + len(e.preview) }

// isLater reports whether m is later than the message with the given position and time. Within a partition the
// offsets decide, because clocks can go backward.
func isLater(m *tail.Message, log metadata.PartitionID, offset, unixMilli int64) bool {
	if log == m.Partition {
		return m.Offset > offset
	}
	return m.Time > unixMilli
}

// index holds the topics of the records that have been read so far. Those form one contiguous range in each
// partition.
type index struct {
	c        *Config
	meter    *tail.Meter
	entries  *btree.BTreeG[*entry] // sorted by compareTopics
	bytes    int
	omitted  bool  // a topic was evicted, or is too long
	key      entry // for lookups
	knewTime bool  // see Clock.KnowsTime

	partitions map[metadata.PartitionID]*metadata.PartitionID // for entry.log
	ends       map[metadata.PartitionID]int64                 // where the new records begin
	older      *tail.Backward                                 // reads the records before the first request
	unseeded   []string                                       // retained topics that have yet to be added
	searching  bool                                           // older has more to read, and may do so
}

// newIndex returns an empty index of the given ranges.
func newIndex(c *Config, ranges []*tail.Range) *index {
	x := &index{c: c, meter: c.Throttle.NewMeter(), searching: true, knewTime: c.Clock.KnowsTime(),
		entries:    btree.NewG(32, func(a, b *entry) bool { return compareTopics(a.topic, b.topic) < 0 }),
		partitions: map[metadata.PartitionID]*metadata.PartitionID{}, ends: map[metadata.PartitionID]int64{}}
	x.older = x.newReader(ranges)
	for _, r := range ranges {
		x.ends[r.Partition] = r.End
		_ = c.Retained.CatchUp(r.Partition) // if the log is unavailable, reading it reports that
	}
	x.unseeded = c.Retained.Match("#")
	return x
}

func (idx *index) newReader(ranges []*tail.Range) *tail.Backward {
	return tail.NewBackward(ranges, tail.Selection{ValueBytes: previewBytes, Meter: idx.meter, Match: func(r *batch.Record) bool {
		if len(record.TopicBytes(r)) > maxTopicBytes {
			idx.omitted = true
			return false
		}
		return isMessage(r)
	}})
}

// errGap means that the index can't be continued without a gap, and has to be replaced.
var errGap = errors.New("the index has a gap")

// catchUp adds the records that have been committed since the previous call. It returns errGap, or an error
// of ctx. After either, the index must be discarded.
func (idx *index) catchUp(ctx context.Context, ranges []*tail.Range) error {
	if idx.knewTime != idx.c.Clock.KnowsTime() { // the times of the entries can now be corrected
		return errGap
	}
	var added []*tail.Range
	for _, r := range ranges {
		end, isKnown := idx.ends[r.Partition]
		if isKnown && r.End < end { // an unclean election has shortened the log
			return errGap
		}
		added = append(added, &tail.Range{Log: r.Log, Partition: r.Partition, Next: max(r.Next, end), End: r.End})
		idx.ends[r.Partition] = r.End
	}
	hasRetained := map[metadata.PartitionID]bool{}
	reader := idx.newReader(added)
	for deadline := time.Now().Add(catchUpTime); ; {
		m, more, err := reader.Next(ctx)
		if err != nil {
			return err
		}
		if !more {
			break
		}
		if m == nil && time.Now().After(deadline) {
			return errGap
		}
		if m != nil {
			hasRetained[m.Partition] = hasRetained[m.Partition] || m.Retain
			idx.add(m)
			idx.evictIfFull()
		}
	}
	if reader.Skipped() != nil {
		return errGap
	}
	for p, has := range hasRetained {
		if has {
			_ = idx.c.Retained.CatchUp(p) // the log has just been read
		}
	}
	return nil
}

// search adds retained and older messages until the deadline, or until there is no need or no space for
// more. The only errors are those of ctx.
func (idx *index) search(ctx context.Context, deadline time.Time) error {
	for idx.searching && time.Now().Before(deadline) {
		if idx.bytes > idx.c.MaxBytes-maxTopicBytes-previewBytes-entryOverhead {
			idx.searching = false
			idx.omitted = true
			idx.unseeded = nil
			break
		}
		if len(idx.unseeded) > 0 {
			idx.seed()
			if err := idx.meter.Pause(ctx); err != nil {
				return err
			}
			continue
		}
		m, more, err := idx.older.Next(ctx)
		if err != nil {
			return err
		}
		if m != nil {
			idx.add(m)
			continue
		}
		idx.searching = more && idx.older.Passed() < maxSearchedRecords
	}
	return nil
}

// seed adds one topic that has a retained message. Its record may be far back in the log, or deleted.
func (idx *index) seed() {
	topic := idx.unseeded[0]
	if idx.unseeded = idx.unseeded[1:]; len(idx.unseeded) == 0 {
		idx.unseeded = nil // frees the array
	}
	if m := idx.c.Retained.Peek(topic); m != nil && len(topic) <= maxTopicBytes {
		idx.put(retainedMessage(idx.c.Clock, m, previewBytes))
	}
}

// retainedMessage converts a retained message, and keeps the first valueBytes of its payload.
func retainedMessage(clock Clock, m *record.Message, valueBytes int) *tail.Message {
	t, isUncertain := clock.RetainedTime(m)
	return &tail.Message{Partition: m.Partition, Offset: m.Offset, Time: t.UnixMilli(), TimeUncertain: isUncertain, Topic: m.Topic,
		Value: m.Payload[:min(len(m.Payload), valueBytes)], Size: len(m.Payload)}
}

// add counts a message from the log. Each must be added only once, in any order.
func (idx *index) add(m *tail.Message) { idx.put(m).add(m.Time) }

// put returns the entry for a message's topic, after making the message its last one if it is the newest.
func (idx *index) put(m *tail.Message) *entry {
	idx.key.topic = m.Topic
	e, found := idx.entries.Get(&idx.key)
	if !found {
		e = &entry{topic: m.Topic}
		idx.entries.ReplaceOrInsert(e)
		idx.bytes += e.bytes()
	} else if !isLater(m, *e.log, e.offset, e.time) {
		return e
	}
	if idx.partitions[m.Partition] == nil {
		idx.partitions[m.Partition] = new(m.Partition)
	}
	idx.bytes += len(m.Value) - len(e.preview)
	e.preview = string(m.Value)
	e.size = int32(m.Size)
	e.time = m.Time
	e.isUncertain = m.TimeUncertain
	e.log = idx.partitions[m.Partition]
	e.offset = m.Offset
	return e
}

// evictIfFull frees a tenth of the index if it exceeds its memory. Topics with a single message go first, so
// that a client that invents a topic for each message does not displace the sensors. Then the oldest go.
func (idx *index) evictIfFull() {
	if idx.bytes <= idx.c.MaxBytes {
		return
	}
	all := make([]*entry, 0, idx.entries.Len())
	idx.entries.Ascend(func(e *entry) bool {
		all = append(all, e)
		return true
	})
	repeats := func(e *entry) int64 { return min(e.previous, 1) }
	slices.SortFunc(all, func(a, b *entry) int { return cmp.Or(cmp.Compare(repeats(a), repeats(b)), cmp.Compare(a.time, b.time)) })
	for _, e := range all {
		if idx.bytes <= idx.c.MaxBytes/10*9 {
			break
		}
		idx.entries.Delete(e)
		idx.bytes -= e.bytes()
	}
	idx.omitted = true
	idx.searching = false
	idx.unseeded = nil
}

// compareTopics orders topics level by level, so that each topic is directly followed by those below it. With
// plain string order, "a-1" would come between "a" and "a/b".
func compareTopics(a, b string) int {
	for i := range min(len(a), len(b)) {
		switch {
		case a[i] == b[i]:
		case a[i] == '/':
			return -1
		case b[i] == '/':
			return 1
		default:
			return cmp.Compare(a[i], b[i])
		}
	}
	return cmp.Compare(len(a), len(b))
}
