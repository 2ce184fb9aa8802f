package peer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"

	"cistern/gossip/metadata"
	"cistern/segstore/replica"
)

// Protocol is the name under which this protocol is registered on the site port.
const Protocol = "cistern-kafka/1"

// Config configures [Peers].
type Config struct {
	Name string // this gateway's name, for the other gateways' logs
	// Dial opens a TLS connection to the site port at addr for the given protocol.
	Dial func(ctx context.Context, addr, protocol string) (net.Conn, error)
	// OnReset is called when a gateway closes or refuses a connection, which suggests that it has stopped. It
	// is not called after a timeout. It must not block, and may be nil.
	OnReset func(to metadata.Member, err error)
	// CheckLarge is called for batches larger than metadata.MaxClientBatchBytes, and returns an error if the
	// gateway does not accept that size. It must not block, and may be nil.
	CheckLarge func(gateway string, batchBytes int) error
	Logger     *slog.Logger
}

// Peers manages the connections to the other gateways and implements [replica.Peers]. It is usable from New
// until Run returns.
type Peers struct {
	cfg    Config
	ctx    context.Context // canceled when Run stops
	cancel context.CancelFunc
	work   sync.WaitGroup // goroutines of all remotes

	mu      sync.Mutex
	remotes map[metadata.NodeID]*remote
}

var _ replica.Peers = (*Peers)(nil)

var errStopped = errors.New("this gateway is stopping")

// New returns a Peers. It connects to each gateway on first use.
func New(cfg Config) *Peers {
	p := &Peers{cfg: cfg, remotes: map[metadata.NodeID]*remote{}}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	return p
}

// Run blocks until ctx is canceled. It then waits until every Append has completed and every connection is
// closed, and returns nil.
func (p *Peers) Run(ctx context.Context) error {
	<-ctx.Done()
	p.mu.Lock()
	p.cancel()
	for id := range p.remotes {
		p.drop(id)
	}
	p.mu.Unlock()
	p.work.Wait()
	return nil
}

// Produce queues batches for a leader, in order, and returns immediately (see [replica.Peers]). Each batch
// completes with the leader's result, with [replica.ErrTooLarge] if the leader does not accept its size, or
// with [replica.ErrUnreachable] if the outcome is unknown.
func (p *Peers) Produce(to metadata.Member, batches []*replica.Append) {
	p.mu.Lock()
	defer p.mu.Unlock()
	r := p.remote(to)
	if r == nil {
		go reject(batches, unreachable(to, errStopped))
		return
	}
	r.sender.add(batches)
}

// Drop closes the connections to a gateway that is down or has been removed from the site. All requests to it
// fail immediately with [replica.ErrUnreachable]. The next call reconnects.
func (p *Peers) Drop(id metadata.NodeID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.drop(id)
}

func (p *Peers) drop(id metadata.NodeID) {
	if r := p.remotes[id]; r != nil {
		r.cancel()
		delete(p.remotes, id)
	}
}

// remote returns the connections to a gateway, or nil if Run has stopped. If to has a newer incarnation or a
// new address, the previous connections are replaced. If it has an older incarnation, the caller gets the
// current connections and the leader validates the request.
func (p *Peers) remote(to metadata.Member) *remote {
	if p.ctx.Err() != nil {
		return nil
	}
	r := p.remotes[to.ID]
	if r != nil {
		outdated := to.Incarnation < r.to.Incarnation
		same := to.Incarnation == r.to.Incarnation && to.Address == r.to.Address
		if outdated || same {
			return r
		}
	}
	p.drop(to.ID)
	r = newRemote(p, to)
	p.remotes[to.ID] = r
	p.work.Go(r.run)
	return r
}

// reject completes batches with err. It is for batches that were never sent or got no response.
func reject(batches []*replica.Append, err error) {
	for _, a := range batches {
		finish(a, -1, err)
	}
}

// finish sets the result of a and calls a.Done.
func finish(a *replica.Append, base int64, err error) {
	a.BaseOffset = base
	a.Err = err
	a.Done(a)
}

// unreachable wraps cause in replica.ErrUnreachable.
func unreachable(to metadata.Member, cause error) error {
	return fmt.Errorf("%w: gateway %s (%s): %w", replica.ErrUnreachable, to.Name, to.Address, cause)
}
