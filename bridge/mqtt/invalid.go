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
	maxRepeats          = 3               // without DUP, which some libraries never set, the third identical PUBLISH counts as a repeat
	repeatWindow        = 2 * time.Minute // maximum time between two repeats
	maxInvalidPublishes = 256             // entries across all clients
)

// invalidPublishes tracks recent PUBLISH packets that violated the specification.
type invalidPublishes struct {
	mu  sync.Mutex
	all map[invalidPublish]*repeats
}

// invalidPublish identifies an invalid PUBLISH.
type invalidPublish struct {
	session  string // conn.sessionKey
	flags    byte
	length   int
	checksum uint32 // excludes the packet ID, which may change when resent; 0 if unknown
}

type repeats struct {
	count int
	last  time.Time
}

// isRepeat records a PUBLISH and reports whether it is a repeat.
func (p *invalidPublishes) isRepeat(sessionKey string, h packet.Header, checksum uint32) bool {
	if h.Flags&packet.FlagDup != 0 {
		return true
	}
	key := invalidPublish{session: sessionKey, flags: h.Flags, length: h.Length, checksum: checksum}
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	r := p.all[key]
	if r == nil || now.Sub(r.last) > repeatWindow {
		p.prune(now)
		r = &repeats{}
		p.all[key] = r
	}
	r.count++
	r.last = now
	return r.count >= maxRepeats
}

// prune frees space in a full table by removing the expired entries, or all entries if none has expired.
func (p *invalidPublishes) prune(now time.Time) {
	if p.all == nil {
		p.all = map[invalidPublish]*repeats{}
	}
	if len(p.all) < maxInvalidPublishes {
		return
	}
	maps.DeleteFunc(p.all, func(_ invalidPublish, r *repeats) bool { return now.Sub(r.last) > repeatWindow })
	if len(p.all) >= maxInvalidPublishes {
		clear(p.all)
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
	return h.Truncated || c.s.invalid.isRepeat(c.sessionKey, h, contentChecksum(p.Topic, rest))
}

// shouldTruncate reports whether an oversized packet should be read to its end and then rejected. Otherwise the
// connection is closed, which is what happens to an MQTT 5 client the first time, since it knows the Maximum
// Packet Size.
func (c *conn) shouldTruncate(h packet.Header, err error) bool {
	if c.version == 0 || h.Type != packet.TypePublish {
		return false
	}
	if wrong, ok := errors.AsType[*packet.Error](err); !ok || wrong.Reason != packet.PacketTooLarge {
		return false
	}
	return c.version != packet.V5 || c.s.invalid.isRepeat(c.sessionKey, h, 0)
}
