package mqttsink

import (
	"sync"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/record"
)

// retainRetry is how long to wait before trying the retain flag again on a broker that seemed to reject it.
const retainRetry = time.Hour

// maxDenied bounds retainSupport.denied, which is reset when it is full.
const maxDenied = 1024

// retainSupport detects a broker that rejects retained messages without announcing it. A broker can't
// announce it with MQTT 3.1.1, or when the cause is a policy, as with AWS IoT Core. So until the broker has
// accepted a retained message, a failed record is retried without the flag. If that succeeds, the flag stays
// off for retainRetry, and the status shows drain.NoRetain.
type retainSupport struct {
	mu       sync.Mutex
	accepted bool      // the broker has accepted a retained message
	offUntil time.Time // zero while the flag is on

	// denied contains the topics on which the broker has permanently denied a retained message. The value is
	// true once the topic has been tried without the flag.
	denied map[string]bool
}

// mayRetain reports whether messages may currently have the retain flag.
func (c *conn) mayRetain(now time.Time) bool {
	r := &c.sink.retain
	r.mu.Lock()
	defer r.mu.Unlock()
	return c.sink.cfg.Retain && c.retainAvailable && !now.Before(r.offUntil)
}

// recordRetainSupport records that the broker has accepted the retain flag, or has shown that it does not.
func (s *Sink) recordRetainSupport(accepted bool) {
	r := &s.retain
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case !accepted:
		r.accepted = false
		r.offUntil = time.Now().Add(retainRetry)
		r.denied = nil
		s.fallbacks.Set(drain.NoRetain, "", "the broker rejects retained messages, so they are sent without the retain flag; allow them, or set retain = false in [uplink.mqtt]")
	case !r.accepted:
		r.accepted = true
		r.offUntil = time.Time{}
		s.fallbacks.Clear(drain.NoRetain, "")
	}
}

// mayBeCause reports whether the retain flag may be why the broker permanently denied a message. If so, the
// record is retried.
func (r *retainSupport) mayBeCause(f *inflightMsg) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if f.triesWithoutRetain && r.denied != nil {
		r.denied[f.topic] = true
	}
	if !f.retained || r.accepted || r.denied[f.topic] {
		return false
	}
	if r.denied == nil || len(r.denied) >= maxDenied {
		r.denied = map[string]bool{}
	}
	r.denied[f.topic] = false
	return true
}

// shouldTryWithout reports whether a retained record should be sent without the flag, to find out whether
// that helps.
func (r *retainSupport) shouldTryWithout(f *inflightMsg) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	wasTried, denied := r.denied[f.topic]
	hasFailed := f.mode == delayed || (denied && !wasTried)
	return hasFailed && !r.accepted
}

// shouldRetain reports whether a record's message gets the retain flag, and sets f.triesWithoutRetain. It is
// called just before the message is written.
func (p *publisher) shouldRetain(r *queuedRecord, f *inflightMsg) bool {
	s := p.conn.sink
	if !r.IsRetained() || record.IsCopy(&r.Record) || !p.conn.mayRetain(time.Now()) {
		return false
	}
	local := record.TopicOf(&r.Record)
	if s.bridge == nil && f.topic != s.replaceSpaces(s.cfg.Prefix+local) { // several topics may share a key
		return false
	}
	mayBeOld := p.mayBeOvertaken || (p.reader != nil && p.brokerMayBeNewer(r, local, f.topic))
	if mayBeOld && !s.cfg.Current(local, r.Value) {
		return false
	}
	f.triesWithoutRetain = s.retain.shouldTryWithout(f)
	return !f.triesWithoutRetain
}

// brokerMayBeNewer reports whether the broker of a bridge may have a newer value than the record, which no later record
// of this partition would restore. It may be from another partition's backlog, or from the broker itself, since such
// a value is never sent back. local and remote are the record's topics.
func (p *publisher) brokerMayBeNewer(r *queuedRecord, local, remote string) bool {
	back, rule := p.reader.bridge.toLocal.Map(remote)
	isTwoWay := rule != nil && back == local
	if _, outageEnd := p.reader.progress(); r.Offset < outageEnd {
		return isTwoWay || p.reader.bridge.hasSeveralPartitions()
	}
	return isTwoWay && p.conn.receiver.HasReceivedRetained(remote)
}
