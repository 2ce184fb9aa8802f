package mqttsink

import (
	"sync"
	"time"

	"cistern/bridge/drain"
	mqttmessage "cistern/bridge/mqtt/message"
)

// retainRetry is the time after which the retain flag is tried again at a broker that seemed to reject it.
const retainRetry = time.Hour

// retainSupport learns whether a broker rejects retained messages without announcing that. It can't announce it with MQTT 3.1.1, or if
// the reason is its policy, as at AWS IoT Core. So until the broker has accepted a retained message, a record that has failed is
// sent without the flag. If the broker accepts it then, the flag stays off for retainRetry, and the status shows drain.NoRetain.
type retainSupport struct {
	mu       sync.Mutex
	isProven bool      // the broker has accepted a retained message
	offUntil time.Time // zero while the flag is on
}

// mayRetain reports whether messages may have the retain flag now.
func (c *conn) mayRetain(now time.Time) bool {
	r := &c.sink.retain
	r.mu.Lock()
	defer r.mu.Unlock()
	return c.sink.cfg.Retain && c.retains && !now.Before(r.offUntil)
}

// noteRetain updates retainSupport: the broker has accepted the retain flag, or has shown that it does not.
func (s *Sink) noteRetain(isAccepted bool) {
	r := &s.retain
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case !isAccepted:
		r.isProven, r.offUntil = false, time.Now().Add(retainRetry)
		s.fallbacks.Set(drain.NoRetain, "", "the broker rejects retained messages, so they are sent without the retain flag; allow them, or set retain = false in [uplink.mqtt]")
	case !r.isProven:
		r.isProven, r.offUntil = true, time.Time{}
		s.fallbacks.Clear(drain.NoRetain, "")
	}
}

func (r *retainSupport) proven() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.isProven
}

// shouldRetain reports whether the message of a record gets the retain flag, and sets f.triesWithoutRetain. It is called
// right before the message is written.
func (p *publisher) shouldRetain(r *record, f *flight) bool {
	s := p.conn.sink
	if !mqttmessage.IsRetained(&r.Record) || mqttmessage.IsCopy(&r.Record) || !p.conn.mayRetain(time.Now()) {
		return false
	}
	local := mqttmessage.TopicOf(&r.Record)
	if !s.cfg.isBridge() && f.topic != s.replaceSpaces(s.cfg.Prefix+local) { // several topics may share a key
		return false
	}
	if p.mayBeOvertaken && !s.cfg.IsCurrent(local, r.Value) {
		return false
	}
	hasFailed := r.Alone || f.mode == delayed
	f.triesWithoutRetain = hasFailed && !s.retain.proven()
	return !f.triesWithoutRetain
}
