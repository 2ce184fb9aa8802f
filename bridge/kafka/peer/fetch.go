package peer

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"cistern/bridge/kafka"
	"cistern/gossip/metadata"
	"cistern/gossip/transport/rpc"
	"cistern/segstore/replica"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// fetchPool holds the Fetch connections to one gateway. Each Fetch in flight uses one of them. Followers and
// subscribers have separate pools, so that subscribers never delay a follower.
type fetchPool struct {
	remote *remote
	slots  chan struct{} // semaphore with one slot per Fetch in flight
	conns  []rpc.Redialer[*kafka.Conn]

	mu   sync.Mutex
	busy []bool // parallel to conns
}

func newFetchPool(r *remote, size int) *fetchPool {
	return &fetchPool{remote: r, slots: make(chan struct{}, size), conns: make([]rpc.Redialer[*kafka.Conn], size), busy: make([]bool, size)}
}

// Fetch sends a follower's request to a leader and returns the response. If ctx is canceled, it closes the
// connection so that the leader stops working on the request too.
//
// The error wraps [replica.ErrUnreachable], unless the request has more than [MaxPartitions] partitions.
// Per-partition errors are reported in the response.
func (p *Peers) Fetch(ctx context.Context, to metadata.Member, r *replica.FetchRequest) (*replica.FetchResponse, error) {
	resp, err := p.fetch(ctx, to, followerPool, encodeFetchRequest(r))
	if err != nil {
		return nil, err
	}
	return decodeFetchResponse(resp, to.Name), nil
}

// RepairFetch fetches records that were lost on the local disk from another replica. It returns the same errors as
// [Peers.Fetch]. If the response omits the partition, the result's Err is set to an error that does not mean
// lost records, because the other gateway may still have them.
func (p *Peers) RepairFetch(ctx context.Context, to metadata.Member, r *replica.RepairFetchRequest) (*replica.RepairFetchResponse, error) {
	read := &replica.ReadRequest{Node: consumerReplicaID, Session: replica.NoFetchSession, MaxBytes: r.MaxBytes,
		Partitions: []replica.ReadPartition{{Partition: r.Partition, Offset: r.Offset, MaxBytes: r.MaxBytes}}}
	resp, err := p.fetch(ctx, to, followerPool, encodeReadRequest(read, readUncommitted))
	if err != nil {
		return nil, err
	}
	if x := decodeReadResponse(resp, to.Name).Partitions; len(x) == 1 && x[0].Partition == r.Partition {
		return &replica.RepairFetchResponse{Err: x[0].Err, Records: x[0].Records, Resume: x[0].Resume, End: x[0].End}, nil
	}
	return &replica.RepairFetchResponse{Err: fmt.Errorf("gateway %s sent no response for %s", to.Name, r.Partition)}, nil
}

// Read fetches committed records for subscribers on this gateway. It returns the same errors as
// [Peers.Fetch].
func (p *Peers) Read(ctx context.Context, to metadata.Member, r *replica.ReadRequest) (*replica.ReadResponse, error) {
	resp, err := p.fetch(ctx, to, subscriberPool, encodeReadRequest(r, readCommitted))
	if err != nil {
		return nil, err
	}
	return decodeReadResponse(resp, to.Name), nil
}

func followerPool(r *remote) *fetchPool   { return r.fetches }
func subscriberPool(r *remote) *fetchPool { return r.reads }

func (p *Peers) fetch(ctx context.Context, to metadata.Member, pool func(*remote) *fetchPool, req *kmsg.FetchRequest) (*kmsg.FetchResponse, error) {
	partitions := 0
	for i := range req.Topics {
		partitions += len(req.Topics[i].Partitions)
	}
	if partitions > MaxPartitions {
		return nil, fmt.Errorf("fetch of %d partitions from gateway %s: the limit is %d", partitions, to.Name, MaxPartitions)
	}
	p.mu.Lock()
	remote := p.remote(to)
	p.mu.Unlock()
	if remote == nil {
		return nil, unreachable(to, errStopped)
	}
	response, err := pool(remote).fetch(ctx, req)
	if err != nil {
		return nil, unreachable(to, err)
	}
	return response, nil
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
	i := p.acquire()
	defer p.release(i)
	conn, err := p.conns[i].Get(ctx, p.dial)
	if err != nil {
		return nil, err
	}
	wait := time.Duration(req.MaxWaitMillis) * time.Millisecond
	limited, cancelLimited := context.WithTimeoutCause(ctx, wait+transferTimeout(int(req.MaxBytes)+metadata.MaxLargeBatchBytes), kafka.ErrTimeout)
	defer cancelLimited()
	resp, err := conn.Do(limited, req)
	if err != nil {
		conn.Close()
		<-conn.Done()
		if ctx.Err() == nil && p.remote.ctx.Err() == nil {
			err = p.connLost(limited, err)
		}
		return nil, err
	}
	response, ok := resp.(*kmsg.FetchResponse)
	if !ok || response.ErrorCode != 0 {
		return nil, fmt.Errorf("%w: Fetch response of type %T", kafka.ErrProtocol, resp)
	}
	return response, nil
}

// connLost logs and reports a lost connection and returns err. If the request's context expired instead, it
// returns the cause of that.
func (p *fetchPool) connLost(limited context.Context, err error) error {
	if limited.Err() != nil {
		return context.Cause(limited)
	}
	p.remote.log.Warn("lost the connection to a gateway", "error", err)
	p.remote.reportReset(err)
	return err
}

func (p *fetchPool) dial(ctx context.Context) (*kafka.Conn, error) {
	return p.remote.dial(ctx, MaxFetchWait+transferTimeout(MaxFetchBytes+metadata.MaxLargeBatchBytes))
}

// acquire reserves the first free connection and returns its index, so that the others are dialed only when
// needed. The caller must hold a slot.
func (p *fetchPool) acquire() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.Index(p.busy, false)
	p.busy[i] = true
	return i
}

func (p *fetchPool) release(i int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.busy[i] = false
}

func (p *fetchPool) close() {
	for i := range p.conns {
		p.conns[i].Close()
	}
}
