package mqtt

import (
	"errors"
	"maps"
	"sync"
	"time"

	"cistern/bridge/mqtt/packet"
)

// The specification requires the server to close the connection after an invalid PUBLISH. A client with a
// session then reconnects and resends the same PUBLISH ahead of all its other messages. To break that loop, a
// repeated invalid PUBLISH leaves the connection open, and is rejected like any other message that cannot be
// stored.

const (
	maxRepeats    = 3               // without DUP, which some libraries never set, the third identical PUBLISH counts as a repeat
	repeatsWithin = 2 * time.Minute // maximum time between two repeats
	maxBroken     = 256             // entries across all clients
)

// brokenPublishes tracks recent PUBLISH packets that violated the specification.
type brokenPublishes struct {
	mu  sync.Mutex
	all map[brokenPublish]*repeats
}

// brokenPublish identifies an invalid PUBLISH.
type brokenPublish struct {
	session string // conn.sessionKey
	flags   byte
	length  int
	content uint32 // excludes the packet ID, which may change when resent; 0 if unknown
}

type repeats struct {
	count int
	last  time.Time
}

// isRepeat records a PUBLISH and reports whether it is a repeat.
func (b *brokenPublishes) isRepeat(sessionKey string, h packet.Header, content uint32) bool {
	if h.Flags&packet.FlagDup != 0 {
		return true
	}
	key := brokenPublish{session: sessionKey, flags: h.Flags, length: h.Length, content: content}
	now := time.Now()
	b.mu.Lock()
	defer b.mu.Unlock()
	r := b.all[key]
	if r == nil || now.Sub(r.last) > repeatsWithin {
		b.makeRoom(now)
		r = &repeats{}
		b.all[key] = r
	}
	r.count++
	r.last = now
	return r.count >= maxRepeats
}

// makeRoom frees space in a full table by removing the expired entries, or all entries if none has expired.
func (b *brokenPublishes) makeRoom(now time.Time) {
	if b.all == nil {
		b.all = map[brokenPublish]*repeats{}
	}
	if len(b.all) < maxBroken {
		return
	}
	maps.DeleteFunc(b.all, func(_ brokenPublish, r *repeats) bool { return now.Sub(r.last) > repeatsWithin })
	if len(b.all) >= maxBroken {
		clear(b.all)
	}
}

// isTolerated reports whether an invalid PUBLISH should be rejected without closing the connection. If so, p
// contains its topic, packet ID and payload.
func (c *conn) isTolerated(err error, p *packet.Publish, h packet.Header, body []byte) bool {
	if err == packet.ErrNoMemory { // it may be accepted later
		return false
	}
	if !p.DecodePartial(c.version, body) {
		return false
	}
	rest := body[2+len(p.Topic):]
	if p.QoS > 0 {
		rest = rest[2:]
	}
	return h.Truncated || c.s.broken.isRepeat(c.sessionKey, h, contentOf(p.Topic, rest))
}

// isCut reports whether an oversized packet should be read to its end and then rejected. Otherwise the
// connection is closed, which is what happens to an MQTT 5 client the first time, since it knows the Maximum
// Packet Size.
func (c *conn) isCut(h packet.Header, err error) bool {
	if c.version == 0 || h.Type != packet.TypePublish {
		return false
	}
	var wrong *packet.Error
	oversized := errors.As(err, &wrong) && wrong.Reason == packet.PacketTooLarge
	if !oversized {
		return false
	}
	return c.version != packet.V5 || c.s.broken.isRepeat(c.sessionKey, h, 0)
}
