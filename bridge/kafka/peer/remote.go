package peer

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/kafka"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/gossip/transport"
)

// versions lists the supported versions of each request. A site's gateways are upgraded one at a time, so the
// meaning of a version must never change. Add a new version instead.
var versions = map[kmsg.Key]kafka.VersionRange{
	kmsg.Produce: {Min: 10, Max: 10},
	kmsg.Fetch:   {Min: 12, Max: 12},
}

// remote holds the connections to one incarnation of another gateway.
type remote struct {
	peers   *Peers
	to      metadata.Member
	log     *slog.Logger
	ctx     context.Context
	cancel  context.CancelFunc
	sender  sender
	fetches *fetchPool // for followers and repairs
	reads   *fetchPool // for subscribers

	mu       sync.Mutex
	backoff  retry.Backoff
	failures int       // number of consecutive failed dials
	next     time.Time // earliest time of the next dial
}

func newRemote(p *Peers, to metadata.Member) *remote {
	r := &remote{peers: p, to: to, log: p.cfg.Logger.With("gateway", to.Name, "address", to.Address)}
	r.backoff = retry.Backoff{Min: minDialBackoff, Max: maxDialBackoff}
	r.ctx, r.cancel = context.WithCancel(p.ctx)
	r.sender = sender{remote: r, wake: make(chan struct{}, 1)}
	r.fetches = newFetchPool(r, MaxFetches)
	r.reads = newFetchPool(r, MaxReads)
	return r
}

// run sends batches until r.ctx is canceled, then closes all connections.
func (r *remote) run() {
	r.sender.run(r.ctx)
	r.fetches.close()
	r.reads.close()
}

// dial opens a connection with the given request timeout. It backs off first if the previous dial failed, so
// callers can retry immediately.
func (r *remote) dial(ctx context.Context, timeout time.Duration) (*kafka.Conn, error) {
	if err := r.waitBackoff(ctx); err != nil {
		return nil, err
	}
	dialing, cancel := context.WithTimeout(ctx, DialTimeout)
	defer cancel()
	conn, err := r.open(dialing, timeout)
	if ctx.Err() != nil && err != nil {
		return nil, ctx.Err()
	}
	r.recordDial(err)
	return conn, err
}

func (r *remote) open(ctx context.Context, timeout time.Duration) (*kafka.Conn, error) {
	nc, err := transport.DialGateway(ctx, r.peers.cfg.Dial, r.to.Name, r.to.Address, Protocol)
	if err != nil {
		return nil, err
	}
	cfg := kafka.Config{ClientID: r.peers.cfg.Name, DialTimeout: DialTimeout, RequestTimeout: timeout}
	return kafka.Open(ctx, nc, -1, r.to.Address, cfg, versions) // -1 keeps a broker ID out of error messages
}

// waitBackoff waits until the next dial is allowed.
func (r *remote) waitBackoff(ctx context.Context) error {
	r.mu.Lock()
	wait := time.Until(r.next)
	r.mu.Unlock()
	return retry.Sleep(ctx, wait)
}

// recordDial records the result of a dial. It schedules the next attempt and logs changes in reachability.
func (r *remote) recordDial(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		if r.failures > 0 {
			r.log.Info("reconnected to a gateway", "attempts", r.failures+1)
		}
		r.failures = 0
		r.next = time.Time{}
		r.backoff.Reset()
		return
	}
	if r.failures == 0 {
		r.log.Warn("can't connect to a gateway", "error", err)
	}
	r.next = time.Now().Add(r.backoff.Next())
	r.failures++
	r.reportReset(err)
}

// reportReset calls OnReset if the other gateway closed or refused a connection.
func (r *remote) reportReset(err error) {
	if r.peers.cfg.OnReset == nil || r.ctx.Err() != nil {
		return
	}
	if retry.HungUp(err) || errors.Is(err, syscall.ECONNREFUSED) {
		r.peers.cfg.OnReset(r.to, err)
	}
}
