package session

import (
	"context"
	"errors"
	"slices"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/retry"
)

const (
	flashWait    = 3 * time.Second       // for a new session to be on flash
	answerWait   = time.Second           // for the former gateway to send the session
	catchUpPause = 50 * time.Millisecond // between checks whether the table here has caught up
	keepAnswer   = 10 * time.Second      // how long a gateway keeps a session in memory after its client has left
	keepEnded    = 10 * time.Minute      // how long the entry of an ended session stays if another gateway may still write an old one
)

// Open implements Store.
func (s *Durable) Open(ctx context.Context, c *Client) (*State, error) {
	if err := retry.Await(ctx, s.ready); err != nil {
		return nil, err
	}
	if err := s.awaitTakeover(ctx, c); err != nil {
		return nil, err
	}
	newest := s.newest(ctx, c)
	s.mu.Lock()
	old := s.find(c.ID)
	if newest != nil && (old == nil || old.isOlder(newest.version)) {
		old = s.orOwn(c.ID, newest)
	}
	state := s.sessionOf(old)
	if old != nil && (state != nil || old.Connected) {
		if err := c.checkOwner(old.Owner); err != nil {
			s.mu.Unlock()
			return nil, err
		}
	}
	if s.publishesWill(c, old, state) {
		s.mu.Unlock()
		s.publishOld(ctx, c.ID, old)
		s.mu.Lock()
	}
	if c.CleanStart {
		state = nil
	}
	if c.OnlyResumes && state == nil {
		c.Expiry = 0
	}
	if old == nil && c.Expiry == 0 && c.Will == nil {
		s.mu.Unlock()
		return nil, nil // without a session and a will, there is no entry
	}
	isUnsaved := s.hasUnsavedSubscriptions(c.ID)
	cl := s.connect(c, old, state)
	if s.isElsewhere(old) {
		cl.entry.step = stepClaim
		answer := make(chan *entry, 1)
		cl.answer = answer
		s.put(cl)
		s.mu.Unlock()
		s.awaitAnswer(ctx, cl, answer)
		s.mu.Lock()
	} else {
		s.change(cl)
	}
	state, number := cl.entry.State, cl.changes
	isNew := cl.entry.Clean
	s.mu.Unlock()
	if !isNew {
		found := decodeState(state)
		if found != nil {
			found.IsUnsaved = isUnsaved
		}
		return found, nil
	}
	if c.Expiry > 0 {
		s.awaitNew(ctx, cl, number)
	}
	return nil, nil
}

// awaitTakeover waits while a connection to another gateway keeps the client id: see TakeoverPause.
func (s *Durable) awaitTakeover(ctx context.Context, c *Client) error {
	for range TakeoverPause / catchUpPause {
		s.mu.Lock()
		e := s.find(c.ID)
		isKept := s.isElsewhere(e) && e.TookOver && s.clock.now() < e.opened+ms(TakeoverPause)
		s.mu.Unlock()
		if !isKept {
			break
		}
		if err := retry.Sleep(ctx, catchUpPause); err != nil {
			return err
		}
	}
	return nil
}

// newest returns the last entry that another gateway has saved for a client that continues its session, or nil. The
// client may have seen its effects before this gateway knows that the entry is confirmed.
func (s *Durable) newest(ctx context.Context, c *Client) *entry {
	if c.CleanStart {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, flashWait)
	defer cancel()
	s.c.Table.AwaitInSync(ctx)
	e, _ := decodeEntry(s.c.Table.Newest(c.ID))
	return e
}

// hasUnsavedSubscriptions reports whether a client has subscriptions that only the memory of this gateway has. mu is held.
func (s *Durable) hasUnsavedSubscriptions(id string) bool {
	cl := s.clients[id]
	if cl == nil || cl.kept() == cl.changes {
		return false
	}
	saved, ok := s.stored(id)
	if cl.parked > cl.written {
		value, _ := s.c.Parked.Get(id)
		saved, ok = decodeEntry(value)
	}
	return !ok || !slices.Equal(subscriptionsOf(saved), subscriptionsOf(&cl.entry))
}

func subscriptionsOf(e *entry) []packet.Subscription {
	if state := decodeState(e.State); state != nil {
		return state.Subscriptions
	}
	return nil
}

// isElsewhere reports whether a client is connected to another gateway that is alive. mu is held.
func (s *Durable) isElsewhere(e *entry) bool {
	return e != nil && e.Connected && e.Process != s.process && !s.isDead(e.Process)
}

// publishesWill reports whether the old will of a client has to be published although the client
// connects now: it is due, or the new connection ends both the old connection and its session. mu
// is held.
func (s *Durable) publishesWill(c *Client, old *entry, state []byte) bool {
	if old == nil || old.Will == nil {
		return false
	}
	cl := s.clients[c.ID]
	if cl != nil && cl.isPublishing() {
		return false
	}
	isTaken := s.isElsewhere(old) || cl != nil && cl.isTaken
	return isTaken && (c.CleanStart || state == nil) || !old.Connected && s.clock.now() >= old.EndedAt+old.WillDelay
}

// sessionOf returns the session of an entry, or nil if it has none or has ended. mu is held.
func (s *Durable) sessionOf(e *entry) []byte {
	switch {
	case e == nil || e.State == nil:
		return nil
	case !e.Connected && s.clock.now() >= s.expiresAt(e), e.Connected && e.Expiry == 0:
		return nil
	case e.Connected:
		return s.lastWritten(e)
	}
	return e.State
}

// connect creates the entry of a client that connects to this gateway. old is its former entry.
// state is its session, or nil for a new one. mu is held.
func (s *Durable) connect(c *Client, old *entry, state []byte) *client {
	e := entry{Process: s.process, Connected: true, Expiry: c.Expiry, Owner: c.Owner, Will: encodeWill(c.Will), State: state}
	c.TookOver = c.TookOver || s.isElsewhere(old)
	e.TookOver = c.TookOver
	e.opened, e.Resumed = max(1, s.clock.now()), state != nil
	if old != nil {
		e.opened = max(e.opened, old.opened+1)
	}
	if cl := s.clients[c.ID]; cl != nil {
		e.opened = max(e.opened, cl.entry.opened+1)
	}
	if c.Will != nil {
		e.WillDelay = min(uint64(c.Will.Delay), uint64(c.Expiry)) * 1000
	}
	if state == nil {
		e.Clean, e.Idle = true, true
		if c.Expiry > 0 {
			e.State = encodeState(&State{})
		}
	}
	cl := s.setEntry(c.ID, &e)
	cl.conn, cl.successor, cl.isTaken = c, nil, false
	cl.wasAway = cl.wasAway || old != nil && old.Process != s.process
	delete(s.due, c.ID)
	return cl
}

// awaitAnswer waits until the former gateway sends the session. After answerWait, the client
// continues with the session that was written last.
func (s *Durable) awaitAnswer(ctx context.Context, cl *client, answer chan *entry) {
	var e *entry
	select {
	case e = <-answer:
	case <-time.After(answerWait):
	case <-ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	cl.answer = nil
	if e == nil {
		s.change(cl) // with a newer version than a late answer
		return
	}
	cl.entry = *e
}

// awaitNew waits until a new session is on flash, but at most flashWait, counted from the stall
// of the table unless the session can be parked. If the table has no room, the session ends with the connection.
func (s *Durable) awaitNew(ctx context.Context, cl *client, number int) {
	timeout, mayPark := flashWait, s.c.Parked != nil && s.c.MayPark()
	s.mu.Lock()
	if !s.stalledAt.IsZero() && !mayPark {
		timeout = max(0, flashWait-time.Since(s.stalledAt))
	}
	s.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := s.await(ctx, cl, number)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil || !HasNoRoom(err) && len(s.dirty)+len(s.failed) < unwrittenMax {
		return
	}
	cl.conn.Expiry = 0
	cl.entry.Expiry, cl.entry.State = 0, nil
}

var errElsewhere = errors.New("the client is not connected here any more")

// Save implements Store.
func (s *Durable) Save(ctx context.Context, id string, state func() *State) error {
	s.mu.Lock()
	cl := s.clients[id]
	s.mu.Unlock()
	if cl == nil {
		return errElsewhere
	}
	number, saved, err := s.setState(ctx, cl, state)
	if number == 0 {
		return err
	}
	if err := s.await(ctx, cl, number); err != nil {
		return err
	}
	return s.checkNotMoved(ctx, cl, saved)
}

// setState replaces the session of a connected client. It returns the number and the version of the change, or 0.
func (s *Durable) setState(ctx context.Context, cl *client, state func() *State) (number int, v version, err error) {
	cl.saving.Lock()
	defer cl.saving.Unlock()
	encoded := encodeState(state())
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case ctx.Err() != nil: // the client may have a new connection
		return 0, v, ctx.Err()
	case cl.conn == nil || cl.successor != nil || encoded == nil:
		return 0, v, errElsewhere
	case cl.entry.State == nil: // the session ends with the connection
		return 0, v, nil
	}
	cl.entry.State, cl.entry.Idle = encoded, false
	s.change(cl)
	return cl.changes, cl.entry.version, nil
}

// checkNotMoved returns an error if the client is connected to another gateway. A gateway that was
// disconnected has the current entry again when its table has the version that it has saved, or a newer one.
func (s *Durable) checkNotMoved(ctx context.Context, cl *client, saved version) error {
	for {
		s.mu.Lock()
		e, ok := s.stored(cl.id)
		isElsewhere := cl.successor != nil || ok && e.Connected && e.Process != s.process && cl.entry.isReplacedBy(e)
		isCurrent := ok && !e.isOlder(saved) || cl.parked > cl.written
		s.mu.Unlock()
		if isElsewhere {
			return errElsewhere
		}
		if isCurrent {
			return nil
		}
		if err := retry.Sleep(ctx, catchUpPause); err != nil {
			return err
		}
	}
}

// Close implements Store.
func (s *Durable) Close(id string, end End) {
	s.mu.Lock()
	cl := s.clients[id]
	if cl == nil || cl.conn == nil {
		s.mu.Unlock()
		return
	}
	cl.conn, cl.isTaken = nil, end.TakenOver
	if cl.entry.Expiry == 0 { // the session may have given way
		end.Expiry = 0
	}
	var state []byte
	if end.Expiry > 0 {
		state = encodeState(end.State)
	}
	if cl.successor != nil && cl.successor.Connected {
		s.handOver(cl, cl.successor, state)
		s.mu.Unlock()
		return
	}
	if cl.successor != nil && !cl.isAdoptedBy(cl.successor) { // the table has a newer session
		delete(s.clients, id)
		s.plan(id, cl.successor)
		s.mu.Unlock()
		return
	}
	e := &cl.entry
	if cl.successor != nil { // the will was published
		e.opened, e.Will, cl.successor = cl.successor.opened+1, nil, nil
	}
	e.Connected, e.Idle, e.Clean, e.EndedAt, e.State, e.Expiry = false, false, false, s.clock.now(), state, end.Expiry
	if !end.Will {
		e.Will = nil
	}
	e.WillDelay = min(e.WillDelay, uint64(end.Expiry)*1000)
	if end.Stopped || end.TakenOver && state != nil {
		e.WillDelay = max(e.WillDelay, ms(ReturnTime))
	}
	if state == nil {
		e.Expiry = 0
		if cl.wasAway {
			e.Expiry = uint32(keepEnded / time.Second)
		}
	}
	s.handleAway(cl) // unlocks mu
}

// handOver sends the session of a client to the gateway to which it is connected now. mu is held.
func (s *Durable) handOver(cl *client, to *entry, state []byte) {
	e := *to
	e.step = stepAnswer
	if !e.Clean && state != nil {
		e.State = state
	}
	cl.entry, cl.successor = e, nil
	s.put(cl)
}
