package kept

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

// move appends the messages of a step to their targets, and waits until they are committed. It may be repeated.
func (w *worker) move(ctx context.Context, s *step) error {
	outputs := make([]output, len(s.Targets))
	for i, target := range s.Targets {
		// Any number will do that is the same each time, and above those of the earlier steps.
		sequence := w.Sent
		if i == 0 {
			sequence = w.Left
		}
		stream, _ := w.cfg.Store.Stream(target.Stream)
		outputs[i] = output{target: target, builder: batch.NewBuilder(stream.Codec), producer: batch.Producer{ID: w.Running.Producer, Sequence: int32(sequence)}}
	}
	reader := w.reader(w.logs[s.Partition], s.From)
	for r, gap := range reader.Until(ctx, s.From+int64(len(s.Choices))) {
		if gap != nil { // lost since the plan; the store reports that
			continue
		}
		var err error
		switch index := s.Choices[r.Offset-s.From]; index {
		case dropped:
		case 0:
			err = outputs[0].add(withoutKeptID(r))
		default:
			_, admitted, _ := w.judge.Readmit(r, w.Running.Request.ID) // the plan has decided
			err = outputs[index].add(&admitted)
		}
		if err != nil {
			return err
		}
	}
	if reader.Err != nil {
		return reader.Err
	}
	var appends []*replica.Append
	for i := range outputs {
		if err := outputs[i].endBatch(); err != nil {
			return err
		}
		appends = append(appends, outputs[i].appends...)
	}
	return w.deliver(ctx, appends)
}

// withoutKeptID returns r without record.HeaderKeptID. In passedOver, its batch identifies it; see seen.go.
func withoutKeptID(r *batch.Record) *batch.Record {
	r.Headers = slices.DeleteFunc(r.Headers, func(h batch.RecordHeader) bool { return h.Key == record.HeaderKeptID })
	return r
}

// deliver sends batches to their leaders, and returns the first error.
func (w *worker) deliver(ctx context.Context, appends []*replica.Append) (err error) {
	ctx, cancel := w.withTimeout(ctx)
	defer cancel()
	results := make(chan error, len(appends))
	for _, a := range appends {
		a.Done = func(a *replica.Append) { results <- a.Err }
	}
	w.cfg.Replicas.Deliver(appends)
	for range appends {
		select {
		case result := <-results:
			err = cmp.Or(err, result)
		case <-ctx.Done():
			return cmp.Or(err, ctx.Err())
		}
	}
	return err
}

// output builds the batches of a step for one partition.
type output struct {
	target   metadata.PartitionID
	producer batch.Producer // of the next batch
	builder  *batch.Builder
	first    batch.Record // the time and the clock of the builder's first record
	appends  []*replica.Append
}

func (o *output) add(r *batch.Record) error {
	// The drain corrects the timestamps of a whole batch at once.
	if o.builder.Count() > 0 && !ingest.HaveSameClock(&o.first, r) {
		if err := o.endBatch(); err != nil {
			return err
		}
	}
	if o.builder.Count() == 0 {
		o.first = batch.Record{Timestamp: r.Timestamp}
		if mark := r.ClockMark(); mark != nil {
			o.first.Headers = []batch.RecordHeader{{Key: batch.HeaderClock, Value: bytes.Clone(mark)}}
			o.builder.MarkClockUnset()
		}
	}
	isFull, err := o.builder.Append(r)
	if isFull { // a new route has made the keys much longer than they were planned
		if err = o.endBatch(); err == nil {
			err = o.add(r)
		}
	}
	return err
}

func (o *output) endBatch() error {
	if o.builder.Count() == 0 {
		return nil
	}
	b, err := o.builder.AppendTo(nil, o.producer)
	if err != nil {
		return err
	}
	if len(o.appends) == 0 { // the numbers that it skips went to other partitions
		batch.Stamp(b, 0, replica.AfterGap)
	}
	o.appends = append(o.appends, &replica.Append{Partition: o.target, Batch: b, Acks: metadata.AcksAll})
	o.producer.Sequence += int32(o.builder.Count())
	o.builder.Reset()
	return nil
}
