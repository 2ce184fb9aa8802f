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

// Clients that stall in the middle of a request don't prevent others from being served.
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
			head := binary.BigEndian.AppendUint32(nil, headerLen-4+size)
			head = binary.BigEndian.AppendUint32(head, uint32(kmsg.Produce)<<16|9)
			if _, err := nc.Write(append(append(head, 0, 0, 0, 1), make([]byte, readBufferBytes+1)...)); err != nil {
				t.Fatal(err)
			}
		}
		synctest.Wait() // one of them now holds all the memory for large requests
		for _, test := range []struct {
			bytes   int
			maxWait time.Duration
		}{{10, 0}, {maxMediumSize / 2, 0}, {maxMediumSize, 12 * stallTimeout}} {
			req := &kmsg.ProduceRequest{Topics: []kmsg.ProduceRequestTopic{{Partitions: []kmsg.ProduceRequestTopicPartition{{Records: make([]byte, test.bytes)}}}}}
			start := time.Now()
			if _, err := open(t, ln, kmsg.Produce).Do(await.Context(t), req); err != nil {
				t.Error(err)
			}
			if waited := time.Since(start); waited > test.maxWait {
				t.Errorf("a request of %d bytes waited for %s, want at most %s", test.bytes, waited, test.maxWait)
			}
		}
	})
}

// One principal requests large responses and never reads them. Memory stays within the limit, and 50 other
// principals still get their responses.
func TestUnreadResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const poolBytes, greedyConns, responseBytes = 1 << 20, 20, 100 << 10
		cfg := ampleLimits
		cfg.MaxConns, cfg.Pending = 100, quota.NewPool("", poolBytes, time.Hour, nil)
		cfg.Admit = func(_ context.Context, conn *ServerConn, _ kmsg.Key, _ int64) error {
			conn.Principal.User = fmt.Sprint(max(conn.Number(), greedyConns))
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
			start := time.Now()
			_, err := open(t, ln, kmsg.Produce).Do(await.Context(t), &kmsg.ProduceRequest{})
			synctest.Wait() // let the evicted connections release their memory
			if used := cfg.Pending.Used(); err != nil || time.Since(start) > time.Second || used > 2*poolBytes {
				t.Fatalf("client %d: %v after %s, with %d bytes in use", i, err, time.Since(start), used)
			}
		}
	})
}

// One principal sends small requests with many elements on many connections at once. The decoded requests
// stay within the memory limit, and another principal still gets its response.
func TestTinyElements(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const poolBytes, greedyConns, elements = 1 << 20, 50, 2000
		cfg := ampleLimits
		cfg.MaxConns, cfg.Pending = 100, quota.NewPool("", poolBytes, time.Hour, nil)
		cfg.Admit = func(_ context.Context, conn *ServerConn, _ kmsg.Key, _ int64) error {
			conn.Principal.User = fmt.Sprint(max(conn.Number(), greedyConns))
			return nil
		}
		var decoded atomic.Int64 // elements in the requests that are blocked in the handler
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
		for range greedyConns { // each connection acquires memory for its encoded request
			nc := ln.dial()
			defer nc.Close()
			go nc.Write(request[:headerLen])
			synctest.Wait()
			conns = append(conns, nc)
		}
		for _, nc := range conns {
			go nc.Write(request[headerLen:])
			synctest.Wait()
			if bytes := decoded.Load() * elementBytes; bytes > 2*poolBytes {
				t.Fatalf("the decoded requests take %d bytes, want at most %d", bytes, 2*poolBytes)
			}
		}
		start := time.Now()
		if _, err := open(t, ln, kmsg.Produce).Do(await.Context(t), &kmsg.ProduceRequest{}); err != nil || time.Since(start) > time.Second {
			t.Errorf("another principal: %v after %s", err, time.Since(start))
		}
	})
}
