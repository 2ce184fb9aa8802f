package kept

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"cistern/agent/admin/tail"
	"cistern/agent/api"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
)

// This file shows the dead letters to operators.

// describe counts the letters of each stream and partition in d, and returns the queue's status. That is nil if it is empty.
func (l *Letters) describe(d *api.Document) *api.DLQ {
	x, unlock := l.current()
	log, letters, retries := x.log, l.unsent(x), l.retries(x)
	unlock()
	if len(letters) == 0 && len(retries) == 0 {
		return nil
	}
	out := &api.DLQ{Streams: map[string]int64{}}
	for _, r := range retries {
		out.Retries = append(out.Retries, api.Retry{Partition: r.Origin.String(), Records: r.EndOffset() - r.sent(), State: status.DrainWaiting})
	}
	byOrigin := map[metadata.PartitionID]int64{}
	latest := map[string]*letter{} // by reason
	for _, one := range letters {
		out.Records += one.count()
		out.Streams[one.origin.Stream] += one.count()
		byOrigin[one.origin] += one.count()
		out.Reasons = api.AddRejection(out.Reasons, api.Rejection{Reason: one.reason, Records: one.count(), Last: one.time})
		latest[one.reason] = one
	}
	for i := range out.Reasons { // the most recent one is last
		reason := &out.Reasons[i]
		if one := latest[reason.Reason]; one != nil {
			records, n, _, _ := l.read(log, one) // the count matters more than the example
			reason.Detail = n.Detail
			out.Last = reason.Last
			out.Reason = human.OneLine(n.Detail)
			if len(records) > 0 {
				out.Key = string(records[len(records)-1].Key)
			}
		}
	}
	for s, p := range d.Partitions() {
		if s.Origin == "" {
			p.InDLQ = byOrigin[s.ID(p)]
			s.InDLQ += p.InDLQ
		}
	}
	return out
}

// read returns the records of a letter, with the offsets that they had, and its note. A damaged batch becomes the value of one
// record. There are no records if the letter is gone. isUndated is as for [tail.Record].
func (l *Letters) read(log *segstore.Log, one *letter) (records []batch.Record, n note, isUndated bool, err error) {
	stored, err := logreader.RecordAt(repaired{log, l.cfg}, one.offset)
	if stored == nil {
		return nil, n, false, err
	}
	n = noteOf(stored)
	damaged := []batch.Record{{Offset: n.First, Timestamp: stored.Timestamp, Value: stored.Value}}
	if n.IsDamaged {
		return damaged, n, false, nil
	}
	l.cfg.Shaper.Correct(stored.Value)      // the time may have become known since
	h, _ := batch.ParseHeader(stored.Value) // Records finds the same error
	for r, err := range batch.Records(stored.Value, batch.MaxDecodedBytes) {
		if err != nil {
			return damaged, n, false, nil
		}
		r.Offset = n.First + int64(len(records))
		r.Headers = slices.Clone(r.Headers)
		records = append(records, r)
	}
	return records, n, h.ClockUnset(), nil
}

// tailInterval is how often a tail that follows the queue checks for new letters.
const tailInterval = 500 * time.Millisecond

// TailLetters emits the dead letters that query selects, with a header that has their partition and the reason. It ignores Since,
// Last and Limit. Without Follow it emits all that it has, and then fails if some may be missing.
func (q *Queues) TailLetters(ctx context.Context, query api.TailQuery, emit tail.Emit) error {
	var missing error
	if !query.Follow {
		missing = q.AwaitImports(ctx)
		if _, err := q.Letters.catchUp(ctx, 0); err != nil {
			missing = err
		}
	}
	return cmp.Or(q.Letters.tail(ctx, query, emit), missing)
}

func (l *Letters) tail(ctx context.Context, q api.TailQuery, emit tail.Emit) error {
	next := int64(-1)
	if q.Beginning {
		next = 0
	}
	for {
		x, unlock := l.current()
		log, letters, end := x.log, l.unsent(x), x.end
		unlock()
		for _, one := range letters {
			if next >= 0 && one.offset >= next {
				if err := l.emit(log, one, q.Filter, emit); err != nil {
					return err
				}
			}
		}
		if next = end; !q.Follow {
			return nil
		}
		if err := retry.Sleep(ctx, tailInterval); err != nil {
			return err
		}
	}
}

func (l *Letters) emit(log *segstore.Log, one *letter, filter string, emit tail.Emit) error {
	records, n, isUndated, err := l.read(log, one)
	for i := 0; i < len(records) && err == nil; i++ {
		r := &records[i]
		if filter != "#" && !packet.Match(filter, record.TopicOf(r)) {
			continue
		}
		out := tail.Record(metadata.PartitionID{Stream: metadata.DLQStream, Partition: n.Origin.Partition}, r, isUndated)
		out.Headers = append(out.Headers, api.TailHeader{Key: record.HeaderRejected, Value: fmt.Sprintf("%s: %s: %s", n.Origin, n.Reason, human.OneLine(n.Detail))})
		err = emit(out)
	}
	return err
}
