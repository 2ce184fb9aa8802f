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
	"cistern/segstore/logreader/logtest"
	"cistern/segstore/replica"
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

// staleLog is a site's log whose high watermark could not be refreshed.
type staleLog struct {
	siteLog
	acked   int64
	isKnown bool
}

func (l *staleLog) AckedBelow() (int64, bool) { return l.acked, l.isKnown }

// A tail that does not follow prints what it can, and fails if acknowledged records may be missing from that.
func TestTailOfUnavailablePartition(t *testing.T) {
	for name, test := range map[string]struct {
		leader  metadata.NodeID
		log     *staleLog // with one record; nil if it can't be opened
		wantErr bool
	}{
		"no replica responds":               {leader: 1, wantErr: true},
		"no in-sync replica responds":       {leader: 1, log: &staleLog{acked: 1}, wantErr: true},
		"no leader and no in-sync replica":  {leader: metadata.NoNode, log: &staleLog{acked: 1}, wantErr: true},
		"no leader to commit the end":       {leader: metadata.NoNode, log: &staleLog{acked: 2, isKnown: true}, wantErr: true},
		"no leader, but all is committed":   {leader: metadata.NoNode, log: &staleLog{acked: 1, isKnown: true}},
		"the leader is committing a record": {leader: 1, log: &staleLog{acked: 2, isKnown: true}},
	} {
		t.Run(name, func(t *testing.T) {
			image := imageWith(2)
			image.Streams["mqtt"].Partitions[1].Leader = test.leader
			healthy, want := &siteLog{}, 1
			healthy.Append(logtest.Record(1, "a", ""))
			if test.log != nil {
				test.log.Append(logtest.Record(1, "a", ""))
				want++
			}
			s := &Source{Store: newStore(t), Image: func() *metadata.Image { return image }}
			s.Log = func(id metadata.PartitionID) (fanout.Log, error) {
				switch {
				case id.Partition == 0:
					return healthy, nil
				case test.log == nil:
					return nil, replica.ErrUnreachable
				}
				return test.log, nil
			}
			for _, q := range []api.TailQuery{{Filter: "#", Beginning: true}, {Filter: "#", Last: 2}, {Filter: "#", Beginning: true, Limit: int64(want)}} {
				got := 0
				err := s.Tail(t.Context(), q, func(*api.TailRecord) error { got++; return nil })
				if got != want || (err != nil) != test.wantErr {
					t.Errorf("%+v: got %d records and the error %v, want %d and an error: %t", q, got, err, want, test.wantErr)
				}
			}
		})
	}
}

func TestInternalRecordsAreOmitted(t *testing.T) {
	logs := map[string]*siteLog{}
	image := &metadata.Image{Index: 1, Streams: map[string]*metadata.StreamState{}}
	for stream, topics := range map[string][]string{
		metadata.CommandsStream: {"cmd/press", "$skipped", "$rejected/cmd/press", "$cistern/config"},
		metadata.ReceiptsStream: {"cistern-receipts/site/1"},
		"mqtt":                  {"$key of a Kafka client"},
	} {
		logs[stream] = &siteLog{}
		image.Streams[stream] = imageWith(1).Streams["mqtt"]
		for _, topic := range topics {
			logs[stream].Append(logtest.Record(1, topic, ""))
		}
	}
	s := &Source{Store: newStore(t), Image: func() *metadata.Image { return image }}
	s.Log = func(id metadata.PartitionID) (fanout.Log, error) { return logs[id.Stream], nil }
	for name, test := range map[string]struct {
		q    api.TailQuery
		want []string
	}{
		"all":          {api.TailQuery{Beginning: true}, []string{"cmd/press", "cistern-receipts/site/1", "$key of a Kafka client"}},
		"last command": {api.TailQuery{Stream: metadata.CommandsStream, Last: 1}, []string{"cmd/press"}},
	} {
		test.q.Filter = "#"
		var got []string
		await.NoError(t, s.Tail(t.Context(), test.q, func(r *api.TailRecord) error { got = append(got, r.Topic); return nil }))
		if !slices.Equal(got, test.want) {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}
