package tail

import (
	"errors"
	"slices"
	"testing"

	"cistern/agent/api"
	"cistern/bridge/mqtt/fanout"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// timedLog is a log with one single-record batch per timestamp. A read returns at most two batches, or one
// large one.
type timedLog struct {
	fanout.Log
	times []int64
	value []byte
}

func (l timedLog) HighWatermark() int64 { return int64(len(l.times)) }

func (l timedLog) Read(offset int64, buf []byte, maxBytes int) ([]byte, error) {
	for i := offset; i < min(offset+2, l.HighWatermark()) && len(buf) < maxBytes; i++ {
		b := batch.NewBuilder(metadata.CodecNone)
		_, appendErr := b.Append(&batch.Record{Timestamp: l.times[i], Value: l.value})
		one, err := b.AppendTo(nil, batch.Producer{})
		if err = errors.Join(appendErr, err); err != nil {
			return nil, err
		}
		batch.Stamp(one, i, 0)
		buf = append(buf, one...)
	}
	return buf, nil
}

// Partitions are merged by time. Order within a partition is preserved, even if its clock went backward. Only
// one large batch is buffered at a time.
func TestOrderByTime(t *testing.T) {
	for _, size := range []int{1, 2 * maxReadBytes} {
		var got []int64
		all := &tail{filter: "#"}
		all.emit = func(r *api.TailRecord) error {
			got = append(got, r.Time.UnixMilli())
			held := 0
			for _, l := range all.logs {
				held += len(l.batches)
			}
			if held > 3*maxReadBytes {
				t.Errorf("the tail holds %d bytes, with batches of %d", held, size)
			}
			return nil
		}
		for _, times := range [][]int64{{2, 3, 4, 9}, {}, {1, 6, 5, 8}, {7}} {
			all.logs = append(all.logs, &Range{Log: timedLog{times: times, value: make([]byte, size)}, End: int64(len(times))})
		}
		await.NoError(t, all.pass(t.Context()))
		if want := []int64{1, 2, 3, 4, 6, 5, 7, 8, 9}; !slices.Equal(got, want) {
			t.Errorf("values of %d bytes: got the times %v, want %v", size, got, want)
		}
	}
}
