package session

import (
	"context"
	"iter"
	"maps"
	"slices"
	"time"

	"cistern/gossip/retry"
)

// Count implements Counter. An expired session is counted only by the gateway that ends it.
func (s *Durable) Count() (away, expired int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.due), s.expired
}

// Away implements Lister.
func (s *Durable) Away() iter.Seq[Away] {
	return func(yield func(Away) bool) {
		s.mu.Lock()
		ids := slices.Collect(maps.Keys(s.due))
		s.mu.Unlock()
		for _, id := range ids {
			if a, ok := s.awayClient(id); ok && !yield(a) {
				return
			}
		}
	}
}

// awayClient returns a client of Away. ok is false if the client is connected, or has no session.
func (s *Durable) awayClient(id string) (a Away, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e, cl := s.find(id), s.clients[id]
	if e == nil || cl != nil && cl.conn != nil || s.isElsewhere(e) || s.sessionOf(e) == nil {
		return a, false
	}
	a = Away{Client: id, User: e.User, For: -1}
	ended := e.EndedAt
	if p := s.processes[e.Process]; e.Connected && p != nil { // its gateway has died
		ended = p.diedAt
	}
	if ended > 0 {
		a.For = time.Duration(s.clock.now()-min(ended, s.clock.now())) * time.Millisecond
	}
	return a, true
}

const (
	leaderWait = 5 * time.Second // until the next check whether another gateway has handled a client that is due
	willPause  = 5 * time.Second // between attempts to store a will
)

// plan sets the time at which the will of a client has to be published, or its session ends. The
// client is not connected to this gateway. mu is held.
func (s *Durable) plan(id string, e *entry) {
	switch {
	case !e.Connected:
		s.planAt(id, s.dueAt(e))
	case e.Process == s.process || s.isDead(e.Process):
		s.planAt(id, s.clock.now()+ms(ReturnTime))
	default:
		delete(s.due, id)
	}
}

func (s *Durable) planAt(id string, at uint64) {
	s.due[id] = at
	s.nextDue = min(s.nextDue, at)
}

// handleDue publishes the will of a client that is away, or ends its session. It does so only at
// the gateway of the last connection, or at the leader of the table if that gateway has died.
func (s *Durable) handleDue(id string) {
	s.mu.Lock()
	delete(s.due, id)
	e, cl := s.find(id), s.clients[id]
	if e == nil || cl != nil && (cl.conn != nil || cl.isPublishing()) {
		s.mu.Unlock()
		return
	}
	isDead := s.isDead(e.Process)
	switch {
	case e.Process == s.process, isDead && s.c.Table.Leads():
	case isDead || !e.Connected:
		s.planAt(id, s.clock.now()+ms(leaderWait))
		fallthrough
	default:
		s.mu.Unlock()
		return
	}
	cl = s.setEntry(id, e)
	if e.Connected || isDead {
		s.adopt(&cl.entry)
	}
	s.handleAway(cl)
}

// adopt takes over the entry of a client after its gateway has died. If the client was connected,
// that was ReturnTime ago. mu is held.
func (s *Durable) adopt(e *entry) {
	if e.Connected {
		e.Adopted = e.opened
		e.EndedAt = s.clock.now()
		e.EndedAt -= min(e.EndedAt, ms(ReturnTime))
		e.WillDelay = max(e.WillDelay, ms(ReturnTime))
		e.State = s.lastWritten(e)
		if e.Expiry == 0 {
			e.State = nil
		}
	}
	e.version = version{opened: e.opened + 1}
	e.Process, e.Connected, e.Idle, e.Clean = s.process, false, false, false
}

// handleAway ends the session of a client that is away if it has expired, publishes its will if
// that is due, and writes the entry. mu is held, and handleAway unlocks it.
func (s *Durable) handleAway(cl *client) {
	e, now := &cl.entry, s.clock.now()
	if now >= s.expiresAt(e) {
		if e.State != nil {
			s.expired++
		}
		e.State, e.Expiry = nil, 0
	}
	if e.Will == nil || now < e.EndedAt+e.WillDelay {
		s.change(cl)
		s.plan(cl.id, e)
		s.mu.Unlock()
		return
	}
	cl.publishing = e.version
	old := *e
	s.mu.Unlock()
	will := decodeWill(old.Will)
	if will == nil {
		s.published(cl, &old, nil)
		return
	}
	s.c.Publish(cl.id, old.Owner, will, func(err error) { go s.published(cl, &old, err) }) // in a goroutine, since it locks mu
}

// published is called when the will of an entry is stored, or can't be stored now. Until it has
// removed the will from the entry, another gateway publishes the will if this one dies.
func (s *Durable) published(cl *client, old *entry, err error) {
	s.mu.Lock()
	if s.clients[cl.id] != cl || cl.conn != nil || cl.entry.version != old.version { // the client is back
		s.mu.Unlock()
		if err != nil {
			s.publishOld(context.Background(), cl.id, old)
		}
		return
	}
	defer s.mu.Unlock()
	cl.publishing = version{}
	if err == nil {
		cl.entry.Will = nil
	}
	s.change(cl)
	s.plan(cl.id, &cl.entry)
	if err != nil {
		s.planAt(cl.id, s.clock.now()+ms(willPause))
	}
}

// publishOld publishes the will of a former connection although the client is connected again. It
// returns when the will is stored, or after flashWait. Further attempts follow until this process
// stops, or until the client has another old will. A retained will is tried only once, since it
// could replace the retained message that the client publishes now.
func (s *Durable) publishOld(ctx context.Context, id string, e *entry) {
	will := decodeWill(e.Will)
	if will == nil {
		return
	}
	s.mu.Lock()
	if !will.Message.Retain && (s.oldWills[id] != nil || len(s.oldWills) < unwrittenMax) {
		s.oldWills[id] = will
	}
	s.mu.Unlock()
	stored := make(chan struct{})
	var try func()
	try = func() {
		s.c.Publish(id, e.Owner, will, func(err error) {
			if err == nil {
				close(stored)
				go s.dropOldWill(id, will) // in a goroutine, since it locks mu
				return
			}
			time.AfterFunc(willPause, func() {
				if s.isOldWill(id, will) {
					try()
				}
			})
		})
	}
	try()
	ctx, cancel := context.WithTimeout(ctx, flashWait)
	defer cancel()
	_ = retry.Await(ctx, stored)
}

// isOldWill reports whether publishOld still has to publish a will. If not, the will is lost, and
// counted.
func (s *Durable) isOldWill(id string, w *Will) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.oldWills[id] == w {
		return true
	}
	s.lostWills++
	if n := s.lostWills; n&(n-1) == 0 { // 1, 2, 4 and so on: there may be many
		s.c.Logger.Warn("mqtt: wills of former connections are lost: they could not be stored", "client", id, "lost", n)
	}
	return false
}

func (s *Durable) dropOldWill(id string, w *Will) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.oldWills[id] == w {
		delete(s.oldWills, id)
	}
}
