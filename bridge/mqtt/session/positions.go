package session

import (
	"bytes"
	"context"
	"time"

	"cistern/gossip/base/chans"
)

// positionsInterval is how often positions are written. After a crash, clients receive up to this interval's
// records again.
const positionsInterval = 10 * time.Second

// savePositions periodically saves the positions of connected clients until ctx is canceled. Most clients are
// idle, meaning that they have received all records, so the process's entry holds one set of positions for
// all of them. The sessions of the other clients are written individually.
func (d *Durable) savePositions(ctx context.Context) {
	tick := time.NewTicker(positionsInterval)
	defer tick.Stop()
	for chans.Await(ctx, tick.C) == nil {
		live := storeOffsets(d.server.LivePositions()) // read before calling Idle, so that idle clients have all of these records
		idle, hasPositions := d.saveClients(ctx)
		d.mu.Lock()
		if hasPositions && !bytes.Equal(encode(live), encode(d.positions)) && !d.wouldHideRecords(idle) {
			d.positions = live
			d.announce()
		}
		d.mu.Unlock()
	}
}

// wouldHideRecords reports whether writing new positions now could make a client miss records after a crash.
// That happens if the client is no longer idle but the table still lists it as idle, because its last change
// could not be written. idle holds the connections of the idle clients. d.mu must be held.
func (d *Durable) wouldHideRecords(idle map[*Client]bool) bool {
	for id, cl := range d.clients {
		if cl.entry.State == nil || (cl.conn != nil && idle[cl.conn]) {
			continue
		}
		e, ok := d.stored(id)
		connectedHere := ok && e.Process == d.process && e.Connected
		if connectedHere && e.Idle && !bytes.Equal(e.State, noState) {
			return true
		}
	}
	return false
}

// saveClients writes the sessions of clients that are not idle, or were not idle last time. It returns the
// connections of the idle clients, and whether any client has a position.
func (d *Durable) saveClients(ctx context.Context) (idle map[*Client]bool, hasPositions bool) {
	d.mu.Lock()
	var connected []*client
	for _, cl := range d.clients {
		if cl.conn != nil && cl.conn.Idle != nil && cl.entry.State != nil {
			connected = append(connected, cl)
		}
	}
	d.mu.Unlock()
	idle = map[*Client]bool{}
	numbers := map[*client]int{}
	for _, cl := range connected {
		number, has := d.saveClient(cl, idle)
		hasPositions = hasPositions || has
		if number > 0 {
			numbers[cl] = number
		}
	}
	ctx, cancel := context.WithTimeout(ctx, d.c.Table.Timeout(writeTimeout))
	defer cancel()
	for cl, number := range numbers {
		_ = d.await(ctx, cl, number) // after an error, the table keeps the previous session
	}
	return idle, hasPositions
}

// saveClient writes a client's session if necessary, and adds its connection to idle if the client is idle.
// It returns the sequence number of the change, or 0 if there is none.
func (d *Durable) saveClient(cl *client, idle map[*Client]bool) (number int, hasPositions bool) {
	d.mu.Lock()
	conn := cl.conn
	before := cl.changes
	wasIdle := cl.entry.Idle
	state := cl.entry.State
	d.mu.Unlock()
	if conn == nil {
		return 0, false
	}
	isIdle := conn.Idle()
	if isIdle {
		idle[conn] = true
	}
	if !isIdle || !wasIdle {
		now := conn.State()
		if now == nil {
			return 0, true
		}
		state = encodeState(now)
	}
	hasPositions = !bytes.Equal(state, noState)
	d.mu.Lock()
	defer d.mu.Unlock()
	if cl.conn != conn || cl.changes != before { // Save has written the session in the meantime
		return cl.changes, hasPositions
	}
	if isIdle == wasIdle && bytes.Equal(state, cl.entry.State) {
		return 0, hasPositions
	}
	cl.entry.Idle = isIdle
	cl.entry.State = state
	d.change(cl)
	return cl.changes, hasPositions
}

// noState is the encoded session of a client that only publishes.
var noState = encodeState(&State{})
