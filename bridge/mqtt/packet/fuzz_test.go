package packet

import (
	"bytes"
	"slices"
	"strings"
	"testing"
)

// FuzzDecode decodes packets of both versions, and checks that any accepted packet survives an encode/decode
// round trip.
func FuzzDecode(f *testing.F) {
	for _, s := range samples() {
		f.Add(s.b)
	}
	f.Add([]byte("\x20\x02\x01\x87")) // a CONNACK of MQTT 3.1.1 with a reason code of MQTT 5
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, v := range []Version{V311, V5} {
			once, err := decode(v, b)
			if err != nil {
				continue
			}
			twice, err := decode(v, once)
			if err != nil || !bytes.Equal(once, twice) {
				t.Fatalf("%s: % x\nfirst  % x\nsecond % x, %v", v, b, once, twice, err)
			}
		}
	})
}

// FuzzReader checks that the packets do not depend on the read sizes, and that the buffer is at most twice
// the size of the received data.
func FuzzReader(f *testing.F) {
	f.Add([]byte("\x30\x03\x00\x01a\xc0\x00"), 3)
	f.Add([]byte("\x30\x80\x80\x30abc"), 0) // too large
	f.Fuzz(func(t *testing.T, b []byte, chunk int) {
		chunk = 1 + max(0, chunk%64)
		whole := NewReader(bytes.NewReader(b), 1<<16, nil)
		chunked := NewReader(&chunks{b, chunk}, 1<<16, nil)
		for {
			h, body, err := whole.Next()
			h2, body2, err2 := chunked.Next()
			if err != nil { // the body of an oversized packet is whatever had been received so far
				n := min(len(body), len(body2))
				body, body2 = body[:n], body2[:n]
			}
			if h != h2 || !bytes.Equal(body, body2) || (err == nil) != (err2 == nil) {
				t.Fatalf("single read: %v % x %v; read in chunks: %v % x %v", h, body, err, h2, body2, err2)
			}
			if len(chunked.buf) > max(minBufferSize, 2*len(b), maxBufferSize) {
				t.Fatalf("a buffer of %d bytes for %d received bytes", len(chunked.buf), len(b))
			}
			if err != nil {
				return
			}
		}
	})
}

// chunks is a reader that returns at most n bytes per call.
type chunks struct {
	b []byte
	n int
}

func (c *chunks) Read(p []byte) (int, error) {
	n := copy(p[:min(len(p), c.n)], c.b)
	c.b = c.b[n:]
	if n == 0 {
		return 0, bytes.ErrTooLarge
	}
	return n, nil
}

// FuzzMatch compares Match with matchLevels, and checks Overlap.
func FuzzMatch(f *testing.F) {
	f.Add("a/+/#", "a/b", "a/#")
	f.Fuzz(func(t *testing.T, filter, topic, other string) {
		if !ValidFilter(filter) || !ValidTopic(topic) {
			return
		}
		got := Match(filter, topic)
		if want := matchLevels(filter, topic); got != want {
			t.Fatalf("Match(%q, %q) = %v, want %v", filter, topic, got, want)
		}
		if got != Match(filter, []byte(topic)) {
			t.Fatalf("Match(%q, %q) differs for a string and for bytes", filter, topic)
		}
		if ValidFilter(other) && got && Match(other, topic) && !Overlap(filter, other) {
			t.Fatalf("Overlap(%q, %q) = false, but both match %q", filter, other, topic)
		}
	})
}

// matchLevels implements Match level by level, as the specification defines it.
func matchLevels(filter, topic string) bool {
	if topic[0] == '$' && strings.ContainsAny(filter[:1], "+#") {
		return false
	}
	fs, ts := strings.Split(filter, "/"), strings.Split(topic, "/")
	if n := len(fs) - 1; fs[n] == "#" {
		if len(ts) < n {
			return false
		}
		fs, ts = fs[:n], ts[:n]
	}
	return slices.EqualFunc(fs, ts, func(f, t string) bool { return f == "+" || f == t })
}
