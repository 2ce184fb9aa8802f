package kafka

import (
	"bytes"
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/netutil/progress/slowlink"
)

// multipartResponse is a Fetch response in several parts. Its records are too large for a single write.
type multipartResponse struct {
	kmsg.FetchResponse
	parts    net.Buffers
	released int
}

func (r *multipartResponse) Parts() net.Buffers { return append(net.Buffers{}, r.parts...) }
func (r *multipartResponse) Release()           { r.released++ }

func newMultipartResponse() *multipartResponse {
	r := &multipartResponse{FetchResponse: kmsg.NewFetchResponse()}
	for i := range 4 {
		r.parts = append(r.parts, bytes.Repeat([]byte{byte(i)}, i*maxWriteBytes))
	}
	return r
}

// A MultipartResponse is sent in order among other responses and is released once it has been written. If the
// connection closes, unwritten responses are released too.
func TestMultipartResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewServer(ampleLimits)
		var all []*multipartResponse
		s.Handle(route(kmsg.Fetch, func(_ context.Context, _ *ServerConn, _ kmsg.Request, respond func(kmsg.Response)) {
			r := newMultipartResponse()
			all = append(all, r)
			respond(r)
			second := newMultipartResponse()
			if respond(second); second.released != 1 {
				t.Errorf("the second response to a request was released %d times, want 1", second.released)
			}
		}))
		nc := serve(t, s).dial()
		f := kmsg.NewRequestFormatter()
		go func() {
			for id := range int32(5) {
				nc.Write(f.AppendRequest(nil, &kmsg.FetchRequest{Version: 12}, 2*id))
				nc.Write(f.AppendRequest(nil, &kmsg.ApiVersionsRequest{}, 2*id+1))
			}
		}()
		want := bytes.Join(newMultipartResponse().parts, nil)
		for i := range int32(4) {
			id, body := readResponse(t, nc)
			if (i%2 == 0 && (len(body) == 0 || !bytes.Equal(body[1:], want))) || id != i { // body[0]: the header has no tagged fields
				t.Fatalf("response %d has %d bytes for request %d, want %d matching bytes", i, len(body), id, 1+len(want))
			}
		}
		synctest.Wait()
		for i, r := range all {
			if want := map[bool]int{true: 1}[i < 2]; r.released != want {
				t.Errorf("response %d of %d: released %d times, want %d", i, len(all), r.released, want)
			}
		}
		nc.Close()
		synctest.Wait()
		for i, r := range all {
			if r.released != 1 || len(all) != 5 {
				t.Errorf("after closing the connection: response %d of %d was released %d times, want 1", i, len(all), r.released)
			}
		}
	})
}

// A client that reads slowly stays connected. One that stops reading is disconnected after
// ServerWriteTimeout.
func TestSlowReaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewServer(ampleLimits)
		r := newMultipartResponse()
		s.Handle(route(kmsg.Fetch, func(_ context.Context, _ *ServerConn, _ kmsg.Request, respond func(kmsg.Response)) { respond(r) }))
		nc := serve(t, s).dial()
		defer nc.Close()
		go nc.Write(kmsg.NewRequestFormatter().AppendRequest(nil, &kmsg.FetchRequest{Version: 12}, 1))
		buf := make([]byte, maxWriteBytes)
		for read := 0; read < 3*maxWriteBytes; {
			time.Sleep(ServerWriteTimeout / 4)
			n, err := nc.Read(buf)
			if err != nil {
				t.Fatalf("after %d bytes: %v", read, err)
			}
			read += n
		}
		time.Sleep(ServerWriteTimeout + time.Second)
		if synctest.Wait(); r.released != 1 {
			t.Errorf("the response of a client that does not read was released %d times, want 1", r.released)
		}
	})
}

// A large request gets through even if it takes minutes on a slow link. A client that stalls partway is
// disconnected.
func TestSlowRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewServer(ampleLimits)
		r := route(kmsg.SASLAuthenticate, func(_ context.Context, _ *ServerConn, req kmsg.Request, respond func(kmsg.Response)) {
			respond(req.ResponseKind())
		})
		r.MaxBytes, r.Memory = 1<<20, NewRequestMemory("requests", 1<<20, nil)
		s.Handle(r)
		nc := slowlink.Conn{Conn: serve(t, s).dial(), BytesPerSecond: 40_000 / 8}
		defer nc.Close()
		request := kmsg.NewRequestFormatter().AppendRequest(nil, &kmsg.SASLAuthenticateRequest{SASLAuthBytes: make([]byte, 700_000)}, 1)
		if _, err := nc.Write(request); err != nil {
			t.Fatal(err)
		}
		readResponse(t, nc)
		nc.Write(request[:100_000])
		stopped := time.Now()
		if _, err := nc.Read(make([]byte, 1)); err == nil || time.Since(stopped) > ServerFrameTimeout {
			t.Errorf("got %v after %s, want a closed connection within %s", err, time.Since(stopped), ServerFrameTimeout)
		}
	})
}
