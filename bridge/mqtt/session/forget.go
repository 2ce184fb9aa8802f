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
func (d *Durable) Forget(ctx context.Context, id string) error {
	if err := retry.Await(ctx, d.ready); err != nil {
		return err
	}
	_, hasPublisher := d.findPublisher(id)
	d.publishersMu.Lock()
	delete(d.newPublishers, id)
	d.publishersMu.Unlock()
	d.mu.Lock()
	cl, number, err := d.endSession(id)
	d.mu.Unlock()
	switch {
	case err != nil:
	case cl != nil:
		err = d.await(ctx, cl, number)
	case !hasPublisher:
		err = fmt.Errorf("%w: %q", ErrUnknownClient, id)
	}
	if err == nil && hasPublisher {
		err = d.c.Publishers.Delete(ctx, id)
	}
	return err
}

// endSession ends the session of a client and drops its will. It returns the client and the number of the change, or nil if
// there is nothing to end. Another gateway ends its connection when it reads the entry. mu is held.
func (d *Durable) endSession(id string) (cl *client, number int, err error) {
	if cl = d.clients[id]; cl != nil && cl.conn != nil {
		return nil, 0, fmt.Errorf("client %q has connected again meanwhile: switch it off or remove its user, and try again", id)
	}
	old := d.find(id)
	if old == nil || !old.Connected && old.State == nil && old.Will == nil {
		return nil, 0, nil
	}
	now := d.clock.now()
	cl = d.setEntry(id, &entry{version: version{opened: max(now, old.opened+1)}, Process: d.process, Owner: old.Owner,
		EndedAt: now, Expiry: uint32(keepEnded / time.Second)})
	d.change(cl)
	d.plan(id, &cl.entry)
	return cl, cl.changes, nil
}
