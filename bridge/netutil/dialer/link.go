package dialer

import (
	"time"

	"cistern/bridge/netutil/progress"
)

// minQueueing is the smallest delay that counts as queueing on the link. Delayed ACKs can account for up to
// half of it.
const minQueueing = 100 * time.Millisecond

// Link is a snapshot of the link, as seen by the connections of a Dialer.
type Link struct {
	// Silence is how long TCP has been waiting for an acknowledgment without a packet arriving on any
	// connection. It stays short on a slow link, however long a message takes. It is always 0 outside Linux,
	// and says nothing about the link beyond a proxy.
	Silence time.Duration
	// HeardAt is when the upstream last sent data, or closed or rejected a connection. It is zero if it never
	// has.
	HeardAt time.Time
	// AskedAt is the time of the first dial or write after HeardAt, or zero if there was none. It persists
	// after the connection closes. Not every write gets a response, so the caller has to know whether one is
	// due.
	AskedAt time.Time
	// RoundTrip is the shortest time that the first request on any open connection took, or 0 if unknown.
	// Unlike TCP's own measurement, it includes the link beyond a proxy.
	RoundTrip time.Duration
	// Saturated is true if bytes are queueing in the kernel or on the link even though the peer could
	// accept them.
	Saturated bool
	// Delivered is the number of bytes that the peers have acknowledged at the TCP level on the open
	// connections. Unlike Traffic, it increases steadily during a long write. It is always 0 outside Linux.
	Delivered int64
	// Closed is true if the upstream has responded before, but no connection is open now.
	Closed bool
}

// Link returns the current state of the link.
func (d *Dialer) Link() Link {
	d.mu.Lock()
	defer d.mu.Unlock()
	l := Link{HeardAt: d.heardAt, AskedAt: d.askedAt, Closed: len(d.open) == 0 && !d.heardAt.IsZero()}
	var sockets []socketState
	for c := range d.open {
		s := progress.Of(c.Conn)
		sockets = append(sockets, socketState{s, c.pendingSince})
		l.Delivered += int64(s.Acked)
		l.Saturated = l.Saturated || isSaturated(s)
		if c.roundTrip > 0 && (l.RoundTrip == 0 || c.roundTrip < l.RoundTrip) {
			l.RoundTrip = c.roundTrip
		}
	}
	l.Silence = silence(sockets, d.heardAt, time.Now())
	return l
}

type socketState struct {
	progress.State
	pendingSince time.Time // as in conn
}

// silence computes Link.Silence.
func silence(sockets []socketState, heardAt, now time.Time) time.Duration {
	var longestWait time.Duration
	quiet := now.Sub(heardAt)
	for _, s := range sockets {
		quiet = min(quiet, now.Sub(s.AckAt))
		if s.AwaitsAck {
			longestWait = max(longestWait, now.Sub(s.pendingSince))
		}
	}
	return max(0, min(longestWait, quiet))
}

func isSaturated(s progress.State) bool {
	if !s.AwaitsAck || s.Blocked {
		return false
	}
	return s.Unsent > 0 || s.Queueing >= minQueueing
}

func (d *Dialer) recordRequest(now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.askedAt.IsZero() {
		d.askedAt = now
	}
}

func (d *Dialer) recordResponse(now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.heardAt = now
	d.askedAt = time.Time{}
}
