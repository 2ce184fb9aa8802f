package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/fleet"
	"cistern/bridge/kafka"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

const (
	// fetchBytes limits a response, and therefore memory. Decoded sensor records take about 25 times as much.
	fetchBytes = 1 << 20
	// stallTimeout is how long Kafka may return no record although some remain.
	stallTimeout = 30 * time.Second
	// quotaPause is longer than the time over which Kafka measures a client's usage.
	quotaPause = 15 * time.Second
)

// errEnough ends a response early. The consumer fetches the rest again.
var errEnough = errors.New("enough is decompressed for one poll")

// decompressor implements kgo.Decompressor. The consumer decodes a whole response at once, and fetchBytes of forged
// batches can expand to many gigabytes.
type decompressor struct {
	bytes atomic.Int64 // since the last poll
}

func (d *decompressor) Decompress(src []byte, codec kgo.CompressionCodecType) ([]byte, error) {
	if d.bytes.Load() >= batch.MaxDecodedBytes {
		return nil, errEnough
	}
	out, err := batch.Decompress(nil, metadata.Codec(codec), src, batch.MaxDecodedBytes)
	d.bytes.Add(int64(len(out)))
	return out, err
}

// topic is an upstream topic.
type topic struct {
	name       string
	partitions []*partition
	horizon    int64 // all records with this timestamp or a later one have been read

	isDeleted, isForbidden bool
	isTruncated            bool // retention has deleted records
	isCompacted            bool
}

// partition is an upstream partition, whose offsets [start, end) have yet to be read.
type partition struct {
	leader     int32
	start, end int64
}

// pass reads the offsets [next, end) of a partition. Records are ordered only within a pass.
type pass struct {
	topic     *topic
	next, end int64

	// Records come in long runs from one branch, so the lookups for the last record are cached.
	branch          *branch
	inBranch, inLog *int64
	highest         map[string]*int64 // the highest offset so far, by ID prefix and by log name
}

// describe finds a topic's partitions and their offsets.
func (v *verifier) describe(ctx context.Context, t *topic) error {
	err := v.listPartitions(ctx, t)
	switch {
	case errors.Is(err, kerr.UnknownTopicOrPartition) && len(t.partitions) == 0:
		t.isDeleted = true
	case errors.Is(err, kerr.TopicAuthorizationFailed), errors.Is(err, kerr.InvalidTopicException):
		t.isForbidden = true
	case err != nil:
		return fleet.Explain(&v.Kafka, t.name, err)
	}
	configs, _ := v.client.TopicConfigs(ctx, t.name) // without it, consume notices compaction from the offsets
	t.isCompacted = configs[t.name].Compacted
	return nil
}

func (v *verifier) listPartitions(ctx context.Context, t *topic) error {
	cluster, err := v.client.Metadata(ctx, t.name)
	if err != nil {
		return err
	}
	for i, known := range cluster.Topics[t.name].Partitions {
		if known.Leader < 0 {
			return fmt.Errorf("%s/%d: %w", t.name, i, kerr.LeaderNotAvailable)
		}
		p := &partition{leader: known.Leader}
		t.partitions = append(t.partitions, p)
		if p.start, err = v.client.Offset(ctx, p.leader, t.name, int32(i), kafka.Earliest); err != nil {
			return err
		}
		if p.end, err = v.client.Offset(ctx, p.leader, t.name, int32(i), kafka.Latest); err != nil {
			return err
		}
		t.isTruncated = t.isTruncated || p.start > 0
	}
	return cluster.Topics[t.name].Err
}

// readBackTo reads what is unread of the topics, from the first record with the timestamp horizon or a later one.
// If horizon is 0, it reads everything.
func (v *verifier) readBackTo(ctx context.Context, topics []*topic, horizon int64) (err error) {
	passes := map[*topic]map[int32]*pass{}
	for _, t := range topics {
		if passes[t], err = v.plan(ctx, t, horizon); err != nil {
			return fleet.Explain(&v.Kafka, t.name, err)
		}
	}
	for _, t := range topics {
		err := v.consume(ctx, t, passes[t])
		if errors.Is(err, kerr.TopicAuthorizationFailed) {
			t.isForbidden = true
		} else if err != nil {
			return fleet.Explain(&v.Kafka, t.name, fmt.Errorf("reading topic %q: %w", t.name, err))
		}
	}
	return nil
}

// plan returns the passes for readBackTo, by partition.
func (v *verifier) plan(ctx context.Context, t *topic, horizon int64) (passes map[int32]*pass, err error) {
	passes = map[int32]*pass{}
	t.horizon = math.MinInt64
	for i, p := range t.partitions {
		from := p.start
		if horizon > 0 && p.start < p.end {
			if from, err = v.client.OffsetForTime(ctx, p.leader, t.name, int32(i), horizon); err != nil {
				return nil, err
			}
		}
		if from < p.end {
			passes[int32(i)] = &pass{topic: t, next: from, end: p.end, highest: map[string]*int64{}}
			v.total += p.end - from
			p.end = from
		}
		if p.start < p.end {
			t.horizon = horizon
		}
	}
	return passes, nil
}

// consume runs the passes of a topic.
func (v *verifier) consume(ctx context.Context, t *topic, passes map[int32]*pass) error {
	if len(passes) == 0 {
		return nil
	}
	offsets := map[int32]kgo.Offset{}
	for i, p := range passes {
		offsets[i] = kgo.NewOffset().At(p.next)
	}
	var d decompressor
	consumer, err := v.client.NewConsumer(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{t.name: offsets}), kgo.WithDecompressor(&d),
		kgo.KeepControlRecords(), kgo.FetchMaxBytes(fetchBytes), kgo.FetchMaxWait(100*time.Millisecond), kgo.MaxConcurrentFetches(2))
	if err != nil {
		return err
	}
	defer consumer.Close()
	for len(passes) > 0 {
		fetches := v.poll(ctx, consumer, t)
		d.bytes.Store(0)
		switch err := fetches.Err(); {
		case errors.Is(err, context.DeadlineExceeded):
			return cmp.Or(ctx.Err(), v.checkStall(ctx, t, passes))
		case err != nil && !errors.Is(err, errEnough):
			return err
		case len(v.branches) > maxBranches:
			return fmt.Errorf("its records are from more than %d leader epochs: choose a shorter time range, or look for a client that forges IDs", maxBranches)
		}
		fetches.EachPartition(func(f kgo.FetchTopicPartition) {
			if p := passes[f.Partition]; p != nil && v.addFetched(p, &f.FetchPartition) {
				delete(passes, f.Partition)
				consumer.PauseFetchPartitions(map[string][]int32{t.name: {f.Partition}})
			}
		})
		if v.Progress != nil {
			v.Progress(v.read, v.total)
		}
	}
	return nil
}

// poll returns the consumer's next records, or a context's error.
func (v *verifier) poll(ctx context.Context, consumer *kgo.Client, t *topic) kgo.Fetches {
	try := func() kgo.Fetches {
		ctx, cancel := context.WithTimeout(ctx, stallTimeout)
		defer cancel()
		return consumer.PollFetches(ctx)
	}
	fetches := try()
	if !errors.Is(fetches.Err(), context.DeadlineExceeded) || !v.client.ReadsThrottled() {
		return fetches
	}
	// The consumer retries every second, which alone can use up request_percentage.
	consumer.PauseFetchTopics(t.name)
	_ = retry.Sleep(ctx, quotaPause) // the next try reports a canceled ctx
	consumer.ResumeFetchTopics(t.name)
	return try()
}

// checkStall returns nil if the consumer has stalled because compaction has left no records for the rest of the passes.
func (v *verifier) checkStall(ctx context.Context, t *topic, passes map[int32]*pass) error {
	if v.client.ReadsThrottled() {
		return kafka.ErrThrottled
	}
	errStalled := fmt.Errorf("the brokers have sent no records for %s", stallTimeout)
	if !t.isCompacted {
		return errStalled
	}
	for i, p := range passes {
		if remain, err := v.hasRecordsLeft(ctx, i, p); remain || err != nil {
			return cmp.Or(err, errStalled)
		}
	}
	return nil
}

// hasRecordsLeft reports whether the unread offsets of a pass may have records. The consumer does not show empty batches.
func (v *verifier) hasRecordsLeft(ctx context.Context, partition int32, p *pass) (bool, error) {
	for next, before := p.next, int64(-1); before < next && next < p.end; {
		before = next
		f, err := v.client.Fetch(ctx, p.topic.partitions[partition].leader, p.topic.name, partition, next, fetchBytes)
		if err != nil {
			return true, err
		}
		for h, encoded := range batch.All(f.Batches) {
			for r, err := range batch.Records(encoded, batch.MaxDecodedBytes) {
				if err != nil || (p.next <= r.Offset && r.Offset < p.end) {
					return true, nil
				}
			}
			next = max(next, h.NextOffset())
		}
	}
	return false, nil
}

// addFetched adds the next records of a pass, and reports whether it is finished.
func (v *verifier) addFetched(p *pass, f *kgo.FetchPartition) bool {
	before := p.next
	for _, r := range f.Records {
		if p.next < min(r.Offset, p.end) { // or retention has overtaken the pass, with the same effect
			p.topic.isCompacted = true
		}
		if p.next <= r.Offset && r.Offset < p.end {
			v.add(p, r)
		}
		p.next = max(p.next, min(r.Offset+1, p.end))
	}
	v.read += p.next - before
	return p.next == p.end
}

// topicsToReadFurther returns the topics whose unread part may have records of the time range, or close a gap in it.
func (v *verifier) topicsToReadFurther() []*topic {
	topics := map[*topic]bool{}
	for _, l := range v.logs {
		for _, a := range l.accounts {
			if a.Backdated && v.isSelected(a.site) {
				v.markTopicsForBackdated(a, topics)
			}
		}
		for a, gaps := range l.gaps(l.sorted()) {
			if !v.isSelected(a.site) {
				continue
			}
			var spans []span
			for _, g := range gaps {
				spans = append(spans, g.span)
			}
			for _, g := range a.alignWithLedger(spans) {
				v.markTopicsFor(a, &g, topics)
			}
		}
	}
	return slices.Collect(maps.Keys(topics))
}

// markTopicsFor marks the topics that may have unread records of a gap, or the record before it.
func (v *verifier) markTopicsFor(a *account, g *span, topics map[*topic]bool) {
	for _, d := range a.Destinations {
		t := v.topics[d.Topic]
		earliest := g.before.time
		if a.Backdated && !a.follows(g, d, t) { // its records may be anywhere, with any timestamp
			earliest = noneBefore.time
		}
		if v.isInRange(v.logs[a.Log], g) && d.Overlaps(g.from-1, g.to) && earliest < t.horizon {
			topics[t] = true
		}
	}
}

// markTopicsForBackdated marks the topics whose unread part may have a first copy of records in the time range.
func (v *verifier) markTopicsForBackdated(a *account, topics map[*topic]bool) {
	l := v.logs[a.Log]
	for _, d := range a.Destinations {
		if t := v.topics[d.Topic]; d.Overlaps(l.firstSince, l.lastUntil+1) && l.firstSince <= l.lastUntil && l.precededAt < t.horizon {
			topics[t] = true
		}
	}
}
