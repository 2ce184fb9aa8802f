package kafkasink

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
	"cistern/bridge/drain/lease"
	"cistern/bridge/kafka"
	"cistern/segstore/batch"
)

// sender sends the batches of one flow. It implements drain.Sender.
type sender struct {
	sink   *Sink
	broker *brokerSender
	mode   Mode
	to     drain.Target
	id     int64 // producer ID, or -1 in at_least_once mode
	epoch  int16

	halted   bool // no more batches are sent; guarded by brokerSender.mu
	inFlight int  // batches in flight; guarded by brokerSender.mu

	// These fields are only used by the goroutine that reads responses.
	ackedEnd        int64 // the upstream offset just past the last acknowledged batch
	offsetRegressed bool  // a batch was stored below ackedEnd

	remembers time.Duration // Traits.ProducerExpiry
	old       bool          // the sender is for records older than Traits.ProducerExpiry
	lease     *lease.Lease  // nil if the sender needs none
}

// producerBatch is a batch that is queued in a broker sender or in flight.
type producerBatch struct {
	sender *sender
	batch  kafka.Batch
	first  int64 // offset of the first record in the local log
	count  int32
	held   bool // the sender is serial, and its previous batch was still in flight when this one was dequeued
	sent   bool // set just before the batch is sent; only for senders with a lease
	done   func(upstreamOffset int64, err error)

	latest     int64         // the latest timestamp
	current    bool          // its timestamps matched the estimated upstream time when it was queued
	clockAhead time.Duration // Traits.ClockAhead at that time
}

// Target returns the upstream topic and partition.
func (s *sender) Target() string { return s.to.String() }

// Send rewrites the batch's producer ID and sequence number in place and queues it. The checksum is patched
// rather than recomputed, so a corrupt batch still fails the broker's check.
func (s *sender) Send(b []byte, h *batch.Header, sequence int32, done func(int64, error)) {
	rewrite := batch.Rewrite{
		BaseOffset:  0,
		LeaderEpoch: -1,
		Producer:    batch.Producer{ID: s.id, Epoch: s.epoch, Sequence: sequence},
	}
	if s.id < 0 {
		rewrite.Producer = batch.Producer{ID: -1, Epoch: -1, Sequence: -1}
	}
	var space [batch.HeaderLen]byte
	header, err := rewrite.AppendHeader(space[:0], b)
	if err != nil {
		// The drain has already validated this header, so this should not happen. If it does, the drain
		// checks the stored batch again.
		done(-1, &drain.Error{Kind: drain.Corrupt, Reason: "REWRITE", Err: fmt.Errorf("batch of offsets %d to %d: %w", h.BaseOffset, h.LastOffset(), err)})
		return
	}
	copy(b, header)
	p := &producerBatch{
		sender: s,
		batch:  kafka.Batch{Topic: s.to.Topic, Partition: s.to.Partition, Bytes: b},
		first:  h.BaseOffset,
		count:  h.Count,
		done:   done,
	}
	s.sink.recordTimes(p, h)
	if s.lease != nil {
		s.reportToLease(p, h)
	}
	s.broker.send(p)
}

// gatherTime is long enough for a slow gateway to build a small batch for each of its partitions.
const gatherTime = 20 * time.Millisecond

// Gather implements drain.Gatherer.
func (s *sender) Gather() {
	s.broker.mu.Lock()
	defer s.broker.mu.Unlock()
	s.broker.holdUntil = time.Now().Add(gatherTime)
}

// fetchZstd is the first Fetch version that supports zstd.
const fetchZstd = 10

// Traits implements drain.Sender.
func (s *sender) Traits() drain.Traits {
	version := s.broker.conn.Version(kmsg.Produce)
	if s.broker.conn.Version(kmsg.Fetch) < fetchZstd { // nobody could read zstd batches back, not even the position lookup
		version = min(version, produceZstd-1)
	}
	t := s.sink.topics.traits(s.to.Topic, version)
	t.ClockAhead, _ = s.sink.clock.ahead()
	t.ProducerExpiry = s.remembers
	t.Serial = s.isSerial()
	t.PreferredBytes = s.broker.window.preferredBytes(s.isSerial())
	t.Unnumbered = s.mode == ModeAtLeastOnce
	t.CreatedTopic = s.sink.topics.hasCreated(s.to)
	return t
}

// isSerial reports whether the broker may receive a batch only after it has stored the previous one. Without
// sequence numbers, or once it has forgotten the producer, the broker would store a batch that follows a
// rejected one.
func (s *sender) isSerial() bool { return s.mode == ModeAtLeastOnce || s.old }

// Close withdraws all queued batches. If any batches are in flight, it also closes the connection so that
// they don't tie up a slow uplink, since another gateway is going to resend their records. Other partitions
// on the connection then have to resend their batches too.
func (s *sender) Close() {
	inFlight := s.broker.withdraw(s)
	if s.lease != nil {
		s.lease.Leave()
	}
	if inFlight > 0 {
		s.broker.conn.Close()
	}
}

// observeOffsets triggers a metadata refresh, once, if a batch was stored at a lower offset than the previous
// one. A recreated topic accepts batches without an error, and would otherwise go unnoticed for up to
// MetadataMaxAge.
func (s *sender) observeOffsets(base, end int64) {
	if base < s.ackedEnd && !s.offsetRegressed {
		s.offsetRegressed = true
		s.sink.uplink.RetryNow()
	}
	s.ackedEnd = end
}

// timestampOutcome interprets the log append time of a successful response. For a duplicate, Kafka returns the
// timestamp of the stored batch there. That is an earlier one if the drain has restamped the batch again.
func (p *producerBatch) timestampOutcome(r kafka.ProduceResult) timestampOutcome {
	switch {
	case r.LogAppendTime == 0, r.LogAppendTime == p.latest && !p.current:
		return timestampsKept
	case r.LogAppendTime <= p.latest && p.current:
		return timestampsUnclear
	}
	return timestampsReplaced
}

// finish reports the broker's result to the drain.
func (p *producerBatch) finish(r kafka.ProduceResult) {
	switch {
	case r.Err == nil:
		p.sender.sink.topics.setStored(p.sender.to.Topic, p.timestampOutcome(r))
		p.sender.sink.clock.markVerified()
		if p.sender.mode == ModeSequence {
			p.sender.sink.acceptsProducerIDs.Store(true)
		}
		upstreamOffset := int64(-1)
		if r.BaseOffset >= 0 {
			upstreamOffset = r.BaseOffset + int64(p.count)
			p.sender.observeOffsets(r.BaseOffset, upstreamOffset)
		}
		p.done(upstreamOffset, nil)
	case p.isDuplicate(r):
		p.done(-1, nil) // already stored, at an unknown offset
	default:
		p.fail(p.rejectionError(r))
	}
}

// isDuplicate reports whether the broker says that it already has the entire batch. DUPLICATE_SEQUENCE_NUMBER
// only proves that for the first record, which the broker may have received in a shorter batch.
func (p *producerBatch) isDuplicate(r kafka.ProduceResult) bool {
	return errors.Is(r.Err, kerr.DuplicateSequenceNumber) && p.count == 1
}

// rejectionError returns the error for a rejected batch, and updates the topic's state accordingly.
func (p *producerBatch) rejectionError(r kafka.ProduceResult) error {
	sink := p.sender.sink
	topic := p.sender.to.Topic
	if mayBeCodecError(r.Err) {
		if h, err := batch.ParseHeader(p.batch.Bytes); err == nil && sink.topics.markCodecRejected(topic, h.Codec()) {
			return &drain.Error{Kind: drain.Recode, Reason: kafka.Code(r.Err), Err: r.Err}
		}
	}
	if rejectsProducerIDs(r.Err) && sink.tryOtherMode(p.sender.mode, r.Err) {
		return &drain.Error{Kind: drain.Retry, Reason: kafka.Code(r.Err), Err: r.Err}
	}
	info := requestInfo{topic: topic, blameIDs: p.sender.mode == ModeSequence && !sink.ruledOutProducerIDs()}
	var timeLimits *drain.TimeLimits
	if errors.Is(r.Err, kerr.InvalidTimestamp) {
		info.timeSetting, timeLimits = sink.learnTime(p, r.Accepted)
	}
	err := classifyProduce(sink.withHint(r.Err, info))
	switch e, _ := errors.AsType[*drain.Error](err); drain.KindOf(err) {
	case drain.Retry:
		sink.topics.setStale(topic)
	case drain.Rejected:
		e.Records = p.invalidRange(r.Invalid)
		e.TimeLimits = timeLimits
		sink.topics.invalidateConfig(topic)
		sink.uplink.RetryNow()
	}
	return err
}

// invalidRange returns the offsets of the first contiguous run of invalid records, given their indexes in the
// batch.
func (p *producerBatch) invalidRange(indexes []int32) (r drain.Range) {
	slices.Sort(indexes)
	for i, index := range indexes {
		inBatch := 0 <= index && index < p.count
		contiguous := i == 0 || index == indexes[i-1]+1
		if !inBatch || !contiguous {
			break
		}
		if i == 0 {
			r.From = p.first + int64(index)
		}
		r.To = p.first + int64(index) + 1
	}
	return r
}

// fail reports a failure to the drain. If the broker knows the producer, it will reject the batches that
// follow this one. A serial sender does not send them at all; see brokerSender.markCompleted.
func (p *producerBatch) fail(err error) {
	p.done(-1, err)
	if p.sender.isSerial() {
		p.sender.broker.withdraw(p.sender)
	}
}
