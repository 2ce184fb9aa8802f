package session

import (
	"context"
	"errors"
	"fmt"
	"time"

	"cistern/gossip/retry"
)

// ErrUnknownClient is the error of Forget for a client id without a session, a will and a publisher.
var ErrUnknownClient = errors.New("no such client id")

// Forget implements Registry.
func (s *Durable) Forget(ctx context.Context, id string) error {
	if err := retry.Await(ctx, s.ready); err != nil {
		return err
	}
	_, hasPublisher := s.findPublisher(id)
	s.publishersMu.Lock()
	delete(s.newPublishers, id)
	s.publishersMu.Unlock()
	s.mu.Lock()
	cl, number, err := s.endSession(id)
	s.mu.Unlock()
	switch {
	case err != nil:
	case cl != nil:
		err = s.await(ctx, cl, number)
	case !hasPublisher:
		err = fmt.Errorf("%w: %q", ErrUnknownClient, id)
	}
	if err == nil && hasPublisher {
		err = s.c.Publishers.Delete(ctx, id)
	}
	return err
}

// endSession ends the session of a client and drops its will. It returns the client and the number of the change, or nil if
// there is nothing to end. Another gateway ends its connection when it reads the entry. mu is held.
func (s *Durable) endSession(id string) (cl *client, number int, err error) {
	if cl = s.clients[id]; cl != nil && cl.conn != nil {
		return nil, 0, fmt.Errorf("client %q has connected again meanwhile: switch it off or remove its user, and try again", id)
	}
	old := s.find(id)
	if old == nil || !old.Connected && old.State == nil && old.Will == nil {
		return nil, 0, nil
	}
	now := s.clock.now()
	cl = s.setEntry(id, &entry{version: version{opened: max(now, old.opened+1)}, Process: s.process, Owner: old.Owner,
		EndedAt: now, Expiry: uint32(keepEnded / time.Second)})
	s.change(cl)
	s.plan(id, &cl.entry)
	return cl, cl.changes, nil
}
