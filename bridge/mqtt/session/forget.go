package session

import (
	"context"
	"fmt"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/base/fault"
)

// ErrUnknownClient is returned by Forget for a client ID that has no session, will or owner.
var ErrUnknownClient = fault.NotFound.Errorf("no such client id")

// Forget implements Registry.
func (d *Durable) Forget(ctx context.Context, id string) error {
	if err := chans.Await(ctx, d.ready); err != nil {
		return err
	}
	d.ownersMu.Lock()
	_, hasOwner := d.findOwner(id)
	delete(d.newOwners, id)
	d.ownersMu.Unlock()
	known := hasOwner
	for _, key := range d.keys.lookup(id) {
		d.mu.Lock()
		cl, number, err := d.endSession(key)
		d.mu.Unlock()
		if cl != nil {
			known = true
			err = d.await(ctx, cl, number)
		}
		if err != nil {
			return err
		}
	}
	switch {
	case !known:
		return fmt.Errorf("%w: %q", ErrUnknownClient, id)
	case hasOwner:
		return d.c.IDOwners.Delete(ctx, id)
	}
	return nil
}

// endSession ends a client's session and discards its will. It returns the client and the sequence number of
// the change, or nil if there is nothing to end. If the client is connected to another gateway, that gateway
// disconnects it when it reads the entry. d.mu must be held.
func (d *Durable) endSession(id string) (cl *client, number int, err error) {
	if cl = d.clients[id]; cl != nil && cl.conn != nil {
		return nil, 0, fmt.Errorf("client %q has reconnected: switch it off or remove its user, then try again", ClientID(id))
	}
	old := d.find(id)
	if old == nil || (!old.Connected && !old.hasSessionOrWill()) {
		return nil, 0, nil
	}
	now := d.clock.now()
	cl = d.setEntry(id, &entry{version: version{opened: max(now, old.opened+1)}, Process: d.process, Owner: old.Owner,
		EndedAt: now, Expiry: uint32(tombstoneTTL / time.Second)})
	d.change(cl)
	d.schedule(id, &cl.entry)
	return cl, cl.changes, nil
}
