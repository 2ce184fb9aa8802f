package fullstack

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/replica"
)

// requestTimeout is how long a gateway waits when a request or its response is lost.
const requestTimeout = 3 * time.Second

var errNoResponse = errors.New("no response")

// reach returns the process of another gateway, or nil if p is not connected to it.
func (p *process) reach(to *gateway) *process {
	p.s.mu.Lock()
	defer p.s.mu.Unlock()
	if p.g.process != p || p.g.cut[to] || to.cut[p.g] {
		return nil
	}
	return to.process
}

func (s *site) gatewayOf(m metadata.Member) *gateway {
	return s.gateways[slices.IndexFunc(s.gateways, func(g *gateway) bool { return g.name == m.Name })]
}

// call sends a request to another gateway and returns its response.
func call[T any](ctx context.Context, p *process, to metadata.Member, serve func(context.Context, *replica.Manager) *T) (*T, error) {
	s, g := p.s, p.s.gatewayOf(to)
	if err := retry.Sleep(ctx, max(s.upTo(s.delay), time.Until(p.dialDoneAt))); err != nil {
		return nil, err
	}
	if other := p.reach(g); other != nil {
		response := serve(ctx, other.replicas)
		if retry.Sleep(ctx, s.upTo(s.delay)) == nil && p.reach(g) == other {
			return response, nil
		}
	}
	_ = retry.Sleep(ctx, requestTimeout)
	return nil, errNoResponse
}

// Fetch, Recall, Read and Produce implement replica.Peers.
func (p *process) Fetch(ctx context.Context, to metadata.Member, r *replica.FetchRequest) (*replica.FetchResponse, error) {
	return call(ctx, p, to, func(ctx context.Context, m *replica.Manager) *replica.FetchResponse { return m.Fetch(ctx, r) })
}

func (p *process) RepairFetch(ctx context.Context, to metadata.Member, r *replica.RepairFetchRequest) (*replica.RepairFetchResponse, error) {
	return call(ctx, p, to, func(_ context.Context, m *replica.Manager) *replica.RepairFetchResponse { return m.RepairFetch(r) })
}

func (p *process) Read(ctx context.Context, to metadata.Member, r *replica.ReadRequest) (*replica.ReadResponse, error) {
	return call(ctx, p, to, func(ctx context.Context, m *replica.Manager) *replica.ReadResponse { return m.Read(ctx, r) })
}

func (p *process) Produce(to metadata.Member, batches []*replica.Append) {
	g := p.s.gatewayOf(to)
	var sent []*replica.Append
	for _, a := range batches {
		var once sync.Once
		response := func(base int64, err error) {
			once.Do(func() { a.BaseOffset, a.Err = base, err; a.Done(a) })
		}
		time.AfterFunc(requestTimeout, func() { response(-1, replica.ErrUnreachable) })
		sent = append(sent, &replica.Append{Partition: a.Partition, Batch: slices.Clone(a.Batch), Acks: a.Acks, Done: func(r *replica.Append) {
			if p.reach(g) != nil {
				time.AfterFunc(p.s.upTo(p.s.delay), func() { response(r.BaseOffset, r.Err) })
			}
		}})
	}
	time.AfterFunc(time.Until(p.nextArrival(g)), func() {
		if other := p.reach(g); other != nil {
			other.replicas.Produce(sent)
		}
	})
}

// nextArrival returns the time at which the next Produce request arrives at a gateway. Requests stay in
// order, as they would on a single connection.
func (p *process) nextArrival(to *gateway) time.Time {
	at := time.Now().Add(p.s.upTo(p.s.delay))
	p.mu.Lock()
	defer p.mu.Unlock()
	if last := p.arrivals[to]; !at.After(last) {
		at = last.Add(time.Microsecond)
	}
	p.arrivals[to] = at
	return at
}
