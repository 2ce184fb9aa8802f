package quorum

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
)

// Propose proposes a change to the site's metadata, forwarding it to the raft leader if that is another
// gateway. If the controller rejects the change, the error is nil and Result.Err returns the reason. The
// local image may not reflect the change yet when Propose returns; Result.Index is the index that the image
// has to reach.
//
// Propose returns [ErrUnknownOutcome] if the change may or may not have been applied, and does not retry in
// that case. Any other error means that the change was definitely not applied: [ErrNoLeader] if no leader
// accepted it within 5 s or before ctx was done, [ErrStopped] if this gateway is shutting down, [ErrTooLarge] if its
// encoding exceeds [MaxChangeBytes], or [metadata.ErrInvalid] if it does not have exactly one kind. Test for
// ErrUnknownOutcome first, because it can be combined with ErrStopped.
//
// Callers need no timeout. Once a leader has the change, Propose waits until that leader is replaced, or for the
// minute that slow disks may need.
func (q *Quorum) Propose(ctx context.Context, c metadata.Change) (metadata.Result, error) {
	if c.At == 0 {
		c.At = time.Now().UnixMilli()
	}
	b, err := encodeChange(c)
	if err != nil {
		return metadata.Result{}, err
	}
	giveUp := time.After(leaderTimeout)
	select {
	case <-q.started:
	case <-giveUp:
		return metadata.Result{}, ErrNoLeader
	case <-q.stopping:
		return metadata.Result{}, ErrStopped
	case <-ctx.Done():
		return metadata.Result{}, noLeader(ctx)
	}
	changed, stop := q.Watch()
	defer stop()
	for {
		r, err := q.tryPropose(ctx, b)
		if !errors.Is(err, errNotLeader) {
			return r, err
		}
		// No event signals that a new leader on another gateway is ready to accept changes, so also poll.
		select {
		case <-giveUp:
			return metadata.Result{}, ErrNoLeader
		case <-changed:
		case <-time.After(q.c.Profile.Heartbeat / 4):
		case <-q.stopping:
			return metadata.Result{}, ErrStopped
		case <-ctx.Done():
			return metadata.Result{}, noLeader(ctx)
		}
	}
}

func noLeader(ctx context.Context) error { return fmt.Errorf("%w: %w", ErrNoLeader, ctx.Err()) }

// tryPropose makes a single attempt to propose a change. errNotLeader means that the change was not applied.
func (q *Quorum) tryPropose(ctx context.Context, change []byte) (metadata.Result, error) {
	leader, self := q.Leader()
	switch {
	case self:
		return q.applyLocal(ctx, change)
	case leader == "" || leader == q.c.Name:
		return metadata.Result{}, errNotLeader
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		q.awaitOtherLeader(ctx, leader)
		cancel() // the connection to a leader that hangs, or whose disk does, stays open
	}()
	return q.client.propose(ctx, leader, change)
}

// awaitOtherLeader waits until this gateway no longer follows the named leader, or ctx is done.
func (q *Quorum) awaitOtherLeader(ctx context.Context, leader string) {
	changed, stop := q.Watch()
	defer stop()
	for {
		if current, _ := q.Leader(); current != leader || chans.Await(ctx, changed) != nil {
			return
		}
	}
}

// applyLocal applies a proposed change if this gateway is the raft leader and has begun its cluster
// generation.
func (q *Quorum) applyLocal(ctx context.Context, change []byte) (metadata.Result, error) {
	if q.awaitsGeneration() {
		return metadata.Result{}, errNotLeader
	}
	return q.apply(ctx, change)
}

// apply appends a change to the raft log and waits for the result, if this gateway is the raft leader.
func (q *Quorum) apply(ctx context.Context, change []byte) (metadata.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, diskTimeout)
	defer cancel()
	var none metadata.Result
	if q.fsm.behind.Load() != nil {
		return none, errNotLeader // this gateway cannot apply the change, so it would have no result to return
	}
	select {
	case q.proposals <- struct{}{}:
	case <-q.stopping:
		return none, ErrStopped
	case <-ctx.Done():
		return none, noLeader(ctx)
	}
	var f raft.ApplyFuture
	done := make(chan error, 1)
	// This goroutine exits no later than when the leader loses its majority. If raft is shut down first, it
	// may never exit; see await.
	go func() {
		f = q.raft.Apply(change, diskTimeout) // blocks while raft writes
		done <- f.Error()
		<-q.proposals
	}()
	select {
	case err := <-done:
		return applyResult(f, err)
	case <-q.done:
		return none, fmt.Errorf("%w: %w", ErrUnknownOutcome, ErrStopped)
	case <-ctx.Done():
		return none, fmt.Errorf("%w: %w", ErrUnknownOutcome, ctx.Err())
	}
}

func applyResult(f raft.ApplyFuture, err error) (metadata.Result, error) {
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
