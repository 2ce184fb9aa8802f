package admin

import (
	"context"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"cistern/gossip/base/fault"
	"cistern/gossip/base/quota"
)

// evictionGrace is how long an evicted request has for telling its client why it ends. Tests change it.
var evictionGrace = time.Second

var (
	errTooManyTails = fault.Unavailable.Errorf("too many tails are running; stop one of them first")
	errEvicted      = fault.Unavailable.Errorf("this request was ended in favor of another user's, because you had the most running")
)

// claimFor returns a request's claim on a limited resource, and a context that ends with errEvicted if the
// claim is evicted.
func claimFor(w http.ResponseWriter, r *http.Request) (quota.Claim, context.Context) {
	ctx, cancel := context.WithCancelCause(r.Context())
	claim := quota.Claim{Size: 1, Evict: func() {
		cancel(errEvicted)
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(evictionGrace)) // its client may have stopped reading
	}}
	from, err := netip.ParseAddrPort(r.RemoteAddr)
	switch v := viewerOf(r); {
	case v != nil:
		claim.Principal = quota.PrincipalFor(v.user, from.Addr())
		claim.Name = from.Addr().String() // several hosts may share a user
	case err == nil: // all clients of the site port count as one, so that together they can't displace those of the socket
		claim.Principal.Address = "site port"
	}
	return claim, ctx
}

// orEvicted returns errEvicted if that has ended ctx, and otherwise err.
func orEvicted(ctx context.Context, err error) error {
	if context.Cause(ctx) == errEvicted {
		return errEvicted
	}
	return err
}

// exportPause is how long an operator's export waits for its reader, which may be a pager. See tailLimit for stalled ones.
const exportPause = time.Hour

// extendWriteDeadline allows timeout for the next write, unless ctx has ended.
func extendWriteDeadline(ctx context.Context, w http.ResponseWriter, timeout time.Duration) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return http.NewResponseController(w).SetWriteDeadline(time.Now().Add(timeout))
}

// tailLimit limits a group of clients to maxTails. A tail can last for hours, so a further one does not wait:
// it evicts the oldest tail of the principal that has the most, or is rejected. The zero value is ready for use.
type tailLimit struct {
	mu      sync.Mutex
	running []*quota.Claim // oldest first
}

// tailLimitFor returns the limit that a request's tail counts against. A quota alone would let a few devices,
// with one tail each, lock out the people who run the site.
func (s *Server) tailLimitFor(r *http.Request) *tailLimit {
	switch v := viewerOf(r); {
	case v == nil:
		return &s.adminTails
	case v.mayAct():
		return &s.actorTails
	}
	return &s.viewerTails
}

// admit reports whether a tail may start. If so, the caller must call release when it ends.
func (l *tailLimit) admit(wanted *quota.Claim) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	var held []quota.Claim
	for i, tail := range l.running {
		c := *tail
		c.Rank = int64(-1 - i) // below the new claim, which is rejected first
		c.Evict = func() {
			l.remove(tail)
			tail.Evict()
		}
		held = append(held, c)
	}
	limit := quota.Limit{Max: maxTails}
	if !limit.Admit(*wanted, slices.Values(held)) {
		return false
	}
	l.running = append(l.running, wanted)
	return true
}

func (l *tailLimit) release(tail *quota.Claim) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.remove(tail)
}

func (l *tailLimit) remove(tail *quota.Claim) {
	l.running = slices.DeleteFunc(l.running, func(c *quota.Claim) bool { return c == tail })
}
