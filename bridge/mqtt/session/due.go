package session

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"
	"time"

	"cistern/segstore/table"
)

// Count implements Counter. An expired session is counted only by the gateway that removes it.
func (d *Durable) Count() (offline, expired int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.due), d.expired
}

// OfflineClients implements Lister.
func (d *Durable) OfflineClients() iter.Seq[OfflineClient] {
	return func(yield func(OfflineClient) bool) {
		d.mu.Lock()
		ids := slices.Collect(maps.Keys(d.due))
		d.mu.Unlock()
		for _, id := range ids {
			if a, ok := d.offlineClient(id); ok && !yield(a) {
				return
			}
		}
	}
}

// offlineClient describes an offline client. ok is false if the client is connected or has no session.
func (d *Durable) offlineClient(id string) (a OfflineClient, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	e := d.find(id)
	cl := d.clients[id]
	connectedHere := cl != nil && cl.conn != nil
	if connectedHere || d.isConnectedElsewhere(e) {
		return a, false
	}
	if e == nil || d.validSession(e) == nil {
		return a, false
	}
	a = OfflineClient{Client: ClientID(id), User: cmp.Or(e.User, e.Claimed), OfflineFor: -1}
	ended := e.EndedAt
	if p := d.processes[e.Process]; e.Connected && p != nil { // its gateway has died
		ended = p.diedAt
	}
	if ended > 0 {
		a.OfflineFor = time.Duration(d.clock.now()-min(ended, d.clock.now())) * time.Millisecond
	}
	return a, true
}

// Stored waits for this gateway's table to catch up with the site, and then returns all of the site's
// persistent sessions, whether connected or not. The positions are the ones most recently written. The only
// error is that of ctx.
func (d *Durable) Stored(ctx context.Context) (iter.Seq[Stored], error) {
	if err := d.c.Table.AwaitCaughtUp(ctx); err != nil {
		return nil, err
	}
	d.loadProcesses() // needed for the positions of idle clients; Run may not have seen the latest changes yet
	return func(yield func(Stored) bool) {
		for _, key := range d.allKeys() {
			if s, ok := d.storedSession(key); ok && !yield(s) {
				return
			}
		}
	}, nil
}

// OfflineStates returns the sessions in a Durable's table whose clients have disconnected. It needs no running gateway, and
// so leaves out the clients of a gateway that has just failed.
func OfflineStates(t *table.Table) (all []*State) {
	for _, value := range t.Range("") {
		e, ok := decodeEntry(value)
		if !ok || e.Expiry == 0 || e.Connected {
			continue
		}
		if state := decodeState(e.State); state != nil {
			all = append(all, state)
		}
	}
	return all
}

// StoredFor implements Lister.
func (d *Durable) StoredFor(ctx context.Context, id string) (all []Stored, err error) {
	if err := d.c.Table.AwaitCaughtUp(ctx); err != nil {
		return nil, err
	}
	d.loadProcesses() // see Stored
	for _, key := range d.keys.lookup(id) {
		if s, ok := d.storedSession(key); ok {
			all = append(all, s)
		}
	}
	return all, nil
}

// allKeys returns the sorted keys of the table and of the clients whose entries have not been written yet.
func (d *Durable) allKeys() []string {
	d.mu.Lock()
	keys := slices.Collect(maps.Keys(d.clients))
	d.mu.Unlock()
	for key := range d.c.Table.Range("") {
		keys = append(keys, key)
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// storedSession returns the session stored under key. ok is false if there is none.
func (d *Durable) storedSession(key string) (s Stored, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	e := d.find(key)
	state := decodeState(d.validSession(e))
	if state == nil {
		return s, false
	}
	return Stored{Client: ClientID(key), Owner: e.Owner, State: state}, true
}

// recheckDelay is the delay before rechecking whether another gateway has handled a client that is due.
const recheckDelay = 5 * time.Second

// schedule schedules the publication of a client's will or the expiry of its session. The client must not be
// connected to this gateway. d.mu must be held.
func (d *Durable) schedule(id string, e *entry) {
	switch {
	case !e.Connected:
		d.scheduleAt(id, d.dueAt(e))
	case e.Process == d.process || d.isDead(e.Process):
		d.scheduleAt(id, d.clock.now()+ms(ReconnectGrace))
	default:
		delete(d.due, id)
	}
}

func (d *Durable) scheduleAt(id string, at uint64) {
	d.due[id] = at
	d.nextDue = min(d.nextDue, at)
}

// handleDue publishes an offline client's will or expires its session. It acts only on the gateway of the
// client's last connection, or on the table's leader if that gateway has died or fails to publish the will.
func (d *Durable) handleDue(id string) {
	d.mu.Lock()
	delete(d.due, id)
	e := d.find(id)
	cl := d.clients[id]
	if e == nil || (cl != nil && cl.isActive()) {
		d.mu.Unlock()
		return
	}
	isOwn := e.Process == d.process
	isWillOverdue := d.isWillDue(e) && d.clock.now() >= e.EndedAt+e.WillDelay+ms(ReconnectGrace)
	isAbandoned := !isOwn && (d.isDead(e.Process) || isWillOverdue)
	switch {
	case isOwn, isAbandoned && d.c.Table.Leads():
	case isAbandoned || !e.Connected:
		d.scheduleAt(id, d.clock.now()+ms(recheckDelay))
		fallthrough
	default:
		d.mu.Unlock()
		return
	}
	cl = d.setEntry(id, e)
	if e.Connected || isAbandoned {
		d.adopt(&cl.entry)
	}
	d.handleOffline(cl)
}

// adopt takes over a client's entry after its gateway has died. If the client was connected, it is assumed to
// have disconnected ReconnectGrace ago. d.mu must be held.
func (d *Durable) adopt(e *entry) {
	if e.Connected {
		e.Adopted = e.opened
		e.EndedAt = d.clock.now()
		e.EndedAt -= min(e.EndedAt, ms(ReconnectGrace))
		e.WillDelay = max(e.WillDelay, ms(ReconnectGrace))
		e.State = d.lastWritten(e)
		if e.Expiry == 0 {
			e.State = nil
		}
	}
	if e.State == nil && e.Will != nil { // or the gateway would publish the will again, should it come back
		e.Expiry = uint32(tombstoneTTL / time.Second)
	}
	e.version = version{opened: e.opened + 1}
	e.Process = d.process
	e.Connected = false
	e.Idle = false
	e.Clean = false
}

// handleOffline removes an offline client's session if it has expired, publishes its will if that is due, and
// writes the entry. d.mu must be held on entry, and is unlocked on return.
func (d *Durable) handleOffline(cl *client) {
	e := &cl.entry
	now := d.clock.now()
	if now >= d.expiresAt(e) {
		if e.State != nil {
			d.expired++
		}
		e.State = nil
		e.Expiry = 0
	}
	if d.isWillDue(e) {
		d.claimWill(cl) // unlocks d.mu
		return
	}
	d.change(cl)
	d.schedule(cl.id, e)
	d.mu.Unlock()
}
