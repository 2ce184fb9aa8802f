package export

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"cistern/bridge/drain"
	"cistern/bridge/transfer"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// memLog is an in-memory partition log.
type memLog struct {
	id      metadata.PartitionID
	codec   metadata.Codec
	start   int64
	batches [][]byte
	next    int64
	lost    map[int64]int64 // unreadable ranges: first offset → last
}

const testEpoch = 7

func newLog(stream string, partition int32, start int64) *memLog {
	return &memLog{id: metadata.PartitionID{Stream: stream, Partition: partition}, codec: metadata.CodecZstd, start: start, next: start, lost: map[int64]int64{}}
}

// add appends a batch of records.
func (l *memLog) add(t *testing.T, unset bool, records ...batch.Record) {
	t.Helper()
	b := batch.NewBuilder(l.codec)
	if unset {
		b.MarkClockUnset()
	}
	for i := range records {
		if full, err := b.Append(&records[i]); full || err != nil {
			t.Fatal(full, err)
		}
	}
	one, err := b.AppendTo(nil, batch.Producer{ID: 9, Sequence: 4})
	if err != nil {
		t.Fatal(err)
	}
	batch.Stamp(one, l.next, testEpoch)
	l.batches = append(l.batches, one)
	l.next += int64(len(records))
}

// fill appends n batches of three records.
func (l *memLog) fill(t *testing.T, n int) *memLog {
	t.Helper()
	for range n {
		var records []batch.Record
		for i := range 3 {
			o := l.next + int64(i)
			records = append(records, batch.Record{Timestamp: 1_700_000_000_000 + o, Key: fmt.Appendf(nil, "device-%d", o%5), Value: fmt.Appendf(nil, "value %d of %s", o, l.id)})
		}
		l.add(t, false, records...)
	}
	return l
}

func (l *memLog) Partition() metadata.PartitionID { return l.id }
func (l *memLog) StartOffset() int64              { return l.start }

func (l *memLog) Read(offset int64, buf []byte, maxSize int) ([]byte, error) {
	if offset < l.start || offset > l.next {
		return buf, segstore.ErrOffsetOutOfRange
	}
	if last, ok := l.lost[offset]; ok {
		return buf, &segstore.CorruptError{FirstOffset: offset, LastOffset: last, Cause: errors.New("rotten")}
	}
	n := len(buf)
	for _, b := range l.batches {
		h, err := batch.ParseHeader(b)
		if err != nil {
			return buf, err
		}
		_, lost := l.lost[h.BaseOffset]
		switch {
		case h.NextOffset() <= offset:
			continue
		case lost || len(buf) > n && len(buf)-n+len(b) > maxSize:
			return buf, nil
		}
		buf = append(buf, b...)
	}
	return buf, nil
}

// gateway is a Source whose drain only sends records when a test calls drain.
type gateway struct {
	logs     []*memLog
	position map[metadata.PartitionID]int64 // the drain's position
	drained  map[string]int                 // how many times each record was sent
	fail     int                            // number of the fragment at which Export fails; 0 for no failure
	ranges   []drain.Range                  // ranges to export from the first log; nil for all undrained records
}

func newGateway(logs ...*memLog) *gateway {
	g := &gateway{logs: logs, position: map[metadata.PartitionID]int64{}, drained: map[string]int{}}
	for _, l := range logs {
		g.position[l.id] = l.start
	}
	return g
}

var errPulled = errors.New("the USB stick was removed")

func (g *gateway) Export(ctx context.Context, _ transfer.Query, yield func(*transfer.Fragment) error) error {
	pieces := 0
	for i, l := range g.logs {
		ranges := []drain.Range{{From: g.position[l.id], To: l.next}}
		if i == 0 && g.ranges != nil {
			ranges = g.ranges
		}
		for _, r := range ranges {
			err := Read(ctx, l, r, nil, metadata.CodecGzip, func(p *transfer.Fragment) error {
				if pieces++; pieces == g.fail {
					return errPulled
				}
				p.Origin = transfer.Origin{Site: "plant-7", Gateway: "gateway-1", Store: "01"}
				return yield(p)
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func (g *gateway) Move(_ context.Context, req transfer.MoveRequest) (m transfer.MoveResult, err error) {
	if from := g.position[req.Partition]; from < req.To {
		m.Skipped, g.position[req.Partition] = []drain.Range{{From: from, To: req.To}}, req.To
	}
	return m, nil
}

// drain sends n batches of each partition.
func (g *gateway) drain(n int) {
	for _, l := range g.logs {
		for ; n > 0 && g.position[l.id] < l.next; n-- {
			for range 3 {
				g.drained[fmt.Sprint(l.id, " ", g.position[l.id])]++
				g.position[l.id]++
			}
		}
	}
}
