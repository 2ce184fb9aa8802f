package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"cistern/agent/api"
	"cistern/bridge/kafka"
	"cistern/gossip/base/retry"
	"cistern/segstore/batch"
)

// Intervals and timeouts of a Reader.
const (
	pollInterval    = time.Second
	refreshInterval = 5 * time.Minute  // for the metadata, because the topic may gain partitions
	retryTimeout    = 10 * time.Second // failures that last this long are reported; leader elections take less
)

// An uncompacted topic can hold millions of reports. A Reader reads the first and last ones and samples those
// in between, so it misses only gateways that reported briefly and long ago.
const (
	// edgeReports is the number of reports read at each end, in addition to edgeReportsPerGateway for each
	// gateway.
	edgeReports           = 20_000
	edgeReportsPerGateway = 5
	// samples is the number of Fetch requests between the two ends.
	samples = 16
)

// Reader reads the reports of all gateways from the upstream's report topic: first the whole topic, or part
// of a large one, and then new records as they arrive. It needs only read permission on that topic. It is
// safe for concurrent use, except that only one call to Load or Follow may run at a time.
type Reader struct {
	// Sent returns the changes that sites are waiting for. It may be nil. Set it before the first call to a method.
	Sent func() []Sent

	config kafka.Config
	client *kafka.Client
	topic  string
	fleet  Fleet

	edgeReports int64 // defaults to the constant; lowered by tests
	fetchBytes  int32 // defaults to kafka.MaxFetchBytes; lowered by tests

	// Used only by Load and Follow.
	refreshed  time.Time // when the metadata was fetched; zero if it must be fetched again
	topicID    [16]byte
	partitions []partition
	added      int64              // number of reports that were read
	arrivals   map[string]arrival // by key, if there are several partitions

	mu           sync.Mutex
	clock        clock
	read         time.Time // when the end of the topic was last reached
	err          error     // from the last attempt; nil after a success
	isCreateTime bool      // the records carry the gateways' timestamps, not their arrival times
	skipped      int64     // offsets that were not read
}

// partition is the read position in one partition.
type partition struct {
	leader  int32
	next    int64     // offset; -1 for the start of the log
	reached time.Time // when the end was last reached
}

// arrival is the partition and time of a key's latest record. If the topic has gained partitions, a key's
// previous partition may still hold an old report.
type arrival struct {
	partition int
	at        time.Time
}

// NewReader returns a Reader for the reports of one site, or of all sites if site is "". It does not connect
// until Load or Follow is called.
func NewReader(c kafka.Config, topic, site string) *Reader {
	return &Reader{config: c, client: kafka.New(c), topic: topic, fleet: Fleet{Site: site}, arrivals: map[string]arrival{},
		edgeReports: edgeReports, fetchBytes: kafka.MaxFetchBytes}
}

// Close closes the connections to the upstream.
func (r *Reader) Close() { r.client.Close() }

// Load reads all reports that are currently in the topic. Read failures come from [Explain].
func (r *Reader) Load(ctx context.Context) error {
	for end := time.Now().Add(retryTimeout); ; {
		err := r.poll(ctx)
		retriable := err != nil && ctx.Err() == nil && isTransient(err)
		if !retriable || time.Now().After(end) {
			return r.explain(err)
		}
		if err := retry.Sleep(ctx, pollInterval/4); err != nil {
			return err
		}
	}
}

// LoadAll is like Load, but never samples a large topic, and calls visit with every valid report.
func (r *Reader) LoadAll(ctx context.Context, visit func(*api.Report)) error {
	r.edgeReports = maxCount
	r.fleet.visit = visit
	return r.Load(ctx)
}

// Follow reads new reports until ctx is canceled. Failures appear as problems in the View.
func (r *Reader) Follow(ctx context.Context) {
	backoff := retry.Backoff{Min: pollInterval, Max: retryTimeout}
	for ctx.Err() == nil {
		if err := r.poll(ctx); err != nil {
			_ = backoff.Sleep(ctx) // returns early only if ctx is canceled
			continue
		}
		backoff.Reset()
		_ = retry.Sleep(ctx, pollInterval)
	}
}

// View returns the state of the gateways in a site, or in all sites if site is "". Their states are as of the last
// time the topic was read, because a gateway is not to blame if its reports can't be. All ages run until now.
func (r *Reader) View(_ context.Context, site string) View {
	r.mu.Lock()
	read := r.read
	err := r.err
	measured := r.clock.measured
	isCreateTime := r.isCreateTime
	skipped := r.skipped
	isBehind := time.Since(read) > retryTimeout
	if read.IsZero() {
		read = time.Now()
	}
	now := r.clock.at(read)
	lag := time.Since(read)
	r.mu.Unlock()

	if err == nil && r.client.ReadsThrottled() {
		err = kafka.ErrThrottled
	}
	var more []Problem
	if isBehind {
		more = append(more, behind(r.explain(err)))
	}
	if isCreateTime {
		more = append(more, r.createTime())
	}
	if skipped > 0 {
		more = append(more, r.sampled(skipped))
	}
	v := r.fleet.View(now, site, more...)
	alive := func(g Gateway) bool { return g.State != Unresponsive && g.State != Dead }
	noneAlive := len(v.Gateways) > 0 && !slices.ContainsFunc(v.Gateways, alive)
	if site == "" && !measured && noneAlive {
		v = r.fleet.View(now, site, append(more, allUnresponsive(now))...)
	}
	if r.Sent != nil {
		v.setRollouts(r.Sent())
	}
	v.advance(lag)
	v.markAges(isBehind)
	v.AdaptCommands(Shell{})
	v.ReportedBy = "any client that may write to " + r.topic + "; reports are not signed"
	return v
}

// History returns the last 24 hours for a site, or for all sites if site is "".
func (r *Reader) History(site string) History {
	r.mu.Lock()
	read := r.read
	now, known := r.clock.at(time.Now()), r.clock.at(read)
	r.mu.Unlock()
	if read.IsZero() || time.Since(read) <= retryTimeout {
		return r.fleet.History(now, site)
	}
	h := r.fleet.History(known, site)
	h.add(sample{end: now.UnixMilli()}) // nothing is known since
	return h
}

// poll reads every partition to its end.
func (r *Reader) poll(ctx context.Context) error {
	err := r.refresh(ctx)
	for i := 0; i < len(r.partitions) && err == nil; i++ {
		err = r.readPartition(ctx, i)
	}
	if err != nil {
		r.refreshed = time.Time{}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.err = err
	if err == nil {
		r.read = time.Now()
	}
	return err
}

// refresh fetches the topic's metadata if it is stale.
func (r *Reader) refresh(ctx context.Context) error {
	if !r.refreshed.IsZero() && time.Since(r.refreshed) < refreshInterval {
		return nil
	}
	cluster, err := r.client.Metadata(ctx, r.topic)
	if err != nil {
		return err
	}
	topic := cluster.Topics[r.topic]
	if topic.Err != nil {
		return topic.Err
	}
	if topic.ID != r.topicID || len(topic.Partitions) < len(r.partitions) { // the topic was recreated
		r.partitions = nil
		r.topicID = topic.ID
	}
	for i, p := range topic.Partitions {
		if p.Leader < 0 {
			return fmt.Errorf("%s/%d: %w", r.topic, i, kerr.LeaderNotAvailable)
		}
		if i == len(r.partitions) {
			r.partitions = append(r.partitions, partition{next: -1})
		}
		r.partitions[i].leader = p.Leader
	}
	r.refreshed = time.Now()
	return nil
}

// readPartition reads a partition from the current position to its end.
func (r *Reader) readPartition(ctx context.Context, i int) error {
	p := &r.partitions[i]
	addedBefore := r.added
	var stride int64 // offsets from one sample to the next; 0 until the first reports are read
	for {
		if p.next < 0 {
			start, err := r.client.Offset(ctx, p.leader, r.topic, int32(i), kafka.Earliest)
			if err != nil {
				return err
			}
			p.next = start
		}
		f, err := r.client.Fetch(ctx, p.leader, r.topic, int32(i), p.next, r.fetchBytes)
		if errors.Is(err, kerr.OffsetOutOfRange) { // deleted, or lost by the upstream
			*p = partition{leader: p.leader, next: -1}
		}
		if err != nil {
			return err
		}
		before := p.next
		if err := r.readBatches(f.Batches, i); err != nil {
			return err
		}
		if p.next >= f.HighWatermark || p.next == before {
			p.reached = time.Now()
			return nil
		}
		edge := r.edgeReports + edgeReportsPerGateway*int64(r.fleet.size())
		tail := f.HighWatermark - edge
		if r.added-addedBefore < edge || p.next >= tail {
			continue
		}
		stride = cmp.Or(stride, (tail-before)/samples+1)
		r.skipTo(p, min(before+stride, tail))
	}
}

// skipTo advances the position in a partition to offset, unless it is already past it.
func (r *Reader) skipTo(p *partition, offset int64) {
	if offset <= p.next {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.skipped += offset - p.next
	p.next = offset
}

// readBatches reads fetched batches of partition i. The last one may be incomplete.
func (r *Reader) readBatches(b []byte, i int) error {
	p := &r.partitions[i]
	isNew := time.Since(p.reached) < maxDelay
	for len(b) > 0 {
		_, encoded, rest, err := batch.Cut(b)
		if errors.Is(err, batch.ErrTruncated) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("%s/%d: the batch at offset %d: %w", r.topic, i, p.next, err)
		}
		b = rest
		h, err := batch.Verify(encoded)
		if err == nil && !h.Control() {
			err = r.readRecords(encoded, &h, i, isNew)
		}
		if err != nil {
			r.fleet.AddInvalid(fmt.Sprintf("%s/%d", r.topic, i), err, r.now())
		}
		p.next = max(p.next, h.NextOffset())
	}
	return nil
}

// readRecords reads the records of a batch.
func (r *Reader) readRecords(encoded []byte, h *batch.Header, i int, isNew bool) error {
	for record, err := range batch.Records(encoded, batch.MaxDecodedBytes) {
		if err != nil {
			return err
		}
		if record.Offset < r.partitions[i].next {
			continue // the batch begins before the requested offset
		}
		r.add(&record, r.arrivalOf(&record, h, isNew), i)
	}
	return nil
}

func (r *Reader) add(record *batch.Record, at time.Time, i int) {
	r.added++
	key := string(record.Key)
	if len(r.partitions) > 1 {
		last, known := r.arrivals[key]
		if known && last.partition != i && at.Before(last.at) {
			return
		}
		if known || len(r.arrivals) < maxGateways {
			r.arrivals[key] = arrival{i, at}
		}
	}
	r.fleet.Add(key, record.Value, at)
}

// arrivalOf returns the time at which a record arrived upstream, according to the upstream's clock. If the
// topic uses producer timestamps, the result is an estimate.
func (r *Reader) arrivalOf(record *batch.Record, h *batch.Header, isNew bool) time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	at := time.UnixMilli(record.Timestamp)
	here := time.Now()
	r.isCreateTime = !h.LogAppendTime()
	if h.LogAppendTime() {
		r.clock.observe(at, here, isNew)
		return at
	}
	if now := r.clock.at(here); isNew || at.After(now) {
		return now
	}
	return at
}

func (r *Reader) now() time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.clock.at(time.Now())
}
