package broker

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/kafka"
)

// A client that is catching up receives records that were read ahead of its request. Any other request gets
// the same response as it would without read-ahead, and the prefetched records are freed.
func TestReadAhead(t *testing.T) {
	s := newTestServer(t)
	for partition := range 2 {
		for range 20 {
			s.append(partition, 1, 1000, 1)
		}
		s.commit(partition)
	}
	twoBatches := func(offset int64) *kmsg.FetchRequest {
		req := fetchFrom(0, offset)
		req.Topics[0].Partitions[0].PartitionMaxBytes = 2500
		return req
	}
	type part = kmsg.FetchRequestTopicPartition
	for name, change := range map[string]func(*kmsg.FetchRequest, *part){
		"the next records":  func(*kmsg.FetchRequest, *part) {},
		"another offset":    func(_ *kmsg.FetchRequest, p *part) { p.FetchOffset-- },
		"another partition": func(_ *kmsg.FetchRequest, p *part) { p.Partition++ },
		"one more":          func(r *kmsg.FetchRequest, _ *part) { addPartition(r, 1, 0) },
		"a smaller limit":   func(_ *kmsg.FetchRequest, p *part) { p.PartitionMaxBytes = 1 },
		"a smaller total":   func(r *kmsg.FetchRequest, _ *part) { r.MaxBytes = 1 },
		"an old version":    func(r *kmsg.FetchRequest, _ *part) { r.Version = 3 },
		"an old epoch":      func(_ *kmsg.FetchRequest, p *part) { p.CurrentLeaderEpoch = testEpoch - 1 },
		"too late":          func(*kmsg.FetchRequest, *part) { time.Sleep(2 * readAheadTTL) },
	} {
		synctest.Test(t, func(t *testing.T) {
			// The helper returns the encoded response and whether the log had to be read for it.
			response := func(c *client, req *kmsg.FetchRequest) (encoded []byte, wasRead bool) {
				before := s.logs[0].reads.Load()
				resp := s.buildFetchResponse(t.Context(), c, c.Principal, req, func() { c.fetchedAt = time.Now() })
				wasRead, resp.Version = s.logs[0].reads.Load() > before, req.Version
				encoded = resp.AppendTo(nil)
				resp.Release()
				synctest.Wait()
				return encoded, wasRead
			}
			newClient := func() *client {
				c := &client{ServerConn: new(kafka.ServerConn)}
				c.auth.identity.Store(new(identity))
				return c
			}
			c := newClient()
			response(c, twoBatches(0))
			response(c, twoBatches(2))
			req := twoBatches(4)
			change(req, &req.Topics[0].Partitions[0])
			got, wasRead := response(c, req)
			if want, _ := response(newClient(), req); !bytes.Equal(got, want) {
				t.Errorf("%s: the response differs from that of a new client: %d bytes, want %d", name, len(got), len(want))
			}
			if name == "the next records" && wasRead {
				t.Errorf("%s: they were not read ahead", name)
			}
			if time.Sleep(2 * readAheadTTL); s.memory.pool.Used() != 0 {
				t.Errorf("%s: %d bytes are still in use", name, s.memory.pool.Used())
			}
		})
	}
}
