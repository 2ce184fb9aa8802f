package kafkasink

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/kafka"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

func requestSize(req kmsg.Request, clientID string) int {
	return len(kmsg.NewRequestFormatter(kmsg.FormatterClientID(clientID)).AppendRequest(nil, req, 0))
}

// The framing of many batches, or of those for topics with long names, must not take a full request over the limit.
func TestFullRequestFitsService(t *testing.T) {
	for _, nameBytes := range []int{4, 249} {
		for _, batchBytes := range []int{100, 3000, metadata.MaxClientBatchBytes} {
			s := &brokerSender{window: newWindow(RequestBytesDefault, time.Second), sink: &Sink{cfg: Config{RequestBytes: RequestBytesDefault}}}
			s.window.size = s.window.max
			s.window.measuredRate = math.MaxInt32
			for i := range 2 * RequestBytesDefault / batchBytes {
				b := kafka.Batch{Topic: fmt.Sprintf("%0*x", nameBytes, i), Bytes: make([]byte, batchBytes)}
				s.queue = append(s.queue, &producerBatch{sender: &sender{}, batch: b})
			}
			batches, _ := s.dequeue()
			req := kmsg.NewPtrProduceRequest()
			for _, p := range batches {
				req.Topics = append(req.Topics, kmsg.ProduceRequestTopic{Topic: p.batch.Topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: p.batch.Bytes}}})
			}
			for _, req.Version = range []int16{3, 9} {
				got := requestSize(req, strings.Repeat("c", math.MaxInt16))
				if got > serviceRequestBytes || got < RequestBytesDefault*9/10 {
					t.Errorf("names of %d bytes, batches of %d, version %d: the request has %d bytes, want it full but at most %d",
						nameBytes, batchBytes, req.Version, got, serviceRequestBytes)
				}
			}
		}
	}
}

// limitRequests makes the upstream close the connection after a Produce request that is too large, as Event Hubs does.
func (tu *testUpstream) limitRequests() (closed *atomic.Int32) {
	closed = new(atomic.Int32)
	tu.fake.ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
		tu.fake.KeepControl()
		if requestSize(req, "cistern-test") <= serviceRequestBytes {
			return nil, nil, false
		}
		closed.Add(1)
		return nil, errors.New("too large"), true
	})
	return closed
}

// Incompressible records grow by their IDs, are merged, and share requests with those of other partitions.
func TestBacklogFitsService(t *testing.T) {
	inEachMode(t, func(t *testing.T, mode Mode) {
		c := fakeUpstream(t).forMode(mode)
		c.create("t", 3)
		closed := c.limitRequests()
		random := rand.NewChaCha8([32]byte{})
		var logs []*sinktest.Log
		for p, size := range []struct{ batches, records, bytes int }{{3, 1, 999_000}, {3, 990, 990}, {300, 10, 1000}} {
			log := sinktest.NewLog("t", int32(p))
			for range size.batches {
				log.AppendRecords(t, size.records, func(r *batch.Record) {
					r.Value = make([]byte, size.bytes)
					random.Read(r.Value)
				})
			}
			logs = append(logs, log)
		}
		c.drain(setup{batchBytes: sinkDecides}, logs...).expectDeadLetters()
		if n := closed.Load(); n > 0 {
			t.Errorf("%d requests were too large", n)
		}
	})
}

// A stream that did not drain may hold a record that Apache Kafka accepts, but Event Hubs does not.
func TestRecordAboveServiceLimit(t *testing.T) {
	for name, isLimited := range map[string]bool{"Apache Kafka": false, "Event Hubs": true} {
		run(t, name, func(t *testing.T) {
			var c *testUpstream
			if isLimited {
				c = fakeUpstream(t)
				c.limitRequests()
			} else {
				c = newUpstream(t)
			}
			log := c.newLog(1)
			appendLarge(t, log, serviceRequestBytes+1000)
			g := c.gateway(unmerged, log)
			if isLimited {
				g.Until("the status explains the stall", func(s drain.Status) bool { return strings.Contains(s.Partitions[0].Reason, "Event Hubs") })
			} else {
				g.finish(log)
			}
			g.expectDeadLetters()
		})
	}
}
