package replica

import (
	"context"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"cistern/gossip/metadata"
)

// FetchSession identifies a request within a fetch session (KIP-227). The serving gateway remembers the
// position in each of the session's partitions, so the cost of replicating a record does not depend on the
// number of idle partitions.
//
// The zero value starts a new session, and that request lists all partitions. Every partition that appears in
// a response is removed from the session. The next request lists only the partitions to add back, with their
// new positions.
type FetchSession struct {
	ID    int32 // from the last response
	Epoch int32 // the number of earlier requests in the session
}

// NoFetchSession marks a one-off request that does not start a session.
var NoFetchSession = FetchSession{Epoch: -1}

// FetchSessionHandler is the client side of the fetch sessions with one gateway. A session ends after
// MaxFetchWait or when a response is lost. This bounds the delay for changes that trigger no event, such as a
// new released offset.
type FetchSessionHandler struct {
	next     FetchSession
	deadline time.Duration
}

// Begin returns the session and the MaxWait to use for the next request.
func (f *FetchSessionHandler) Begin(now time.Duration) (s FetchSession, maxWait time.Duration) {
	if f.next.ID == 0 || f.deadline-now < watermarkDelay {
		f.next = FetchSession{}
		f.deadline = now + MaxFetchWait
	}
	return f.next, f.deadline - now
}

// Responded records the session ID from a response. If it is 0, the next request starts a new session.
func (f *FetchSessionHandler) Responded(id int32) {
	f.next = FetchSession{ID: id, Epoch: f.next.Epoch + 1}
}

// Reset makes the next request start a new session.
func (f *FetchSessionHandler) Reset() { f.Responded(0) }

// position is the per-partition part of a request.
type position interface{ partition() metadata.PartitionID }

// session is the server side of a fetch session.
type session[P position] struct {
	*changeWatcher
	next      FetchSession               // expected in the next request; NoFetchSession during a request. Guarded by sessions.mu.
	positions map[metadata.PartitionID]P // accessed only by the request in progress
}

// sessions holds the latest session of each remote gateway.
type sessions[P position] struct {
	mu     sync.Mutex
	byNode map[metadata.NodeID]*session[P]
}

// serve handles a request from another gateway and returns as soon as check reports a change. id is the
// session ID for the next request. If the request's session is unknown, serve returns no responses and an ID
// of 0.
func serve[P position, A any](ctx context.Context, m *Manager, all *sessions[P], from metadata.NodeID, at FetchSession, positions []P,
	maxWait time.Duration, check checkFunc[P, A]) (responses []A, id int32) {
	s, id := all.acquire(from, at)
	if s == nil {
		return nil, 0
	}
	for _, p := range positions {
		s.positions[p.partition()] = p
		if l := m.local(p.partition()); l != nil {
			s.watch(l)
		}
		s.markDirty(p.partition())
	}
	c := pendingResponse[P, A]{session: s, check: check}
	c.await(ctx, m.stopped, min(maxWait, MaxFetchWait))
	responses = c.finish()
	if at == NoFetchSession || ctx.Err() != nil {
		s.end()
		return responses, 0
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	s.next = FetchSession{ID: id, Epoch: at.Epoch + 1}
	return responses, id
}

// acquire returns the session that a request belongs to, or nil if it is unknown. Starting a new session ends
// the gateway's previous one.
func (ss *sessions[P]) acquire(from metadata.NodeID, at FetchSession) (s *session[P], id int32) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	last := ss.byNode[from]
	if at.ID != 0 {
		if last == nil || last.next != at {
			return nil, 0
		}
		last.next = NoFetchSession
		return last, at.ID
	}
	s = &session[P]{changeWatcher: newChangeWatcher(), next: NoFetchSession, positions: map[metadata.PartitionID]P{}}
	if at == NoFetchSession {
		return s, 0
	}
	if last != nil {
		last.end()
	}
	ss.byNode[from] = s
	return s, 1 + rand.Int32N(math.MaxInt32)
}

// urgency says how soon a partition's response should be sent.
type urgency int

const (
	unchanged urgency = iota // there is nothing to send
	deferred                 // the response is full; check the partition again on the next request
	sendSoon                 // send along with the next records, or after watermarkDelay
	sendNow
)

// watermarkDelay is how long a new high watermark is held back in the hope of sending it in the same response
// as new records. It does not apply if subscribers are waiting for the high watermark.
const watermarkDelay = 20 * time.Millisecond

// checkFunc returns the response for one partition. expired is true if the request's MaxWait has elapsed.
type checkFunc[P position, A any] func(p P, expired bool) (A, urgency)

// pendingResponse accumulates the response to one request.
type pendingResponse[P position, A any] struct {
	*session[P]
	check    checkFunc[P, A]
	urgent   []A
	delayed  map[metadata.PartitionID]A // a later response for the same partition replaces the entry
	deferred []metadata.PartitionID
}

// await checks partitions as they change, until one of them is urgent or watermarkDelay or maxWait has
// elapsed.
func (r *pendingResponse[P, A]) await(ctx context.Context, stopped <-chan struct{}, maxWait time.Duration) {
	if r.checkDirty(); len(r.urgent) > 0 {
		return
	}
	timer := time.NewTimer(maxWait)
	defer timer.Stop()
	for delayed := false; len(r.urgent) == 0; r.checkDirty() {
		if !delayed && len(r.delayed) > 0 {
			delayed = true
			timer.Reset(min(maxWait, watermarkDelay))
		}
		select {
		case <-r.wake:
			continue
		case <-timer.C:
			if !delayed {
				r.checkAll()
			}
		case <-ctx.Done():
		case <-stopped:
		case <-r.ended:
		}
		return
	}
	r.checkDirty() // the first partition of a commit woke us; include the others in the same response
}

// checkDirty checks the partitions that have changed. The order is random, so that none of them is starved
// when the response fills up.
func (r *pendingResponse[P, A]) checkDirty() {
	for id := range r.takeDirty() {
		if p, ok := r.positions[id]; ok {
			r.add(p, false)
		}
	}
}

func (r *pendingResponse[P, A]) checkAll() {
	for _, p := range r.positions {
		r.add(p, true)
	}
}

func (r *pendingResponse[P, A]) add(p P, expired bool) {
	id := p.partition()
	switch response, u := r.check(p, expired); u {
	case deferred:
		r.deferred = append(r.deferred, id)
	case sendSoon:
		if r.delayed == nil {
			r.delayed = map[metadata.PartitionID]A{}
		}
		r.delayed[id] = response
	case sendNow:
		r.urgent = append(r.urgent, response)
		delete(r.delayed, id)
		delete(r.positions, id)
	}
}

// finish returns the responses and removes their partitions from the session.
func (r *pendingResponse[P, A]) finish() []A {
	for _, id := range r.deferred {
		r.markDirty(id)
	}
	all := r.urgent
	for id, response := range r.delayed {
		all = append(all, response)
		delete(r.positions, id)
	}
	return all
}
