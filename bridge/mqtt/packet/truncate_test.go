package packet

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"testing"
	"testing/iotest"
)

// An oversized packet is consumed without being buffered in full. Next returns its first part, and then the
// following packet intact.
func TestTruncate(t *testing.T) {
	const maxSize = 64 << 10
	for seed := range uint64(40) {
		rng := rand.New(rand.NewPCG(seed, 5))
		large := Publish{QoS: 1, PacketID: 7, Topic: []byte("a/b"), Payload: make([]byte, maxSize+rng.IntN(1<<20))}
		if seed%4 == 0 {
			large.Topic = bytes.Repeat([]byte("t"), 60_000)
		}
		for i := range large.Payload {
			large.Payload[i] = byte(i * 7)
		}
		last := Publish{QoS: 1, PacketID: 8, Topic: []byte("c"), Payload: []byte("next")}
		input := last.AppendTo(large.AppendTo(nil, V311), V311)
		var src io.Reader = &chunks{input, 1 + rng.IntN(20_000)}
		if seed%2 == 0 {
			src = iotest.TimeoutReader(src)
		}
		r := NewReader(src, maxSize, nil)

		h, body := readOrTruncate(t, r)
		var p Publish
		if err := p.Decode(V311, h.Flags, body); err != nil || !h.Truncated {
			t.Fatalf("seed %d: %v, cut %v, want true", seed, err, h.Truncated)
		}
		if p.PacketID != 7 || !bytes.Equal(p.Topic, large.Topic) || !bytes.HasPrefix(large.Payload, p.Payload) {
			t.Errorf("seed %d: got packet id %d, a topic of %d bytes and %d bytes of payload, want 7, %d bytes, and the start of the payload",
				seed, p.PacketID, len(p.Topic), len(p.Payload), len(large.Topic))
		}
		if len(r.buf) > 2*maxSize {
			t.Errorf("seed %d: a buffer of %d bytes, want at most %d", seed, len(r.buf), 2*maxSize)
		}
		h, body = readOrTruncate(t, r)
		if err := p.Decode(V311, h.Flags, body); err != nil || h.Truncated || string(p.Payload) != "next" {
			t.Errorf("seed %d: the next packet: %v, %+v", seed, err, p)
		}
	}
}

// readOrTruncate returns the next packet, truncated if it is too large.
func readOrTruncate(t *testing.T, r *Reader) (Header, []byte) {
	t.Helper()
	for {
		h, body, err := r.Next()
		var wrong *Error
		switch {
		case err == nil:
			return h, body
		case errors.As(err, &wrong) && wrong.Reason == PacketTooLarge:
			r.Truncate()
		case !errors.Is(err, iotest.ErrTimeout):
			t.Fatal(err)
		}
	}
}

func TestDecodePartial(t *testing.T) {
	for _, tc := range []struct {
		name    string
		v       Version
		qos     byte
		body    string
		ok      bool
		topic   string
		payload string
		alias   uint32
	}{
		{"wildcard", V311, 1, "\x00\x03a/#\x00\x01x", true, "a/#", "x", 0},
		{"not UTF-8", V311, 1, "\x00\x02a\xff\x00\x01x", true, "a\xff", "x", 0},
		{"no topic", V311, 0, "\x00\x00x", true, "", "x", 0},
		{"properties", V5, 1, "\x00\x01#\x00\x01\x02\x01\x01x", true, "#", "x", 0},
		{"properties beyond the end", V5, 1, "\x00\x01#\x00\x01\x09\x01\x01x", true, "#", "\x09\x01\x01x", 0},
		{"alias", V5, 1, "\x00\x01#\x00\x01\x05\x01\x01\x23\x00\x07x", true, "#", "x", 7},
		{"alias 0", V5, 1, "\x00\x01#\x00\x01\x03\x23\x00\x00x", true, "#", "x", 0},
		{"truncated alias", V5, 1, "\x00\x01#\x00\x01\x03\x23\x01", true, "#", "\x03\x23\x01", 0},
		{"packet id 0", V311, 1, "\x00\x01#\x00\x00x", false, "#", "", 0},
		{"ends in the topic", V311, 1, "\x00\x09#", false, "", "", 0},
	} {
		p := Publish{QoS: tc.qos}
		if ok := p.DecodePartial(tc.v, []byte(tc.body)); ok != tc.ok || string(p.Topic) != tc.topic || string(p.Payload) != tc.payload {
			t.Errorf("%s: got %v, topic %q, payload %q, want %v, %q, %q", tc.name, ok, p.Topic, p.Payload, tc.ok, tc.topic, tc.payload)
		}
		if alias := p.Properties.Number(TopicAlias, 0); alias != tc.alias {
			t.Errorf("%s: got alias %d, want %d", tc.name, alias, tc.alias)
		}
	}
}
