package session

import (
	"bytes"
	"context"
	"time"

	"cistern/gossip/base/retry"
)

// positionsInterval is the time between writes of positions. After a crash, clients get the records
// of this time again.
const positionsInterval = 10 * time.Second

// savePositions saves the positions of connected clients until ctx ends. Most clients are idle:
// they have all records. The entry of the process has the positions for all of them. The sessions
// of the other clients are written one by one.
func (d *Durable) savePositions(ctx context.Context) {
	tick := time.NewTicker(positionsInterval)
	defer tick.Stop()
	for retry.Await(ctx, tick.C) == nil {
		if d.c.Live == nil {
			continue
		}
		live := storeOffsets(d.c.Live()) // before IsIdle is called, so that idle clients have all these records
		idle, hasPositions := d.saveClients(ctx)
		d.mu.Lock()
		if hasPositions && !bytes.Equal(encode(live), encode(d.positions)) && !d.wouldHideRecords(idle) {
			d.positions = live
			d.announce()
		}
		d.mu.Unlock()
	}
}

// wouldHideRecords reports whether a client could miss records after a crash if new positions were
// written now. This happens if the client is no longer idle, and the table still has it as idle,
// since its last change could not be written. idle has the connections of idle clients. mu is held.
func (d *Durable) wouldHideRecords(idle map[*Client]bool) bool {
	for id, cl := range d.clients {
		if cl.entry.State == nil || cl.conn != nil && idle[cl.conn] {
			continue
		}
		if e, ok := d.stored(id); ok && e.Process == d.process && e.Connected && e.Idle && !bytes.Equal(e.State, noState) {
			return true
		}
	}
	return false
}

// saveClients writes the sessions of clients that are not idle, or were not idle the last time. It
// returns the connections of idle clients, and whether any client has a position.
func (d *Durable) saveClients(ctx context.Context) (idle map[*Client]bool, hasPositions bool) {
	d.mu.Lock()
	var connected []*client
	for _, cl := range d.clients {
		if cl.conn != nil && cl.conn.IsIdle != nil && cl.entry.State != nil {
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
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	for cl, number := range numbers {
		_ = d.await(ctx, cl, number) // after an error, the table has the session as it was
	}
	return idle, hasPositions
}

// saveClient writes the session of a client if that is necessary. If the client is idle, it adds
// the connection to idle. It returns the number of the change, or 0 if there is none.
func (d *Durable) saveClient(cl *client, idle map[*Client]bool) (number int, hasPositions bool) {
	d.mu.Lock()
	conn, before, wasIdle, state := cl.conn, cl.changes, cl.entry.Idle, cl.entry.State
	d.mu.Unlock()
	if conn == nil {
		return 0, false
	}
	isIdle := conn.IsIdle()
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
	if cl.conn != conn || cl.changes != before { // Save has written the session meanwhile
		return cl.changes, hasPositions
	}
	if isIdle == wasIdle && bytes.Equal(state, cl.entry.State) {
		return 0, hasPositions
	}
	cl.entry.Idle, cl.entry.State = isIdle, state
	d.change(cl)
	return cl.changes, hasPositions
}

// noState is the session of a client that only publishes.
var noState = encodeState(&State{})
