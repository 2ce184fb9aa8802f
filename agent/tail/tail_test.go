package tail

import (
	"errors"
	"slices"
	"testing"

	"cistern/agent/status"
	"cistern/bridge/mqtt/fanout"
	"cistern/gossip/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// timedLog has a batch with one record for each time. It returns at most two batches at once.
type timedLog struct {
	fanout.Log
	times []int64
}

func (l timedLog) HighWatermark() int64 { return int64(len(l.times)) }

func (l timedLog) Read(offset int64, buf []byte, _ int) ([]byte, error) {
	for i := offset; i < min(offset+2, l.HighWatermark()); i++ {
		b := batch.NewBuilder(metadata.CodecNone)
		_, appendErr := b.Append(&batch.Record{Timestamp: l.times[i]})
		one, err := b.AppendTo(nil, batch.Producer{})
		if err = errors.Join(appendErr, err); err != nil {
			return nil, err
		}
		batch.Stamp(one, i, 0)
		buf = append(buf, one...)
	}
	return buf, nil
}

// Partitions are merged by time. The order within a partition stays, also if its clock went back.
func TestOrderByTime(t *testing.T) {
	var got []int64
	all := &tail{filter: "#", emit: func(r *status.TailRecord) error {
		got = append(got, r.Time.UnixMilli())
		return nil
	}}
	for _, times := range [][]int64{{2, 3, 4, 9}, {}, {1, 6, 5, 8}, {7}} {
		all.logs = append(all.logs, &Range{Log: timedLog{times: times}, End: int64(len(times))})
	}
	await.NoError(t, all.run(t.Context(), false, nil))
	if want := []int64{1, 2, 3, 4, 6, 5, 7, 8, 9}; !slices.Equal(got, want) {
		t.Errorf("got the times %v, want %v", got, want)
	}
}
