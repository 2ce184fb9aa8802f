package pace

import "time"

// Pass is a request for uplink bandwidth.
type Pass struct {
	granted chan struct{}
	limiter *Limiter // nil if it was made on a nil Limiter
	class   *class
	bytes   int
	state   passState // guarded by limiter.mu
	atSend  sendState // set when the bytes are granted
}

type passState uint8

const (
	waiting passState = iota
	granted
	ended // by Done, Lost or Cancel
)

// closedChan is the channel of a reservation that is granted immediately.
var closedChan = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

// nilLimiterPass is the reservation that a nil Limiter returns.
var nilLimiterPass = &Pass{granted: closedChan}

// Ask requests n bytes. The caller must eventually call Done, Lost or Cancel on the result.
func (l *Limiter) Ask(c Class, n int) *Pass {
	if l == nil {
		return nilLimiterPass
	}
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	p := &Pass{limiter: l, class: l.class(c), bytes: n}
	l.poll(now, false)
	p.class.push(p)
	l.serve(now)
	if p.state == granted {
		p.granted = closedChan
	} else {
		p.granted = make(chan struct{})
	}
	return p
}

// Granted returns a channel that is closed when the bytes may be sent.
func (p *Pass) Granted() <-chan struct{} { return p.granted }

// Done reports that the upstream has responded.
func (p *Pass) Done() { p.end(true, false) }

// Lost reports that the bytes were sent but no response will arrive.
func (p *Pass) Lost() { p.end(false, false) }

// Cancel withdraws the request, or gives back bytes that were granted but not sent. Only the first call to
// Done, Lost or Cancel has any effect.
func (p *Pass) Cancel() { p.end(false, true) }

func (p *Pass) end(answered, unsent bool) {
	g := p.limiter
	if g == nil {
		return
	}
	now := time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	switch p.state {
	case waiting:
		p.class.remove(p)
	case granted:
		g.removeInflight(p, now, answered)
		if unsent {
			g.refund(p)
		}
		g.refill(now)
		g.chargeWire()
	}
	p.state = ended
	g.serve(now)
}

func (l *Limiter) grant(p *Pass, now time.Time) {
	l.charge(p.class, p.bytes)
	l.addInflight(p, now)
	l.count(int64(p.bytes))
	p.class.sent += int64(p.bytes)
	p.class.recent += float64(p.bytes)
	l.wire.excess -= int64(p.bytes)
	p.state = granted
	if p.granted != nil {
		close(p.granted)
	}
}

// refund reverses the charge for bytes that were not sent.
func (l *Limiter) refund(p *Pass) {
	p.class.deficit -= float64(p.bytes)
	p.class.sent -= int64(p.bytes)
	l.wire.excess += int64(p.bytes)
	l.count(-int64(p.bytes))
}
