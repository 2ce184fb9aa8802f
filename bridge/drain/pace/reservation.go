package pace

import "time"

// Reservation is a request for uplink bandwidth. Ending a nil Reservation has no effect.
type Reservation struct {
	granted chan struct{}
	limiter *Limiter // nil if it was made on a nil Limiter
	class   *class
	bytes   int
	state   reservationState // guarded by limiter.mu
	atSend  sendState        // set when the bytes are granted
}

type reservationState uint8

const (
	pending reservationState = iota
	granted
	ended // by Done, Lost or Cancel
)

// closedChan is the channel of a reservation that is granted immediately.
var closedChan = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

// nilReservation is the reservation that a nil Limiter returns.
var nilReservation = &Reservation{granted: closedChan}

// Reserve requests n bytes. The caller must eventually call Done, Lost or Cancel on the result.
func (l *Limiter) Reserve(c Class, n int) *Reservation {
	if l == nil {
		return nilReservation
	}
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	p := &Reservation{limiter: l, class: l.class(c), bytes: n}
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
func (r *Reservation) Granted() <-chan struct{} { return r.granted }

// Done reports that the upstream has responded.
func (r *Reservation) Done() { r.end(true, false) }

// Lost reports that the bytes were sent but no response will arrive.
func (r *Reservation) Lost() { r.end(false, false) }

// Cancel withdraws the request, or gives back bytes that were granted but not sent. Only the first call to
// Done, Lost or Cancel has any effect.
func (r *Reservation) Cancel() { r.end(false, true) }

func (r *Reservation) end(responded, unsent bool) {
	if r == nil || r.limiter == nil {
		return
	}
	l := r.limiter
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	switch r.state {
	case pending:
		r.class.remove(r)
	case granted:
		l.removeInflight(r, now, responded)
		if unsent {
			l.refund(r)
		}
		l.refill(now)
		l.chargeWire()
	}
	r.state = ended
	l.serve(now)
}

func (l *Limiter) grant(p *Reservation, now time.Time) {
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
func (l *Limiter) refund(p *Reservation) {
	p.class.deficit -= float64(p.bytes)
	p.class.sent -= int64(p.bytes)
	l.wire.excess += int64(p.bytes)
	l.count(-int64(p.bytes))
}
