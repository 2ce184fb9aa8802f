package kafka

import (
	"context"
	"encoding/binary"
	"io"
	"testing"
	"testing/synctest"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// frame returns an encoded request with the given body.
func frame(key, version int16, body ...byte) []byte {
	b := binary.BigEndian.AppendUint32(nil, uint32(8+len(body)))
	b = binary.BigEndian.AppendUint16(b, uint16(key))
	b = binary.BigEndian.AppendUint16(b, uint16(version))
	return append(append(b, 0, 0, 0, 1), body...)
}

// countingServer returns a server whose Produce and Fetch routes count the requests that they handle.
func countingServer(handled *int) *Server {
	s := NewServer(ampleLimits)
	count := func(_ context.Context, _ *ServerConn, _ kmsg.Request, respond func(kmsg.Response)) {
		*handled++
		respond(nil)
	}
	s.Handle(Route{New: kmsg.Produce.Request, Versions: VersionRange{0, 9}, MaxBytes: 1 << 20, MaxElements: 200, Serve: count})
	s.Handle(Route{New: kmsg.Fetch.Request, Versions: VersionRange{0, 12}, MaxElements: 200, Serve: count})
	return s
}

func TestMalformedRequestClosesConn(t *testing.T) {
	header := []byte{0, 1, 'c', 0} // client id, no tags
	with := func(body ...byte) []byte { return append(append([]byte{}, header...), body...) }
	produce := func(body ...byte) []byte { return with(append([]byte{0, 0, 1, 0, 0, 0, 0}, body...)...) }
	fetch := make([]byte, 12+4+1+8) // the fields before the topics
	tests := map[string][]byte{
		"unknown request":       frame(999, 0),
		"unknown version":       frame(0, 14),
		"negative version":      frame(1, -1),
		"too large":             append([]byte{0x7f, 0xff, 0xff, 0xff}, frame(0, 9)[4:]...),
		"ApiVersions too large": append([]byte{0, 1, 0, 0}, frame(18, 3)[4:]...),
		"too small":             {0, 0, 0, 7, 0, 0, 0, 9, 0, 0, 0, 1},
		"truncated client id":   frame(0, 9, 0, 9, 'c'),
		"header tags":           frame(0, 9, 0, 1, 'c', 0xff, 0xff, 0xff, 0xff, 0x0f),
		"too many topics":       frame(0, 9, produce(0xff, 0xff, 0xff, 0x07)...),
		"too many partitions":   frame(0, 9, produce(2, 2, 's', 0xff, 0xff, 0xff, 0x07)...),
		"partitions, version 8": frame(0, 8, 0, 1, 'c', 0xff, 0xff, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 1, 's', 0x7f, 0xff, 0xff, 0xff),
		"truncated records":     frame(0, 9, produce(2, 2, 's', 2, 0, 0, 0, 0, 9, 1)...),
		"too many tags":         frame(0, 9, produce(1, 0xff, 0xff, 0xff, 0xff, 0x0f)...),
		"trailing bytes":        frame(0, 9, produce(1, 0, 0)...),
		"empty":                 frame(0, 9, with()...),
		"tags in a tag":         frame(1, 12, with(append(fetch, 1, 1, 1, 1, 1, 17, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, 0xff, 0xff, 0xff, 0x0f)...)...),
	}
	for name, bytes := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				handled := 0
				nc := serve(t, countingServer(&handled)).dial()
				go nc.Write(bytes)
				if n, err := nc.Read(make([]byte, 1)); err != io.EOF {
					t.Errorf("got %d bytes, %v; want the connection closed", n, err)
				}
				if handled != 0 {
					t.Error("the request reached the handler")
				}
			})
		})
	}
}

// FuzzServer checks that no input from a client can make the server panic or hang.
func FuzzServer(f *testing.F) {
	f.Add(frame(18, 0))
	f.Add(append(frame(0, 9, 0, 1, 'c', 0, 0, 0, 1, 0, 0, 0, 0, 1, 0), frame(18, 3, 0, 1, 'c', 0)...))
	f.Fuzz(func(t *testing.T, stream []byte) {
		handled := 0
		nc := serve(t, countingServer(&handled)).dial()
		go io.Copy(io.Discard, nc)
		nc.Write(stream)
		nc.Close()
	})
}
