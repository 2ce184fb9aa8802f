package session

import (
	"context"
	"time"

	"cistern/gossip/base/retry"
	"cistern/segstore/table"
)

// stallTime is how long a table write may take before it is considered stalled.
const stallTime = 500 * time.Millisecond

// markStalled records that the table is not accepting writes. d.mu must be held.
func (d *Durable) markStalled() {
	if d.stalledAt.IsZero() {
		d.stalledAt = time.Now()
	}
	retry.Wake(d.parkWork)
}

// watchWrite calls markStalled after stallTime, unless the returned function is called first.
func (d *Durable) watchWrite() (end func()) {
	done := false
	timer := time.AfterFunc(stallTime, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		if !done {
			d.markStalled()
		}
	})
	return func() {
		timer.Stop()
		d.mu.Lock()
		defer d.mu.Unlock()
		done = true
	}
}

// park keeps Config.Parked up to date until ctx is canceled.
func (d *Durable) park(ctx context.Context) {
	for d.c.Parked != nil && retry.Await(ctx, d.parkWork) == nil {
		clients, numbers, changes := d.takeUnparked(d.c.MayPark())
		if len(changes) == 0 {
			continue
		}
		d.c.Parked.PutAll(ctx, changes)
		d.mu.Lock()
		for i, cl := range clients {
			if changes[i].Err == nil { // after an error, tick triggers another attempt
				cl.parked = numbers[i]
				cl.notify()
			}
		}
		d.mu.Unlock()
	}
}

// takeUnparked returns the pending changes to Config.Parked. The clients' entries come first, with the
// sequence numbers of their changes, followed by deletions of the entries that have reached the site's table.
func (d *Durable) takeUnparked(mayPark bool) (clients []*client, numbers []int, changes []table.Change) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if mayPark && !d.stalledAt.IsZero() {
		for id, cl := range d.clients {
			if cl.saved() < cl.changes && cl.err == nil && d.hasSession(cl) {
				clients, numbers = append(clients, cl), append(numbers, cl.changes)
				changes = append(changes, table.Change{Key: id, Value: cl.entry.encode()})
			}
		}
	}
	for id := range d.c.Parked.Range("") {
		isObsolete := true // the entry has been superseded in the table
		if cl := d.clients[id]; cl != nil {
			isObsolete = cl.written == cl.changes || cl.written >= cl.parked && d.stalledAt.IsZero()
		}
		if isObsolete {
			changes = append(changes, table.Change{Key: id})
		}
	}
	return clients, numbers, changes
}

// hasSession reports whether a client has a session, or has ended one that is still on disk. d.mu must be
// held.
func (d *Durable) hasSession(cl *client) bool {
	if cl.entry.State != nil || cl.parked > cl.written {
		return true
	}
	e, ok := d.stored(cl.id)
	return ok && e.State != nil
}

// loadParked restores the entries that an earlier process parked.
func (d *Durable) loadParked() {
	for id, value := range d.c.Parked.Range("") {
		e, ok := decodeEntry(value)
		if !ok { // the session has ended
			e = &entry{}
			e.version, _, _ = splitVersion(value)
		}
		if stored, ok := d.stored(id); ok && !stored.isOlder(e.version) {
			continue
		}
		d.clock.observe(max(e.opened, e.EndedAt))
		cl := d.setEntry(id, e)
		d.put(cl)
		cl.parked = cl.changes
		d.schedule(id, e)
	}
}
