package peer

import (
	"context"
	"fmt"
	"sync"
	"time"

	"cistern/bridge/kafka"
	"cistern/gossip/metadata"
	"cistern/segstore/replica"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// fetchPool has the connections for Fetch to one gateway. Each Fetch under way uses one of them.
// There is one pool for followers and one for subscribers, so that subscribers never delay a
// follower.
type fetchPool struct {
	remote *remote
	slots  chan struct{} // one element for each Fetch under way

	mu     sync.Mutex
	idle   []*kafka.Conn
	closed bool
}

// Fetch sends a follower's request to a leader and returns the answer. An error wraps
// ErrUnreachable unless the request itself is wrong. When ctx ends, Fetch closes the connection, so
// that the leader stops as well.
func (p *Peers) Fetch(ctx context.Context, to metadata.Member, r *replica.FetchRequest) (*replica.FetchAnswer, error) {
	if len(r.Partitions) > PartitionsMax {
		return nil, fmt.Errorf("fetch of %d partitions from gateway %s: the limit is %d",
			len(r.Partitions), to.Name, PartitionsMax)
	}
	resp, err := p.fetch(ctx, to, followerPool, encodeFetchRequest(r))
	if err != nil {
		return nil, err
	}
	return decodeFetchAnswer(resp, to.Name), nil
}

// Recall fetches records that flash lost here from any other replica.
func (p *Peers) Recall(ctx context.Context, to metadata.Member, r *replica.RecallRequest) (*replica.RecallAnswer, error) {
	resp, err := p.fetch(ctx, to, followerPool, encodeRecallRequest(r))
	if err != nil {
		return nil, err
	}
	return decodeRecallAnswer(resp, r.Partition, to.Name), nil
}

// Read fetches committed records for subscribers on this gateway.
func (p *Peers) Read(ctx context.Context, to metadata.Member, r *replica.ReadRequest) (*replica.ReadAnswer, error) {
	if len(r.Partitions) > PartitionsMax {
		return nil, fmt.Errorf("read of %d partitions from gateway %s: the limit is %d", len(r.Partitions), to.Name, PartitionsMax)
	}
	resp, err := p.fetch(ctx, to, subscriberPool, encodeReadRequest(r))
	if err != nil {
		return nil, err
	}
	return decodeReadAnswer(resp, to.Name), nil
}

func followerPool(r *remote) *fetchPool   { return &r.fetches }
func subscriberPool(r *remote) *fetchPool { return &r.reads }

func (p *Peers) fetch(ctx context.Context, to metadata.Member, pool func(*remote) *fetchPool, req *kmsg.FetchRequest) (*kmsg.FetchResponse, error) {
	p.mu.Lock()
	remote := p.remote(to)
	p.mu.Unlock()
	if remote == nil {
		return nil, unreachable(to, errStopped)
	}
	answer, err := pool(remote).fetch(ctx, req)
	if err != nil {
		return nil, unreachable(to, err)
	}
	return answer, nil
}

func (p *fetchPool) fetch(ctx context.Context, req *kmsg.FetchRequest) (*kmsg.FetchResponse, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(p.remote.ctx, cancel)
	defer stop()
	select {
	case p.slots <- struct{}{}:
		defer func() { <-p.slots }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	conn, err := p.connect(ctx)
	if err != nil {
		return nil, err
	}
	wait := time.Duration(req.MaxWaitMillis) * time.Millisecond
	limited, cancelLimited := context.WithTimeoutCause(ctx, wait+transferTime(int(req.MaxBytes)+metadata.LargeBatchBytesMax), kafka.ErrTimeout)
	defer cancelLimited()
	resp, err := conn.Do(limited, req)
	if err != nil {
		conn.Close()
		<-conn.Done()
		if ctx.Err() == nil {
			err = p.lost(limited, err)
		}
		return nil, err
	}
	p.release(conn)
	answer, ok := resp.(*kmsg.FetchResponse)
	if !ok || answer.ErrorCode != 0 {
		return nil, fmt.Errorf("%w: answer to Fetch of type %T", kafka.ErrProtocol, resp)
	}
	return answer, nil
}

// lost logs and reports the loss of a connection, unless it was closed after a timeout (limited).
func (p *fetchPool) lost(limited context.Context, err error) error {
	if limited.Err() != nil {
		return context.Cause(limited)
	}
	p.remote.log.Warn("lost the connection to a gateway", "error", err)
	p.remote.reportReset(err)
	return err
}

// connect returns an idle connection, or a new one.
func (p *fetchPool) connect(ctx context.Context) (*kafka.Conn, error) {
	for {
		conn := p.pop()
		switch {
		case conn == nil:
			return p.remote.dial(ctx, FetchWaitMax+transferTime(FetchBytesMax+metadata.LargeBatchBytesMax))
		case conn.Err() == nil:
			return conn, nil
		}
	}
}

func (p *fetchPool) pop() *kafka.Conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := len(p.idle)
	if n == 0 {
		return nil
	}
	conn := p.idle[n-1]
	p.idle = p.idle[:n-1]
	return conn
}

// release makes conn available for the next Fetch.
func (p *fetchPool) release(conn *kafka.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		conn.Close()
		return
	}
	p.idle = append(p.idle, conn)
}

func (p *fetchPool) close() {
	p.mu.Lock()
	idle := p.idle
	p.idle, p.closed = nil, true
	p.mu.Unlock()
	for _, conn := range idle {
		conn.Close()
		<-conn.Done()
	}
}
