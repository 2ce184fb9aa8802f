package replica

import (
	"context"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"cistern/gossip/metadata"
)

// FetchSession is a request's place in a fetch session (KIP-227). In a session the answering gateway remembers the position in
// each partition, so a record costs the same however many partitions are quiet.
//
// The zero value begins a session: the request has all partitions. An answer takes its partitions out of the session. The
// next request has only the partitions to put back, with their new positions.
type FetchSession struct {
	ID    int32 // from the last answer
	Epoch int32 // the number of earlier requests in the session
}

// NoFetchSession is the FetchSession of a request that has no successor.
var NoFetchSession = FetchSession{Epoch: -1}

// FetchSessionHandler is the requesting side of the sessions with one gateway. A session ends after MaxFetchWait, or when an answer
// is lost. So a change that no event reports, like that of the released offset, arrives that much later at most.
type FetchSessionHandler struct {
	next FetchSession
	ends time.Duration
}

// Begin returns the FetchSession and the MaxWait of the next request.
func (f *FetchSessionHandler) Begin(now time.Duration) (s FetchSession, maxWait time.Duration) {
	if f.next.ID == 0 || f.ends-now < watermarkDelay {
		f.next, f.ends = FetchSession{}, now+MaxFetchWait
	}
	return f.next, f.ends - now
}

// Responded notes the session id of an answer. With 0 the next request begins a session.
func (f *FetchSessionHandler) Responded(id int32) {
	f.next = FetchSession{ID: id, Epoch: f.next.Epoch + 1}
}

// Reset makes the next request begin a session.
func (f *FetchSessionHandler) Reset() { f.Responded(0) }

// position is the part of a request for one partition.
type position interface{ partition() metadata.PartitionID }

// session is the answering side of a session.
type session[P position] struct {
	*poll
	next      FetchSession               // of the next request; NoFetchSession while one is open. sessions.mu guards it.
	positions map[metadata.PartitionID]P // used by the open request only
}

// sessions has the newest session of each other gateway.
type sessions[P position] struct {
	mu     sync.Mutex
	byNode map[metadata.NodeID]*session[P]
}

// serve answers a request from a gateway, as soon as check has reported a change. It returns the id for the next request. If
// the session is not known, the id is 0 and there are no answers.
func serve[P position, A any](ctx context.Context, m *Manager, all *sessions[P], from metadata.NodeID, at FetchSession, positions []P,
	maxWait time.Duration, check checkFunc[P, A]) (responses []A, id int32) {
	s, id := all.take(from, at)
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

// take returns the session of a request, or nil if it is not known. A new session ends the gateway's last one.
func (ss *sessions[P]) take(from metadata.NodeID, at FetchSession) (s *session[P], id int32) {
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
	s = &session[P]{poll: newPoll(), next: NoFetchSession, positions: map[metadata.PartitionID]P{}}
	if at == NoFetchSession {
		return s, 0
	}
	if last != nil {
		last.end()
	}
	ss.byNode[from] = s
	return s, 1 + rand.Int32N(math.MaxInt32)
}

// urgency is how soon a partition's answer should be sent.
type urgency int

const (
	unchanged urgency = iota // there is no answer
	deferred                 // the answer has no room: the partition is checked again at the next request
	soon                     // with the next records, or after watermarkDelay
	atOnce
)

// watermarkDelay is how long a new high watermark waits for records, to be sent in the same answer, unless
// subscribers wait for it.
const watermarkDelay = 20 * time.Millisecond

// checkFunc returns the answer for one partition. expired means that the request's MaxWait is over.
type checkFunc[P position, A any] func(p P, expired bool) (A, urgency)

// pendingResponse collects the answer to one request.
type pendingResponse[P position, A any] struct {
	*session[P]
	check    checkFunc[P, A]
	urgent   []A
	delayed  map[metadata.PartitionID]A // a later answer replaces it
	deferred []metadata.PartitionID
}

// await checks changed partitions until the answer is urgent, or watermarkDelay or maxWait is over.
func (a *pendingResponse[P, A]) await(ctx context.Context, stopped <-chan struct{}, maxWait time.Duration) {
	if a.checkDirty(); len(a.urgent) > 0 {
		return
	}
	timer := time.NewTimer(maxWait)
	defer timer.Stop()
	for delayed := false; len(a.urgent) == 0; a.checkDirty() {
		if !delayed && len(a.delayed) > 0 {
			delayed = true
			timer.Reset(min(maxWait, watermarkDelay))
		}
		select {
		case <-a.wake:
			continue
		case <-timer.C:
			if !delayed {
				a.checkAll()
			}
		case <-ctx.Done():
		case <-stopped:
		case <-a.ended:
		}
		return
	}
	a.checkDirty() // the first partition of a commit has woken this goroutine, and the others belong into the same answer
}

// checkDirty checks the changed partitions. Their order is random, so all get their share of the answer's bytes.
func (a *pendingResponse[P, A]) checkDirty() {
	for id := range a.takeDirty() {
		if p, ok := a.positions[id]; ok {
			a.add(p, false)
		}
	}
}

func (a *pendingResponse[P, A]) checkAll() {
	for _, p := range a.positions {
		a.add(p, true)
	}
}

func (a *pendingResponse[P, A]) add(p P, expired bool) {
	id := p.partition()
	switch response, u := a.check(p, expired); u {
	case deferred:
		a.deferred = append(a.deferred, id)
	case soon:
		if a.delayed == nil {
			a.delayed = map[metadata.PartitionID]A{}
		}
		a.delayed[id] = response
	case atOnce:
		a.urgent = append(a.urgent, response)
		delete(a.delayed, id)
		delete(a.positions, id)
	}
}

// finish returns the answers, and takes their partitions out of the session.
func (a *pendingResponse[P, A]) finish() []A {
	for _, id := range a.deferred {
		a.markDirty(id)
	}
	all := a.urgent
	for id, response := range a.delayed {
		all = append(all, response)
		delete(a.positions, id)
	}
	return all
}
