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

// Protocol is the name of this protocol at the site port.
const Protocol = "cistern-kafka"

// Config is the configuration of Peers.
type Config struct {
	Name string // of this gateway, for the logs of the others
	// Dial opens a TLS connection to the site port addr, for protocol.
	Dial func(ctx context.Context, addr, protocol string) (net.Conn, error)
	// OnReset is called when a gateway has closed or refused a connection, which suggests that it
	// has stopped. It is not called after a timeout. It must not block, and may be nil.
	OnReset func(to metadata.Member, err error)
	// CheckLarge returns an error if a gateway does not take a batch of this size, which is above
	// metadata.MaxClientBatchBytes. It must not block, and may be nil.
	CheckLarge func(gateway string, batchBytes int) error
	Logger     *slog.Logger
}

// Peers has the connections to the other gateways. It can be used from New until Run ends, and
// implements replica.Peers.
type Peers struct {
	cfg  Config
	ctx  context.Context // ends with Run
	end  context.CancelFunc
	work sync.WaitGroup // goroutines of all remotes

	mu      sync.Mutex
	remotes map[metadata.NodeID]*remote
}

var _ replica.Peers = (*Peers)(nil)

var errStopped = errors.New("this gateway is stopping")

// New returns Peers. It connects to a gateway only for the first call that needs it.
func New(cfg Config) *Peers {
	p := &Peers{cfg: cfg, remotes: map[metadata.NodeID]*remote{}}
	p.ctx, p.end = context.WithCancel(context.Background())
	return p
}

// Run waits until ctx ends. It returns when every Append is answered and every
// connection is closed.
func (p *Peers) Run(ctx context.Context) error {
	<-ctx.Done()
	p.mu.Lock()
	p.end()
	for id := range p.remotes {
		p.drop(id)
	}
	p.mu.Unlock()
	p.work.Wait()
	return nil
}

// Produce queues batches for a leader, in order, and returns at once; see replica.Peers.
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

// Drop closes the connections to a gateway that is dead or was removed from the site. All its
// requests are answered with ErrUnreachable at once. The next call connects again.
func (p *Peers) Drop(id metadata.NodeID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.drop(id)
}

func (p *Peers) drop(id metadata.NodeID) {
	if r := p.remotes[id]; r != nil {
		r.end()
		delete(p.remotes, id)
	}
}

// remote returns the connections to a gateway, or nil if Run has ended. If to has a newer
// incarnation or address, it replaces the former connections. If to has an older incarnation, the
// caller gets the current connections; the leader checks the request.
func (p *Peers) remote(to metadata.Member) *remote {
	if p.ctx.Err() != nil {
		return nil
	}
	r := p.remotes[to.ID]
	if r != nil && (r.to.Incarnation > to.Incarnation || r.to.Incarnation == to.Incarnation && r.to.Address == to.Address) {
		return r
	}
	p.drop(to.ID)
	r = newRemote(p, to)
	p.remotes[to.ID] = r
	p.work.Go(r.run)
	return r
}

// reject answers batches with err. They were not sent, or got no answer.
func reject(batches []*replica.Append, err error) {
	for _, a := range batches {
		finish(a, -1, err)
	}
}

// finish sets the result of a and calls its Done.
func finish(a *replica.Append, base int64, err error) {
	a.BaseOffset, a.Err = base, err
	a.Done(a)
}

// unreachable wraps cause in replica.ErrUnreachable.
func unreachable(to metadata.Member, cause error) error {
	return fmt.Errorf("%w: gateway %s (%s): %w", replica.ErrUnreachable, to.Name, to.Address, cause)
}
