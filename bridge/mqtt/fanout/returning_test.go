package fanout

import (
	"fmt"
	"log/slog"
	"runtime"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// counter is a Subscriber that accepts and counts every message.
type counter struct{ got atomic.Int64 }

func (c *counter) Deliver(*record.Message, Delivery) bool {
	c.got.Add(1)
	return true
}

func (c *counter) Flush() {}

// returning is a partition with a few minutes of records, and sessions that were offline during that time.
// Each session has its own topic.
type returning struct {
	log      *testLog
	f        *Fanout
	sessions []*counter
	readers  []*Reader
}

const returningBatch = 100 // records in a batch

func newReturning(sessions, batches int) *returning {
	x := &returning{log: newTestLog()}
	for i := range batches {
		var records []*batch.Record
		for k := range returningBatch {
			records = append(records, &batch.Record{Key: fmt.Appendf(nil, "device/%d/command", (i*returningBatch+k)%sessions), Value: make([]byte, 100)})
		}
		x.log.commit(records...)
	}
	x.f = New(Config{Logs: func(metadata.PartitionID) (Log, error) { return x.log, nil },
		Memory: &budget{}, Missed: new(metrics.Counter), Logger: slog.New(slog.DiscardHandler)})
	return x
}

// join adds a session that left during the first 10 batches.
func (r *returning) join() {
	i, s := len(r.sessions), &counter{}
	reader := r.f.Join(s, "", map[metadata.PartitionID]int64{{Stream: "s"}: int64(i % 10 * returningBatch)})
	reader.Restore(packet.Subscription{Filter: fmt.Sprintf("device/%d/command", i), Options: 1}, []metadata.PartitionID{{Stream: "s"}})
	reader.Restored()
	r.sessions, r.readers = append(r.sessions, s), append(r.readers, reader)
}

func (r *returning) leave() {
	for _, reader := range r.readers {
		reader.Leave()
	}
	r.f.Wait()
}

// Many sessions that reconnect within a few seconds read the log together rather than separately.
func TestReturningSessionsReadTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const sessions, batches = 300, 600
		x := newReturning(sessions, batches)
		for range sessions {
			x.join()
			time.Sleep(5 * time.Millisecond)
		}
		time.Sleep(time.Minute)
		for i, s := range x.sessions {
			first := int64(i % 10 * returningBatch)
			want := int64(batches*returningBatch/sessions) - (first+sessions-1-int64(i))/sessions
			if got := s.got.Load(); got != want {
				t.Errorf("session %d got %d records, want %d", i, got, want)
			}
		}
		once := x.log.end * 200 / int64(x.f.limits.readBytes) // a record has at most 200 bytes
		if got := int64(x.log.reads); got > 2*once {
			t.Errorf("%d reads of the log, want at most %d", got, 2*once)
		}
		x.leave()
	})
}

// BenchmarkReturning measures the CPU time for one session to reconnect, and for 3,000 to reconnect after a
// power failure.
func BenchmarkReturning(b *testing.B) {
	for _, sessions := range []int{1, 3000} {
		b.Run(fmt.Sprintf("sessions=%d", sessions), func(b *testing.B) {
			x := newReturning(3000, 3000)
			for range b.N {
				cpu := cpuTime()
				for range sessions {
					x.join()
				}
				for _, s := range x.sessions {
					for s.got.Load() < 90 {
						time.Sleep(time.Millisecond)
					}
				}
				b.ReportMetric(float64((cpuTime() - cpu).Milliseconds()), "cpu-ms")
				x.leave()
				x.sessions, x.readers = nil, nil
			}
		})
	}
}

func cpuTime() time.Duration {
	var r syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_SELF, &r)
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}

// BenchmarkIdle measures the memory used by subscribers that receive no messages.
func BenchmarkIdle(b *testing.B) {
	const subscribers = 10_000
	for range b.N {
		x := newReturning(1, 1)
		before := heap()
		for i := range subscribers {
			r := x.f.Join(&counter{}, "", nil)
			r.Subscribe(packet.Subscription{Filter: fmt.Sprintf("device/%d/command", i)}, []metadata.PartitionID{{Stream: "s"}})
			x.readers = append(x.readers, r)
		}
		b.ReportMetric(float64(heap()-before)/subscribers, "B/subscriber")
		x.leave()
	}
}

func heap() int64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}
