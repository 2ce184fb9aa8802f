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
	id     int64 // producer id, -1 in at_least_once mode
	epoch  int16

	halted     bool // no more batches are sent; guarded by brokerSender.mu
	unanswered int  // batches in flight; guarded by brokerSender.mu

	remembers time.Duration // Traits.Remembers
	old       bool          // the sender is for records older than remembers
	lease     *lease.Lease  // nil if the sender needs none
}

// producerBatch is a batch in the queue of a broker sender, or in flight.
type producerBatch struct {
	sender *sender
	batch  kafka.Batch
	first  int64 // offset of the first record on flash
	count  int32
	sent   bool // set just before the batch is sent; only for senders with a lease
	done   func(centreOffset int64, err error)

	latest     int64         // the latest timestamp
	isCurrent  bool          // when it was queued, its timestamps were the centre's time, as far as that was known
	clockAhead time.Duration // Traits.ClockAhead at that time
}

// Target returns the topic and partition at the centre.
func (s *sender) Target() string { return s.to.String() }

// Send sets the batch's producer id and sequence number, in place, and queues it. The checksum is corrected,
// not computed anew, so it stays wrong if the batch was damaged.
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
		// The drain has checked this header, so this should not
		// happen. If it does, the drain checks the stored batch again.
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
	s.sink.noteTimes(p, h)
	if s.lease != nil {
		s.reportToLease(p, h)
	}
	s.broker.send(p)
}

// Traits implements drain.Sender.
func (s *sender) Traits() drain.Traits {
	t := s.sink.topics.traits(s.to.Topic, s.broker.conn.Version(kmsg.Produce))
	t.ClockAhead, _ = s.sink.clock.ahead()
	t.Remembers = s.remembers
	if s.old {
		t.Window = 1 // a broker that has forgotten the producer stores a batch behind a refused one
	}
	if s.mode == ModeAtLeastOnce {
		t.Window, t.Identified, t.Unnumbered = 1, true, true
	}
	return t
}

// Close withdraws all queued batches. If batches are in flight, it closes
// the connection, so that they don't take up a slow uplink: another gateway
// sends their records again. Other partitions then send theirs again, too.
func (s *sender) Close() {
	unanswered := s.broker.withdraw(s)
	if s.lease != nil {
		s.lease.Leave()
	}
	if unanswered > 0 {
		s.broker.conn.Close()
	}
}

// finish reports the broker's result to the drain.
func (p *producerBatch) finish(r kafka.Produced) {
	switch {
	case r.Err == nil:
		p.sender.sink.topics.setStored(p.sender.to.Topic, r.LogAppendTime > 0)
		p.sender.sink.clock.noteStored()
		centreOffset := int64(-1)
		if r.BaseOffset >= 0 {
			centreOffset = r.BaseOffset + int64(p.count)
		}
		p.done(centreOffset, nil)
	case errors.Is(r.Err, kerr.DuplicateSequenceNumber):
		p.done(-1, nil) // stored before, at an unknown offset
	default:
		p.fail(p.refusalError(r))
	}
}

// refusalError returns the error for a refused batch. It also updates the state of the topic.
func (p *producerBatch) refusalError(r kafka.Produced) error {
	sink, topic := p.sender.sink, p.sender.to.Topic
	if mayRefuseCodec(r.Err) {
		if h, err := batch.ParseHeader(p.batch.Bytes); err == nil && sink.topics.refuseCodec(topic, h.Codec()) {
			return &drain.Error{Kind: drain.Recode, Reason: kafka.Code(r.Err), Err: r.Err}
		}
	}
	info := requestInfo{topic: topic, mode: p.sender.mode}
	if errors.Is(r.Err, kerr.InvalidTimestamp) {
		info.timeSetting = sink.learnTime(p, r.Accepted)
	}
	err := classifyProduce(sink.advise(r.Err, info))
	switch e, _ := errors.AsType[*drain.Error](err); drain.KindOf(err) {
	case drain.Retry:
		sink.topics.setStale(topic)
	case drain.Refused:
		e.Records = p.invalidRange(r.Invalid)
		sink.topics.rereadSettings(topic)
		sink.uplink.RetryNow()
	}
	return err
}

// invalidRange returns the offsets of invalid records, up
// to the first gap. indexes are their indexes in the batch.
func (p *producerBatch) invalidRange(indexes []int32) (r drain.Range) {
	slices.Sort(indexes)
	for i, index := range indexes {
		if index < 0 || index >= p.count || i > 0 && index != indexes[i-1]+1 {
			break
		}
		if i == 0 {
			r.From = p.first + int64(index)
		}
		r.To = p.first + int64(index) + 1
	}
	return r
}

// fail reports a failure to the drain. In sequence mode, the broker then refuses the batches behind this one.
// In at_least_once mode it would store them in the wrong order, so the sender ends.
func (p *producerBatch) fail(err error) {
	endsSender := p.sender.mode == ModeAtLeastOnce
	if endsSender {
		p.sender.broker.halt(p.sender)
	}
	p.done(-1, err)
	if endsSender {
		p.sender.broker.withdraw(p.sender)
	}
}
