package kafkasink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"

	"cistern/bridge/drain"
	"cistern/bridge/drain/lease"
	"cistern/bridge/kafka"
	"cistern/segstore/batch"
)

// upstreamPartition is the upstream partition that a flow is drained to. It implements drain.Reader.
type upstreamPartition struct {
	sink   *Sink
	to     drain.Target
	leader int32 // node ID of the partition's leader
}

// optional wraps err in drain.ErrUnavailable if it shows that the brokers don't support a request or deny it.
// Other errors are returned unchanged.
func optional(err error) error {
	if err != nil && kindOf(err) == drain.Denied && !errors.Is(err, kafka.ErrAuth) {
		return fmt.Errorf("%w: %w", drain.ErrUnavailable, err)
	}
	return err
}

// bestEffort handles the error of a request that is only an optimization. It is like optional, but any
// non-retriable error code also counts as unavailable.
func bestEffort(err error) error {
	if isFinal(err) {
		return fmt.Errorf("%w: %w", drain.ErrUnavailable, err)
	}
	return optional(err)
}

func (p upstreamPartition) Producers(ctx context.Context) ([]drain.ProducerState, error) {
	states, err := p.sink.client.Producers(ctx, p.leader, p.to.Topic, p.to.Partition)
	p.recordReadAccess(err)
	if len(states) > 0 {
		p.sink.acceptsProducerIDs.Store(true)
	}
	all := make([]drain.ProducerState, len(states))
	for i, s := range states {
		all[i] = drain.ProducerState{ID: s.ID, Epoch: int16(s.Epoch), LastSequence: s.LastSequence, LastTimestamp: s.LastTimestamp}
	}
	return all, bestEffort(err)
}

func (p upstreamPartition) Bounds(ctx context.Context) (b drain.Bounds, err error) {
	client := p.sink.client
	topic := p.to.Topic
	partition := p.to.Partition
	var startErr, endErr error
	var requests sync.WaitGroup
	requests.Go(func() { b.LogStart, startErr = client.Offset(ctx, p.leader, topic, partition, kafka.Earliest) })
	requests.Go(func() { b.HighWatermark, err = client.Offset(ctx, p.leader, topic, partition, kafka.Latest) })
	b.LogEnd, endErr = client.LogEnd(ctx, p.leader, topic, partition)
	requests.Wait()
	if errors.Is(bestEffort(endErr), drain.ErrUnavailable) {
		endErr = nil
	}
	return b, cmp.Or(endErr, optional(err), startErr)
}

func (p upstreamPartition) OffsetForTime(ctx context.Context, timestamp int64) (int64, error) {
	if p.sink.topics.mayReplaceTimes(p.to.Topic) { // the broker's timestamps may be earlier than the gateway's
		return 0, drain.ErrUnavailable
	}
	offset, err := p.sink.client.OffsetForTime(ctx, p.leader, p.to.Topic, p.to.Partition, timestamp)
	return offset, bestEffort(err)
}

func (p upstreamPartition) Headers(ctx context.Context, offset int64, maxBytes int) (headers []batch.Header, bytes int, err error) {
	batches, err := p.fetch(ctx, offset, maxBytes)
	if errors.Is(err, kafka.ErrThrottled) { // the batch may be too large for the quota ever to allow it
		p.setNoLookups(fmt.Sprintf("the gateway has given up looking for its records in topic %q, so the last ones may arrive twice, and a restore may go unnoticed: %s",
			p.to.Topic, kafka.ErrThrottled))
		return nil, 0, fmt.Errorf("%w: %w", drain.ErrUnavailable, err)
	}
	for rest := batches; len(rest) > 0; {
		h, _, tail, err := batch.Cut(rest)
		if errors.Is(err, batch.ErrTruncated) {
			break
		}
		if err != nil { // for example an older message format
			return nil, len(batches), fmt.Errorf("%w: reading %s at offset %d: %w", drain.ErrUnavailable, p.to, offset, err)
		}
		if h.Producer.ID >= 0 {
			p.sink.acceptsProducerIDs.Store(true)
		}
		rest = tail
		if h.NextOffset() > offset {
			headers = append(headers, h)
		}
	}
	return headers, len(batches), err
}

func (p upstreamPartition) Record(ctx context.Context, offset int64) (batch.Record, error) {
	batches, err := p.fetch(ctx, offset, 1)
	if err != nil {
		return batch.Record{}, err
	}
	if _, first, _, err := batch.Cut(batches); err == nil {
		if r, ok := batch.RecordAt(first, offset); ok {
			return r, nil
		}
	}
	return batch.Record{}, drain.ErrUnavailable
}

func (p upstreamPartition) fetch(ctx context.Context, offset int64, maxBytes int) ([]byte, error) {
	f, err := p.sink.client.Fetch(ctx, p.leader, p.to.Topic, p.to.Partition, offset, int32(maxBytes))
	p.recordReadAccess(err)
	if err == nil && f.HighWatermark <= offset { // the lookup has seen a higher one, so the log or its leader has changed
		return nil, fmt.Errorf("reading %s at offset %d: %w", p.to, offset, kerr.OffsetNotAvailable)
	}
	return f.Batches, optional(err)
}

// Lease does not wait for a coordinator, unlike a sender of old records, because some clusters have none.
func (p upstreamPartition) Lease(ctx context.Context, producer int64) (lease.Entry, error) {
	group := p.register(producer).group
	var at kafka.GroupOffset
	node, err := p.sink.client.Coordinator(ctx, group)
	if err == nil {
		at, err = p.sink.client.Committed(ctx, node, group, p.to.Topic, p.to.Partition)
	}
	switch {
	case err == nil:
		return decodeEntry(at), nil
	case kafka.Code(err) != "" || errors.Is(err, kafka.ErrTooOld):
		return lease.None, nil
	}
	return lease.None, err
}

func (p upstreamPartition) NewProducer(ctx context.Context) (id int64, epoch int16, err error) {
	return p.sink.client.InitProducerID(ctx)
}

// recordReadAccess records for the status whether the gateway is allowed to read the topic. err is the result of a
// request that needs READ.
func (p upstreamPartition) recordReadAccess(err error) {
	switch {
	case err == nil:
		p.sink.fallbacks.Clear(drain.NoLookups, p.to.Topic)
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		p.setNoLookups(p.sink.expandHint(`without READ on topic "{topic}", the last records before a crash may arrive twice, and a restore may go unnoticed: `+
			allowCmd+"--operation Read --topic {topic}`", requestInfo{topic: p.to.Topic}))
	}
}

// setNoLookups reports that the topic can't be read, until a later lookup can.
func (p upstreamPartition) setNoLookups(detail string) {
	if p.sink.fallbacks.Set(drain.NoLookups, p.to.Topic, detail) {
		p.sink.cfg.Logger.Warn("can't look up which records Kafka has", "reason", detail)
	}
}

func kindOf(err error) drain.ErrorKind { return drain.KindOf(classify(err)) }
