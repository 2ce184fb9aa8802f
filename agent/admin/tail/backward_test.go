package tail

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/logreader/logtest"
)

func rangesOf(logs ...*logtest.Log) (all []*Range) {
	for i, l := range logs {
		all = append(all, &Range{Log: l, Partition: metadata.PartitionID{Stream: "mqtt", Partition: int32(i)}, Next: l.StartOffset(), End: l.HighWatermark()})
	}
	return all
}

func onTopic(topic string) Selection {
	return Selection{Match: func(r *batch.Record) bool { return string(r.Key) == topic }, Contains: []byte(topic), ValueBytes: 64 << 10}
}

// randomLogs returns partitions with batches and payloads of very different sizes, and the timestamps of the
// messages on the topic "wanted", oldest first.
func randomLogs(random *rand.Rand) (logs []*logtest.Log, wanted []int64) {
	for range 1 + random.IntN(4) {
		logs = append(logs, &logtest.Log{Codec: []metadata.Codec{metadata.CodecNone, metadata.CodecLZ4}[random.IntN(2)]})
	}
	share, now := random.Float64(), int64(1)
	for range 150 {
		count, size := 1, 20
		switch random.IntN(20) {
		case 0:
			count = 2000
		case 1:
			size = 200 << 10
		}
		var records []batch.Record
		for range count {
			now++
			topic := "other"
			if random.Float64() < share {
				topic, wanted = "wanted", append(wanted, now)
			}
			records = append(records, logtest.Record(now, topic, strings.Repeat("x", size)))
		}
		logs[random.IntN(len(logs))].Append(records...)
	}
	return logs, wanted
}

// Backward returns each match exactly once, newest first and in bounded memory, also if it is stopped at any
// point and resumed from Remaining.
func TestBackward(t *testing.T) {
	for seed := range uint64(10) {
		random := rand.New(rand.NewPCG(seed, 0))
		logs, want := randomLogs(random)
		var got []int64
		for b, more := NewBackward(rangesOf(logs...), onTopic("wanted")), true; more; {
			var m *Message
			var err error
			m, more, err = b.Next(t.Context())
			await.NoError(t, errors.Join(err, b.Skipped()))
			if m != nil {
				got = append(got, m.Time)
			} else if held := b.heldBytes(); held > 2*readBytesTotal {
				t.Fatalf("seed %d: the reader holds %d bytes", seed, held)
			}
			if random.IntN(500) == 0 {
				b = NewBackward(b.Remaining(), onTopic("wanted"))
			}
		}
		if slices.Reverse(got); !slices.Equal(got, want) {
			t.Errorf("seed %d: messages in order of time (-want +got):\n%s", seed, cmp.Diff(want, got))
		}
	}
}

func (b *Backward) heldBytes() (n int) {
	for _, l := range b.logs {
		for _, m := range l.found {
			n += messageOverhead + len(m.Value)
		}
	}
	return n
}

// readAll returns the timestamps of the remaining matches.
func readAll(t *testing.T, b *Backward) (times []int64) {
	t.Helper()
	for {
		m, more, err := b.Next(t.Context())
		await.NoError(t, err)
		if !more {
			return times
		}
		if m != nil {
			times = append(times, m.Time)
		}
	}
}

// An unavailable partition is reported and does not stop the others. Retention during a search is no error.
func TestBackwardSkips(t *testing.T) {
	logs := []*logtest.Log{{}, {}}
	for i := range int64(6) {
		logs[i%2].Append(logtest.Record(i+1, "a", ""))
	}
	b := NewBackward(rangesOf(logs...), onTopic("a"))
	logs[0].DeleteBefore(1)
	logs[1].Fail(errors.New("no gateway responds"))
	if got, want := readAll(t, b), []int64{5, 3}; !slices.Equal(got, want) {
		t.Errorf("got the times %v, want %v", got, want)
	}
	if got, want := fmt.Sprint(b.Skipped()), "mqtt/1: no gateway responds"; got != want {
		t.Errorf("got the error %q, want %q", got, want)
	}
}

// The last records, and those of the last minutes, are found without reading the whole log, even that of a
// partition without any match.
func TestSeekReadsLittle(t *testing.T) {
	const records = 20_000
	for name, q := range map[string]api.TailQuery{
		"last":           {Last: 3},
		"since":          {Since: time.UnixMilli((records - 3) * 1000)},
		"last and since": {Last: 10, Since: time.UnixMilli((records - 3) * 1000)},
	} {
		logs := []*logtest.Log{{}, {}}
		for i := range int64(records) {
			logs[0].Append(logtest.Record(i*1000, "a", fmt.Sprint(i)))
			logs[1].Append(logtest.Record(i*1000, "b", ""))
		}
		var got []string
		all := &tail{filter: "a", period: period{since: q.Since}, logs: rangesOf(logs...), emit: func(r *api.TailRecord) error {
			got = append(got, *r.Value)
			return nil
		}}
		await.NoError(t, all.seek(t.Context(), &q))
		await.NoError(t, all.pass(t.Context()))
		if want := []string{"19997", "19998", "19999"}; !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
		if read := logs[0].ReadBytes() + logs[1].ReadBytes(); read > 100<<10 {
			t.Errorf("%s: %d bytes were read", name, read)
		}
	}
}

// However many readers there are, they get a quarter of the time together, and less while commits need it.
func TestThrottle(t *testing.T) {
	for isCommitting, want := range map[bool]float64{false: 0.25, true: 0.025} {
		synctest.Test(t, func(t *testing.T) {
			const readers, steps, step = 4, 500, 2 * time.Millisecond
			throttle, began := NewThrottle(func() bool { return isCommitting }), time.Now()
			var all sync.WaitGroup
			for range readers {
				all.Go(func() {
					meter := throttle.NewMeter()
					for range steps {
						time.Sleep(step) // the work
						if err := meter.Pause(t.Context()); err != nil {
							t.Error(err)
						}
					}
				})
			}
			all.Wait()
			if share := (readers * steps * step).Seconds() / time.Since(began).Seconds(); math.Abs(share-want) > want/20 {
				t.Errorf("committing %t: the readers worked for %.3f of the time, want %g", isCommitting, share, want)
			}
		})
	}
}

// Reading forward, reading backward and seeking by time all pass a gap without omitting a neighbor.
func TestGap(t *testing.T) {
	const count = 9
	hour := time.Hour.Milliseconds()
	for lost := range int64(count) {
		log := new(logtest.Log)
		var want []int64 // the readable records from the third to the seventh
		for n := range int64(count) {
			log.Append(logtest.Record(n*hour, "wanted", "v"))
			if n != lost && 2 <= n && n <= 6 {
				want = append(want, n)
			}
		}
		log.Lose(lost)
		r := rangesOf(log)[0]
		r.SkipBefore(time.UnixMilli(2 * hour))
		r.SkipAfter(time.UnixMilli(6 * hour))
		var backward, forward []int64
		for newest := NewBackward([]*Range{r}, onTopic("wanted")); ; {
			m, more, err := newest.Next(t.Context())
			await.NoError(t, errors.Join(err, newest.Skipped()))
			if !more {
				break
			}
			if m != nil {
				backward = slices.Insert(backward, 0, m.Offset)
			}
		}
		await.NoError(t, r.Emit(t.Context(), "#", func(r *api.TailRecord) error {
			if r.Offset <= 6 { // Emit finishes the read that reaches the end of the range
				forward = append(forward, r.Offset)
			}
			return nil
		}))
		if !slices.Equal(forward, want) || !slices.Equal(backward, want) {
			t.Errorf("without record %d: got %v forward and %v backward, want %v", lost, forward, backward, want)
		}
	}
}
