package session

import (
	"context"
	"time"

	"cistern/gossip/retry"
	"cistern/segstore/table"
)

// stallTime is the time after which a write to the table counts as stalled.
const stallTime = 500 * time.Millisecond

// noteStall notes that the table does not take entries now. mu is held.
func (s *Durable) noteStall() {
	if s.stalledAt.IsZero() {
		s.stalledAt = time.Now()
	}
	retry.Wake(s.parkWork)
}

// watchWrite calls noteStall after stallTime, unless end is called before.
func (s *Durable) watchWrite() (end func()) {
	isOver := false
	timer := time.AfterFunc(stallTime, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if !isOver {
			s.noteStall()
		}
	})
	return func() {
		timer.Stop()
		s.mu.Lock()
		defer s.mu.Unlock()
		isOver = true
	}
}

// park updates Config.Parked until ctx ends.
func (s *Durable) park(ctx context.Context) {
	for s.c.Parked != nil && retry.Await(ctx, s.parkWork) == nil {
		clients, numbers, changes := s.takeUnparked(s.c.MayPark())
		if len(changes) == 0 {
			continue
		}
		s.c.Parked.PutAll(ctx, changes)
		s.mu.Lock()
		for i, cl := range clients {
			if changes[i].Err == nil { // after an error, tick calls for another attempt
				cl.parked = numbers[i]
				cl.notify()
			}
		}
		s.mu.Unlock()
	}
}

// takeUnparked returns the changes that are due in Config.Parked: first the entries of the clients, with the numbers of
// their changes, then the deletions of entries that the site has now.
func (s *Durable) takeUnparked(mayPark bool) (clients []*client, numbers []int, changes []table.Change) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if mayPark && !s.stalledAt.IsZero() {
		for id, cl := range s.clients {
			if cl.kept() < cl.changes && cl.err == nil && s.hasSession(cl) {
				clients, numbers = append(clients, cl), append(numbers, cl.changes)
				changes = append(changes, table.Change{Key: id, Value: cl.entry.encode()})
			}
		}
	}
	for id := range s.c.Parked.Range("") {
		if cl := s.clients[id]; cl == nil || cl.written == cl.changes || cl.written >= cl.parked && s.stalledAt.IsZero() {
			changes = append(changes, table.Change{Key: id})
		}
	}
	return clients, numbers, changes
}

// hasSession reports whether a client has a session, or has ended one that is still on flash. mu is held.
func (s *Durable) hasSession(cl *client) bool {
	if cl.entry.State != nil || cl.parked > cl.written {
		return true
	}
	e, ok := s.stored(cl.id)
	return ok && e.State != nil
}

// loadParked continues with the entries that an earlier process has parked.
func (s *Durable) loadParked() {
	for id, value := range s.c.Parked.Range("") {
		e, ok := decodeEntry(value)
		if !ok { // the session has ended
			e = &entry{}
			e.version, _, _ = splitVersion(value)
		}
		if stored, ok := s.stored(id); ok && !stored.isOlder(e.version) {
			continue
		}
		s.clock.observe(max(e.opened, e.EndedAt))
		cl := s.setEntry(id, e)
		s.put(cl)
		cl.parked = cl.changes
		s.plan(id, e)
	}
}
