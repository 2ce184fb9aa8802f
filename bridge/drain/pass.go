package drain

import (
	"time"

	"cistern/bridge/drain/pace"
	"cistern/gossip/retry"
)

// passRequest is a flow's request to the limiter for its next piece.
type passRequest struct {
	pass  *pace.Pass // nil: not requested
	asked time.Time  // when the pass was requested
}

// granted returns a channel that is closed when the piece may leave. It returns nil if the piece may leave now, or
// if no pass was requested.
func (g *passRequest) granted() <-chan struct{} {
	if g.pass == nil || g.open() {
		return nil
	}
	return g.pass.Granted()
}

func (g *passRequest) open() bool { return retry.IsReady(g.pass.Granted()) }

// use returns the pass for the piece that leaves now. The next piece needs another one.
func (g *passRequest) use() *pace.Pass {
	p := g.pass
	g.pass = nil
	return p
}

func (g *passRequest) cancel() {
	if g.pass != nil {
		g.pass.Cancel()
		g.pass = nil
	}
}

// mayPass reports whether the next piece may leave. It requests a pass if there is none.
func (s *attempt) mayPass() bool {
	if s.d.cfg.Limiter == nil {
		return true
	}
	if s.request.pass == nil {
		s.request.pass = s.d.cfg.Limiter.Ask(pace.Class{Lane: s.d.cfg.LaneOf(s.id.Stream), Backfill: s.kind == Backfill}, len(s.ready.bytes))
		s.request.asked = time.Now()
	}
	return s.request.open()
}
