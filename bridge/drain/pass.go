package drain

import (
	"time"

	"cistern/bridge/drain/pace"
	"cistern/gossip/base/retry"
)

// passRequest is a flow's request to the limiter for its next piece.
type passRequest struct {
	pass  *pace.Pass // nil: not requested
	asked time.Time  // when the pass was requested
}

// granted returns a channel that is closed when the piece may leave. It returns nil if the piece may leave now, or
// if no pass was requested.
func (r *passRequest) granted() <-chan struct{} {
	if r.pass == nil || r.open() {
		return nil
	}
	return r.pass.Granted()
}

func (r *passRequest) open() bool { return retry.IsReady(r.pass.Granted()) }

// use returns the pass for the piece that leaves now. The next piece needs another one.
func (r *passRequest) use() *pace.Pass {
	p := r.pass
	r.pass = nil
	return p
}

func (r *passRequest) cancel() {
	if r.pass != nil {
		r.pass.Cancel()
		r.pass = nil
	}
}

// mayPass reports whether the next piece may leave. Without a pass, it requests one from the limiter.
func (a *attempt) mayPass() bool {
	if a.d.cfg.Limiter == nil {
		return true
	}
	if a.request.pass == nil {
		a.request.pass = a.d.cfg.Limiter.Ask(pace.Class{Lane: a.d.cfg.LaneOf(a.id.Stream), Backfill: a.kind == Backfill}, len(a.ready.bytes))
		a.request.asked = time.Now()
	}
	return a.request.open()
}
