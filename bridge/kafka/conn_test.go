package kafka

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// testBroker is the other end of a Conn. It reads requests and writes arbitrary bytes in response.
type testBroker struct {
	t  *testing.T
	nc net.Conn
}

// dialBroker returns a connection and its other end. Call it in a synctest bubble.
func dialBroker(t *testing.T) (*Conn, *testBroker) {
	near, far := net.Pipe()
	cfg := (&Config{ClientID: "test"}).withDefaults()
	c := newConn(near, 1, "broker:9092", &cfg)
	c.versions = versions{kmsg.Metadata: 9, kmsg.Produce: 9, kmsg.Fetch: 12}
	t.Cleanup(func() { c.Close(); far.Close(); <-c.Done() })
	return c, &testBroker{t, far}
}

// request reads one request and returns its correlation id.
func (b *testBroker) request() int32 {
	var head [12]byte
	if _, err := io.ReadFull(b.nc, head[:]); err != nil {
		b.t.Errorf("reading a request: %v", err)
	}
	rest := make([]byte, binary.BigEndian.Uint32(head[:])-8)
	if _, err := io.ReadFull(b.nc, rest); err != nil {
		b.t.Errorf("reading a request: %v", err)
	}
	return int32(binary.BigEndian.Uint32(head[8:]))
}

// respond sends a response. It ignores write errors, because some tests close the connection.
func (b *testBroker) respond(id int32, body []byte) {
	out := binary.BigEndian.AppendUint32(nil, uint32(4+len(body)))
	out = binary.BigEndian.AppendUint32(out, uint32(id))
	b.nc.Write(append(out, body...))
}

// metadata returns an encoded Metadata response with the given cluster ID and throttle time in ms.
func metadata(cluster string, throttle int32) []byte {
	resp := kmsg.NewPtrMetadataResponse()
	resp.Version, resp.ClusterID, resp.ThrottleMillis = 9, &cluster, throttle
	return resp.AppendTo([]byte{0}) // no tags in the header
}

func TestConnKeepsOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, b := dialBroker(t)
		const n = 5
		go func() {
			var ids []int32
			for range n { // read every request before sending the first response
				ids = append(ids, b.request())
			}
			for i, id := range ids {
				b.respond(id, metadata(string(rune('a'+i)), 0))
			}
		}()
		got := make(chan string, n)
		for range n {
			err := c.Start(kmsg.NewPtrMetadataRequest(), func(r kmsg.Response, err error) {
				if err != nil {
					t.Error(err)
				}
				got <- *r.(*kmsg.MetadataResponse).ClusterID
			})
			if err != nil {
				t.Fatal(err)
			}
		}
		order := ""
		for range n {
			order += <-got
		}
		if order != "abcde" {
			t.Errorf("responses came in the order %q, want abcde", order)
		}
	})
}

// A malformed or missing response closes the connection, and done is then called for each pending request in
// order.
func TestBadResponseClosesConn(t *testing.T) {
	tests := map[string]struct {
		response func(b *testBroker, id int32)
		want     error
		text     string
	}{
		"wrong correlation id": {func(b *testBroker, id int32) { b.respond(id+1, metadata("x", 0)) }, ErrProtocol, "response with correlation id 2, want 1 (Metadata)"},
		"too large": {func(b *testBroker, id int32) {
			b.nc.Write([]byte{0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 1})
		}, ErrProtocol, "at most 1048576 are accepted"},
		"too small":      {func(b *testBroker, id int32) { b.nc.Write([]byte{0, 0, 0, 3, 0, 0, 0, 1}) }, ErrProtocol, "-1 bytes"},
		"truncated":      {func(b *testBroker, id int32) { b.respond(id, metadata("cluster", 0)[:9]) }, ErrProtocol, "Metadata"},
		"malformed tags": {func(b *testBroker, id int32) { b.respond(id, []byte{5, 1, 0x80}) }, ErrProtocol, "tags"},
		"closed":         {func(b *testBroker, id int32) { b.nc.Close() }, io.ErrUnexpectedEOF, "broker 1 (broker:9092)"},
		"TLS port":       {func(b *testBroker, id int32) { b.nc.Write([]byte{21, 3, 3, 0, 2, 2, 80}); b.nc.Close() }, ErrTLS, "this port requires TLS"},
		"silence":        {func(b *testBroker, id int32) {}, ErrTimeout, "no response in time"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, b := dialBroker(t)
				go func() {
					id := b.request()
					b.request()
					tt.response(b, id)
				}()
				var failed []int
				var first error
				for i := range 2 {
					err := c.Start(kmsg.NewPtrMetadataRequest(), func(_ kmsg.Response, err error) {
						failed = append(failed, i)
						if first == nil {
							first = err
						}
					})
					if err != nil {
						t.Fatal(err)
					}
				}
				<-c.Done()
				if !errors.Is(first, tt.want) || !strings.Contains(first.Error(), tt.text) {
					t.Errorf("got error %v, want %v with the text %q", first, tt.want, tt.text)
				}
				if len(failed) != 2 || failed[0] != 0 {
					t.Errorf("done was called for requests %v, want 0 and 1", failed)
				}
				done := func(kmsg.Response, error) { t.Error("done was called after the connection closed") }
				if err := c.Start(kmsg.NewPtrMetadataRequest(), done); !errors.Is(err, tt.want) {
					t.Errorf("Start after the connection closed: got %v, want %v", err, tt.want)
				}
			})
		})
	}
}

func TestResponseWithoutRequestClosesConn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, b := dialBroker(t)
		go b.respond(1, metadata("x", 0))
		<-c.Done()
		if !errors.Is(c.Err(), ErrProtocol) {
			t.Errorf("got %v, want ErrProtocol", c.Err())
		}
	})
}

func TestIdleConnStaysOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, b := dialBroker(t)
		go func() {
			for {
				var head [4]byte
				if _, err := io.ReadFull(b.nc, head[:]); err != nil {
					return
				}
				rest := make([]byte, binary.BigEndian.Uint32(head[:]))
				io.ReadFull(b.nc, rest)
				b.respond(int32(binary.BigEndian.Uint32(rest[4:])), metadata("x", 0))
			}
		}()
		for range 2 {
			if _, err := c.Do(t.Context(), kmsg.NewPtrMetadataRequest()); err != nil {
				t.Fatal(err)
			}
			time.Sleep(10 * DefaultRequestTimeout)
		}
	})
}

func TestDoWaitsForThrottleTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, b := dialBroker(t)
		go func() {
			b.respond(b.request(), metadata("x", 2000))
			b.respond(b.request(), metadata("x", 3600_000))
		}()
		start := time.Now()
		for range 2 {
			if _, err := c.Do(t.Context(), kmsg.NewPtrMetadataRequest()); err != nil {
				t.Fatal(err)
			}
		}
		if waited := time.Since(start); waited != 2*time.Second {
			t.Errorf("waited %v, want 2 s", waited)
		}
		if c.Throttled() != MaxThrottle {
			t.Errorf("Throttled after a throttle time of 1 h: got %v, want %v", c.Throttled(), MaxThrottle)
		}
	})
}

func TestContextCancelsDo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, b := dialBroker(t)
		go b.request() // never respond
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := c.Do(ctx, kmsg.NewPtrMetadataRequest()); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Do without a response: got %v, want DeadlineExceeded", err)
		}
		// Now the broker does not even read the request, so the write blocks.
		ctx, cancel = context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		if _, err := c.Do(ctx, kmsg.NewPtrMetadataRequest()); err == nil || time.Since(start) > time.Second {
			t.Errorf("blocked write ended after %v with %v, want an error after 1 s", time.Since(start), err)
		}
	})
}

func TestSkipTags(t *testing.T) {
	for in, want := range map[string]string{
		"\x00rest":               "rest",
		"\x01\x05\x02abrest":     "rest",
		"\x02\x00\x00\x01\x01xR": "R",
	} {
		got, err := afterTags([]byte(in))
		if err != nil || string(got) != want {
			t.Errorf("afterTags(%q) = %q, %v, want %q", in, got, err, want)
		}
	}
	for _, in := range []string{"", "\x01", "\x01\x00\x05abc", "\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff", "\x01\x00\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01x"} {
		if got, err := afterTags([]byte(in)); err == nil {
			t.Errorf("afterTags(%q) = %q, want an error", in, got)
		}
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(int16(3), metadata("cluster", 1))
	f.Add(int16(0), []byte{0, 2, 2, 't', 2, 0, 0, 0, 0, 0, 0})
	f.Fuzz(func(t *testing.T, key int16, body []byte) {
		span, ok := supported[kmsg.Key(key)]
		if !ok {
			return
		}
		for version := span.Min; version <= span.Max; version++ {
			resp := kmsg.ResponseForKey(key)
			resp.SetVersion(version)
			if decode(resp, body) != nil {
				continue
			}
			if m, ok := resp.(*kmsg.MetadataResponse); ok {
				readMetadata(m)
			}
		}
	})
}

// afterTags returns the bytes that follow the tagged fields at the start of b.
func afterTags(b []byte) ([]byte, error) {
	s := scanner{b: b, flexible: true, maxElements: maxResponseElements}
	s.skipTags()
	return s.b, s.err
}
