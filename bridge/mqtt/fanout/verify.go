package fanout

import (
	"math"
	"time"
)

// A gateway that has fallen behind its site may have retained messages that the site has replaced. A new subscription
// therefore gets those of a partition only when its log is verified. It receives other messages meanwhile.

const (
	unverified     = math.MaxInt64 // an offsetWaiter.offset that is not known yet
	verifyInterval = 250 * time.Millisecond
)

// verifyAll waits for an attempt to verify each log. It takes a second one if the first had begun before a freeze.
func verifyAll(logs []Verifier) {
	for range 2 {
		var pending []<-chan struct{}
		for _, log := range logs {
			if done := log.Verify(); done != nil {
				pending = append(pending, done)
			}
		}
		for _, done := range pending {
			<-done
		}
	}
}

// isVerified reports whether the log has all records that have been acknowledged so far.
func (p *partition) isVerified() bool {
	log, mayLag := p.log.(Verifier)
	return !mayLag || log.VerifiedUntil().After(time.Now())
}

// deliverWhenVerified calls deliverLate once the log is verified. Fanout.mu must be held.
func (s *subscription) deliverWhenVerified(p *partition) {
	f := s.reader.f
	log, mayLag := p.log.(Verifier)
	if !mayLag {
		f.running.Go(func() { s.deliverLate(p) })
		return
	}
	p.removeWaiter(s)
	p.waiters = append(p.waiters, offsetWaiter{sub: s, offset: unverified, since: time.Now()})
	if !p.isVerifying {
		p.isVerifying = true
		f.running.Go(func() { f.verify(p, log) })
	}
}

// verify runs for as long as subscriptions wait for a partition to be verified.
func (f *Fanout) verify(p *partition, log Verifier) {
	for f.releaseVerified(p, log.VerifiedUntil()) {
		var again <-chan time.Time
		done := log.Verify()
		if done == nil { // it has only just tried
			again = time.After(verifyInterval)
		}
		select {
		case <-done:
		case <-again:
		case <-p.done:
			return
		}
	}
}

// releaseVerified lets the subscriptions from before until go on to wait for the index. It reports whether others remain.
func (f *Fanout) releaseVerified(p *partition, until time.Time) (othersRemain bool) {
	end := p.log.HighWatermark()
	f.mu.Lock()
	for i := range p.waiters {
		switch w := &p.waiters[i]; {
		case w.offset != unverified:
		case w.since.Before(until):
			w.offset = end
		default:
			othersRemain = true
		}
	}
	p.isVerifying = othersRemain
	f.mu.Unlock()
	p.live.wakeWaiters()
	return othersRemain
}
