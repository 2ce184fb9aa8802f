package mqtt

import (
	"errors"
	"maps"
	"sync"
	"time"

	"cistern/bridge/mqtt/packet"
)

// The standard requires the server to close the connection after an invalid PUBLISH. A client with a session then connects,
// and sends the same PUBLISH again before all others. So when an invalid PUBLISH is repeated, the connection stays open, and
// the message is refused like others that can't be stored.

const (
	maxRepeats    = 3               // a PUBLISH without DUP counts as a repetition from the third time on; some libraries never set DUP
	repeatsWithin = 2 * time.Minute // between two repetitions
	maxBroken     = 256             // entries for all clients
)

// brokenPublishes has the recent PUBLISHes that violated the standard.
type brokenPublishes struct {
	mu  sync.Mutex
	all map[brokenPublish]*repeats
}

// brokenPublish identifies a PUBLISH.
type brokenPublish struct {
	session string // conn.sessionKey
	flags   byte
	length  int
	content uint32 // checksum without the packet id, which may change in the repetition; 0 if unknown
}

type repeats struct {
	count int
	last  time.Time
}

// isRepeat adds a PUBLISH, and reports whether it is a repetition.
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

// makeRoom removes old entries, or all if none is old.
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

// isTolerated reports whether an invalid PUBLISH is refused without closing the connection. If so, p has its topic, packet id
// and payload.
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

// isCut reports whether a too large packet is read to its end and then refused. Otherwise the connection is closed. That
// happens the first time to MQTT 5 clients, since they know the Maximum Packet Size.
func (c *conn) isCut(h packet.Header, err error) bool {
	var wrong *packet.Error
	if c.version == 0 || h.Type != packet.TypePublish || !errors.As(err, &wrong) || wrong.Reason != packet.PacketTooLarge {
		return false
	}
	return c.version != packet.V5 || c.s.broken.isRepeat(c.sessionKey, h, 0)
}
