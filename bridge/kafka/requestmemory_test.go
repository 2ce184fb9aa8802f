package kafka

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/base/await"
	"cistern/gossip/base/quota"
)

// TestHalfSentRequests: clients that stop in the middle of requests keep no others from being served.
func TestHalfSentRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 2 << 20
		r := route(kmsg.Produce, nil)
		r.MaxBytes, r.Memory = size, NewRequestMemory("", size, nil)
		r.Serve = func(_ context.Context, conn *ServerConn, _ kmsg.Request, respond func(kmsg.Response)) {
			conn.RequestMemory().Release()
			respond(kmsg.NewPtrProduceResponse())
		}
		s := NewServer(ampleLimits)
		s.Handle(r)
		ln := serve(t, s)
		for range 5 {
			nc := ln.dial()
			defer nc.Close()
			head := binary.BigEndian.AppendUint32(nil, headLen-4+size)
			head = binary.BigEndian.AppendUint32(head, uint32(kmsg.Produce)<<16|9)
			if _, err := nc.Write(append(append(head, 0, 0, 0, 1), make([]byte, readBufferBytes+1)...)); err != nil {
				t.Fatal(err)
			}
		}
		synctest.Wait() // one of them holds all memory for large requests
		for _, test := range []struct {
			bytes   int
			maxWait time.Duration
		}{{10, 0}, {maxMediumSize / 2, 0}, {maxMediumSize, 12 * arrivalTime}} {
			req := &kmsg.ProduceRequest{Topics: []kmsg.ProduceRequestTopic{{Partitions: []kmsg.ProduceRequestTopicPartition{{Records: make([]byte, test.bytes)}}}}}
			began := time.Now()
			if _, err := open(t, ln, kmsg.Produce).Do(await.Context(t), req); err != nil {
				t.Error(err)
			}
			if waited := time.Since(began); waited > test.maxWait {
				t.Errorf("a request of %d bytes waited for %s, want at most %s", test.bytes, waited, test.maxWait)
			}
		}
	})
}

// One holder asks for large responses, and reads none. The memory stays within its limit, and 50 others get their answers.
func TestUnreadResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const poolBytes, greedyConns, responseBytes = 1 << 20, 20, 100 << 10
		cfg := ampleLimits
		cfg.MaxConns, cfg.Pending = 100, quota.NewPool("", poolBytes, time.Hour, nil)
		cfg.Admit = func(_ context.Context, conn *ServerConn, _ kmsg.Key, _ int64) error {
			conn.Holder.User = fmt.Sprint(max(conn.Number(), greedyConns))
			return nil
		}
		r := route(kmsg.Produce, nil)
		r.Serve = func(_ context.Context, conn *ServerConn, _ kmsg.Request, respond func(kmsg.Response)) {
			resp := kmsg.NewPtrProduceResponse()
			if conn.Number() <= greedyConns {
				resp.Topics = slices.Repeat([]kmsg.ProduceResponseTopic{{Topic: strings.Repeat("t", 1<<10)}}, responseBytes>>10)
			}
			respond(resp)
		}
		s := NewServer(cfg)
		s.Handle(r)
		ln := serve(t, s)
		request := kmsg.NewRequestFormatter().AppendRequest(nil, &kmsg.ProduceRequest{Version: 9}, 1)
		for range greedyConns {
			nc := ln.dial()
			defer nc.Close()
			go nc.Write(bytes.Repeat(request, 10))
			synctest.Wait()
		}
		for i := range 50 {
			began := time.Now()
			_, err := open(t, ln, kmsg.Produce).Do(await.Context(t), &kmsg.ProduceRequest{})
			synctest.Wait() // connections that were ended have released their memory
			if used := cfg.Pending.Used(); err != nil || time.Since(began) > time.Second || used > 2*poolBytes {
				t.Fatalf("client %d: %v after %s, with %d bytes in use", i, err, time.Since(began), used)
			}
		}
	})
}

// One holder sends small requests with many elements, on many connections at once. Their decoded forms stay within the limit,
// and another holder gets its answer.
func TestTinyElements(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const poolBytes, greedyConns, elements = 1 << 20, 50, 2000
		cfg := ampleLimits
		cfg.MaxConns, cfg.Pending = 100, quota.NewPool("", poolBytes, time.Hour, nil)
		cfg.Admit = func(_ context.Context, conn *ServerConn, _ kmsg.Key, _ int64) error {
			conn.Holder.User = fmt.Sprint(max(conn.Number(), greedyConns))
			return nil
		}
		var decoded atomic.Int64 // elements of the requests that wait in the handler
		r := route(kmsg.Produce, func(ctx context.Context, conn *ServerConn, req kmsg.Request, respond func(kmsg.Response)) {
			n := int64(len(req.(*kmsg.ProduceRequest).Topics))
			if n == 0 {
				respond(kmsg.NewPtrProduceResponse())
			}
			decoded.Add(n)
			conn.Go(func() { <-ctx.Done(); decoded.Add(-n) })
		})
		r.MaxElements = elements
		s := NewServer(cfg)
		s.Handle(r)
		ln := serve(t, s)
		request := kmsg.NewRequestFormatter().AppendRequest(nil, &kmsg.ProduceRequest{Version: 9, Topics: make([]kmsg.ProduceRequestTopic, elements)}, 1)
		var conns []net.Conn
		for range greedyConns { // each gets room for the bytes of its request
			nc := ln.dial()
			defer nc.Close()
			go nc.Write(request[:headLen])
			synctest.Wait()
			conns = append(conns, nc)
		}
		for _, nc := range conns {
			go nc.Write(request[headLen:])
			synctest.Wait()
			if bytes := decoded.Load() * elementBytes; bytes > 2*poolBytes {
				t.Fatalf("the decoded requests take %d bytes, want at most %d", bytes, 2*poolBytes)
			}
		}
		began := time.Now()
		if _, err := open(t, ln, kmsg.Produce).Do(await.Context(t), &kmsg.ProduceRequest{}); err != nil || time.Since(began) > time.Second {
			t.Errorf("another holder: %v after %s", err, time.Since(began))
		}
	})
}
