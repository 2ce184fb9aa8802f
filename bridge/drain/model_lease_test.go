package drain

import (
	"context"
	"fmt"
	"time"

	"cistern/bridge/drain/lease"
)

// lease waits for a flow's lease and then looks up its position, as kafkasink does.
func (s *modelSink) lease(ctx context.Context, c *Cursor, opts OpenOptions, up Upstream) (*lease.Lease, error) {
	logging := OpenOptions{Locate: func(ctx context.Context, up Upstream) error { return s.locate(ctx, c, opts, up) }}
	return logging.LocateLeased(ctx, c, up, func() (*lease.Lease, error) {
		flow := fmt.Sprint(c.Producer)
		return s.leases.Acquire(ctx, flow, "", modelRegister{s, flow}, s.background, opts.OnWait)
	})
}

func (s *modelSink) background(run func(context.Context)) error {
	s.c.mu.Lock()
	ctx := s.running
	s.c.mu.Unlock()
	s.renewals.Go(func() { time.Sleep(renewalDelay); run(ctx) })
	return nil
}

// withLease returns a done function that also reports the result to the lease.
func (m *modelSender) withLease(next int64, done func(int64, error)) func(int64, error) {
	m.lease.Sent()
	return func(upstreamOffset int64, err error) {
		switch {
		case err == nil:
			m.lease.Acked(lease.Mark{Position: next, UpstreamOffset: upstreamOffset, Anchored: true})
		case err == errCut:
			m.lease.ResponseLost()
		default:
			m.lease.Rejected()
		}
		done(upstreamOffset, err)
	}
}

// modelRegister stores the entry of a flow's lease.
type modelRegister struct {
	s    *modelSink
	flow string
}

func (modelRegister) Connect(context.Context) error { return nil }

func (r modelRegister) Read(context.Context) (lease.Entry, error) {
	r.s.c.mu.Lock()
	defer r.s.c.mu.Unlock()
	if r.s.dead {
		return lease.None, errCut
	}
	if e, ok := r.s.c.entries[r.flow]; ok {
		return e, nil
	}
	return lease.None, nil
}

func (r modelRegister) Write(_ context.Context, e lease.Entry) error {
	r.s.c.mu.Lock()
	defer r.s.c.mu.Unlock()
	if r.s.dead {
		return errCut
	}
	r.s.c.entries[r.flow] = e
	return nil
}

// stepExpire makes the broker drop expired producers.
func (s *simulation) stepExpire() {
	s.broker.mu.Lock()
	defer s.broker.mu.Unlock()
	s.broker.expire()
}

// age returns the age of the next records.
func (s *simulation) age() time.Duration {
	if !s.plan.backlogs {
		return 0
	}
	return []time.Duration{0, 11 * time.Hour, 13 * time.Hour, 30 * time.Hour, 8 * 24 * time.Hour}[s.rng.IntN(5)]
}
