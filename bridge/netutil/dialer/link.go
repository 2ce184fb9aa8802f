package dialer

import (
	"time"

	"cistern/bridge/netutil/progress"
)

// queueingMin is the least delay that counts as a queue on the link. Delayed ACKs cause up to half of it.
const queueingMin = 100 * time.Millisecond

// Link has what the connections of a Dialer show of the link at one moment.
type Link struct {
	// Silence is how long TCP has waited for an acknowledgment while no packet has arrived on any connection. It stays short on a
	// slow link, however long a message takes. It is 0 outside Linux, and says nothing about the link behind a proxy.
	Silence time.Duration
	// HeardAt is when the upstream last sent bytes, or closed or rejected a connection; zero: never.
	HeardAt time.Time
	// AskedAt is the first dial or write after HeardAt; zero: there was none. It outlasts the connection. Not every write has a
	// response, so the caller has to know whether one is due.
	AskedAt time.Time
	// RoundTrip is the shortest time that the first request of an open connection has taken; 0: not known. Unlike TCP's
	// measurement it includes the link behind a proxy.
	RoundTrip time.Duration
	// IsSaturated is true if bytes queue for the network, in the kernel or on the link, although the peer has room for them.
	IsSaturated bool
	// Delivered is the number of bytes that TCP's peers have acknowledged on the open connections. Unlike Traffic, it
	// rises steadily during a long write. It is 0 outside Linux.
	Delivered int64
}

// Link returns the present state of the link.
func (d *Dialer) Link() Link {
	d.mu.Lock()
	defer d.mu.Unlock()
	l := Link{HeardAt: d.heardAt, AskedAt: d.askedAt}
	var sockets []socketState
	for c := range d.open {
		s := progress.Of(c.Conn)
		sockets = append(sockets, socketState{s, c.pendingSince})
		l.Delivered += int64(s.Acked)
		l.IsSaturated = l.IsSaturated || isSaturated(s)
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

// silence returns Link.Silence.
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
	if !s.AwaitsAck || s.IsBlocked {
		return false
	}
	return s.Unsent > 0 || s.Queueing >= queueingMin
}

func (d *Dialer) noteAsked(now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.askedAt.IsZero() {
		d.askedAt = now
	}
}

func (d *Dialer) noteHeard(now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.heardAt, d.askedAt = now, time.Time{}
}
