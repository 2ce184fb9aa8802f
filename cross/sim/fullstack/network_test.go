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

// reach returns the process of a gateway, or nil if it would not respond to p now.
func (p *process) reach(to *gateway) *process {
	other := p.link(to)
	if other == nil || other.pause.isActive() || p.pause.isActive() {
		return nil
	}
	return other
}

// awaitLink is like reach, but waits while one of the two processes is paused, or until ctx is canceled.
func (p *process) awaitLink(ctx context.Context, to *gateway) *process {
	for other := p.link(to); other != nil && p.link(to) == other; {
		paused := max(p.pause.remaining(), other.pause.remaining())
		if paused <= 0 {
			return other
		}
		if retry.Sleep(ctx, paused) != nil {
			break
		}
	}
	return nil
}

// link returns the process of a gateway, or nil if p is not connected to it.
func (p *process) link(to *gateway) *process {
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
	if other := p.awaitLink(ctx, g); other != nil {
		response := serve(ctx, other.replicas)
		if retry.Sleep(ctx, s.upTo(s.delay)) == nil && p.awaitLink(ctx, g) == other {
			return response, nil
		}
	}
	_ = retry.Sleep(ctx, requestTimeout)
	return nil, errNoResponse
}

// Fetch, RepairFetch, Read and Produce implement replica.Peers.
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
	var server *process
	var sent []*replica.Append
	for _, a := range batches {
		var once sync.Once
		response := func(base int64, err error) {
			once.Do(func() { a.BaseOffset, a.Err = base, err; a.Done(a) })
		}
		time.AfterFunc(p.s.produceTimeout(), func() { response(-1, replica.ErrUnreachable) })
		sent = append(sent, &replica.Append{Partition: a.Partition, Batch: slices.Clone(a.Batch), Acks: a.Acks, Done: func(r *replica.Append) {
			if server != p.link(g) {
				return
			}
			time.AfterFunc(p.s.upTo(p.s.delay), func() {
				server.pause.wait()
				p.pause.wait()
				response(r.BaseOffset, r.Err)
			})
		}})
	}
	previous, arrived := p.nextArrival(g)
	time.AfterFunc(p.s.upTo(p.s.delay), func() {
		defer close(arrived)
		if previous != nil {
			<-previous
		}
		if server = p.awaitLink(p.ctx, g); server != nil {
			server.replicas.Produce(sent)
		}
	})
}

// produceTimeout leaves time for the commit. Package peer waits longer still.
func (o options) produceTimeout() time.Duration { return requestTimeout + o.slowestCommit() }

// nextArrival keeps the Produce requests to a gateway in order, as a single connection would. A request waits for
// previous unless that is nil, and then closes arrived.
func (p *process) nextArrival(to *gateway) (previous, arrived chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	previous, arrived = p.arrivals[to], make(chan struct{})
	p.arrivals[to] = arrived
	return previous, arrived
}
