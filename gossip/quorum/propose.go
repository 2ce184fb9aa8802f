package quorum

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"cistern/gossip/metadata"
)

// Propose proposes a change to the site, through the raft leader if that is another
// gateway. If the controller refuses the change, Result.Err returns the reason.
//
// After ErrUnknownOutcome the change may have been made. After every other error it was
// certainly not made. Propose retries until ctx ends, except after ErrUnknownOutcome.
//
// This gateway's image may get the change later; see WaitIndex.
func (q *Quorum) Propose(ctx context.Context, c metadata.Change) (metadata.Result, error) {
	if c.At == 0 {
		c.At = time.Now().UnixMilli()
	}
	b, err := encodeChange(c)
	if err != nil {
		return metadata.Result{}, err
	}
	select {
	case <-q.started:
	case <-q.stopped:
		return metadata.Result{}, ErrStopped
	case <-ctx.Done():
		return metadata.Result{}, noLeader(ctx)
	}
	changed, end := q.Watch()
	defer end()
	for {
		r, err := q.offer(ctx, b)
		if !errors.Is(err, errNotLeader) {
			return r, err
		}
		// There is no event for a new leader on another gateway that accepts changes, hence the pause.
		select {
		case <-changed:
		case <-time.After(q.c.Profile.Heartbeat / 4):
		case <-q.stopped:
			return metadata.Result{}, ErrStopped
		case <-ctx.Done():
			return metadata.Result{}, noLeader(ctx)
		}
	}
}

func noLeader(ctx context.Context) error { return fmt.Errorf("%w: %w", ErrNoLeader, ctx.Err()) }

// offer proposes a change once. After errNotLeader it was not made.
func (q *Quorum) offer(ctx context.Context, change []byte) (metadata.Result, error) {
	leader, self := q.Leader()
	switch {
	case self:
		return q.applyHere(ctx, change)
	case leader == "" || leader == q.c.Name:
		return metadata.Result{}, errNotLeader
	}
	return q.client.propose(ctx, leader, change)
}

// applyHere makes a proposed change if this gateway is the raft leader, and its era has begun.
func (q *Quorum) applyHere(ctx context.Context, change []byte) (metadata.Result, error) {
	if q.awaitsEra() {
		return metadata.Result{}, errNotLeader
	}
	return q.apply(ctx, change)
}

// apply makes a change if this gateway is the raft leader.
func (q *Quorum) apply(ctx context.Context, change []byte) (metadata.Result, error) {
	var none metadata.Result
	if q.machine.behind.Load() != nil {
		return none, errNotLeader // this gateway can't apply the change, so it has no result
	}
	select {
	case q.proposals <- struct{}{}:
	case <-q.stopped:
		return none, ErrStopped
	case <-ctx.Done():
		return none, noLeader(ctx)
	}
	f := q.raft.Apply(change, q.c.Profile.RPC)
	done := make(chan error, 1)
	// This goroutine ends at the latest when the leader loses its majority. After
	// raft's shutdown it may never end; see await.
	go func() {
		done <- f.Error()
		<-q.proposals
	}()
	select {
	case err := <-done:
		return resultOf(f, err)
	case <-q.ended:
		return none, fmt.Errorf("%w: %w", ErrUnknownOutcome, ErrStopped)
	case <-ctx.Done():
		return none, fmt.Errorf("%w: %w", ErrUnknownOutcome, ctx.Err())
	}
}

func resultOf(f raft.ApplyFuture, err error) (metadata.Result, error) {
	switch {
	case err == nil:
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress), errors.Is(err, raft.ErrEnqueueTimeout):
		return metadata.Result{}, fmt.Errorf("%w: %w", errNotLeader, err)
	default:
		return metadata.Result{}, fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
	}
	r, ok := f.Response().(metadata.Result)
	if !ok {
		return metadata.Result{}, fmt.Errorf("%w: no result", ErrUnknownOutcome)
	}
	return r, nil
}
