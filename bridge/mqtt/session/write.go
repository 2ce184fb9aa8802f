package session

import (
	"context"
	"errors"
	"fmt"
	"time"

	"cistern/gossip/base/retry"
	"cistern/segstore/table"
)

const (
	writesMax    = 1000 // entries that are written together
	writeTimeout = 10 * time.Second
	retryPause   = time.Second // after entries that could not be written

	// unwrittenMax is the number of entries that may wait while the table can't be written. Beyond
	// it, new sessions end with their connections.
	unwrittenMax = 20_000

	// unwrittenBytesMax limits the memory for sessions that wait for the table after their clients
	// have left. The table would have no room for more. Further sessions end.
	unwrittenBytesMax = 2 * TableBytes
)

// change gives the entry of a client its next version, and queues it for writing. mu is held.
func (d *Durable) change(cl *client) {
	cl.entry.step = max(cl.entry.step+1, stepOwn)
	d.put(cl)
}

// put queues the entry of a client for writing, without a new version. mu is held.
func (d *Durable) put(cl *client) {
	cl.changes++
	cl.err = nil
	d.queue(cl)
	if !d.stalledAt.IsZero() {
		retry.Wake(d.parkWork)
	}
}

func (d *Durable) queue(cl *client) {
	if !cl.isDirty {
		cl.isDirty = true
		d.dirty = append(d.dirty, cl)
		retry.Wake(d.work)
	}
}

// write writes changed entries until ctx ends. Entries that change during one write go together in
// the next.
func (d *Durable) write(ctx context.Context) {
	limit := time.AfterFunc(readyWait, d.setReady)
	defer limit.Stop()
	if d.c.Table.Exists() {
		d.mu.Lock()
		d.announce()
		d.mu.Unlock()
	} else {
		d.setReady()
	}
	for ctx.Err() == nil {
		if !d.writeNext(ctx) {
			_ = retry.Await(ctx, d.work)
		}
	}
}

// flush writes the last changes.
func (d *Durable) flush() {
	ctx, cancel := context.WithTimeout(context.Background(), flushWait)
	defer cancel()
	for ctx.Err() == nil && d.writeNext(ctx) {
	}
}

const flushWait = 3 * time.Second

// writeNext writes some entries. The entry of the process comes first, since the other gateways
// need it to read those of the clients. writeNext returns false if there is nothing to write.
func (d *Durable) writeNext(ctx context.Context) bool {
	if d.mustAnnounce() {
		end := d.watchWrite()
		err := d.announceNow(ctx)
		end()
		d.mu.Lock()
		d.noteFailure(err)
		d.mu.Unlock()
		if err != nil {
			_ = retry.Sleep(ctx, retryPause)
			return true
		}
		d.loadProcesses()
		d.setReady()
	}
	clients, numbers, changes := d.takeDirty()
	if len(clients) == 0 {
		return false
	}
	timed, cancel := context.WithTimeout(ctx, writeTimeout)
	end := d.watchWrite()
	d.c.Table.PutAll(timed, changes)
	end()
	cancel()
	d.noteWritten(clients, numbers, changes)
	return true
}

// setReady lets Open continue.
func (d *Durable) setReady() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !retry.IsReady(d.ready) {
		close(d.ready)
	}
}

// takeDirty returns the clients with the entries to write next, and the numbers of their changes.
func (d *Durable) takeDirty() (clients []*client, numbers []int, changes []table.Change) {
	d.mu.Lock()
	defer d.mu.Unlock()
	used, _ := d.c.Table.Usage()
	for len(d.dirty) > 0 && len(clients) < writesMax {
		cl := d.dirty[0]
		d.dirty[0] = nil
		d.dirty = d.dirty[1:]
		cl.isDirty = false
		old, isKnown := d.c.Table.Get(cl.id)
		value := cl.entry.encode()
		if !isKnown && cl.entry.isEmpty() {
			cl.finish(cl.changes, nil)
			continue
		}
		switch err := d.admit(cl, old, value, &used); {
		case err == nil:
			clients, numbers = append(clients, cl), append(numbers, cl.changes)
			changes = append(changes, table.Change{Key: cl.id, Value: value})
		case isKnown:
			d.noteResult(cl, cl.changes, err)
		default:
			d.leaveOut(cl, err)
		}
	}
	if len(d.dirty) == 0 {
		d.dirty = nil
	}
	return clients, numbers, changes
}

// leaveOut completes a change without a write, for a client that gets no room in the table. mu is held.
func (d *Durable) leaveOut(cl *client, err error) {
	d.refused.note(cl.id, err)
	if cl.conn == nil {
		err = nil // no caller waits for it
	}
	cl.finish(cl.changes, err)
}

// noteWritten handles the results of a write.
func (d *Durable) noteWritten(clients []*client, numbers []int, changes []table.Change) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var failure error
	for i, cl := range clients {
		err := changes[i].Err
		if err != nil && !HasNoRoom(err) {
			failure = err
		}
		d.noteResult(cl, numbers[i], err)
	}
	d.noteFailure(failure)
}

// noteResult handles the result of writing one change. mu is held.
func (d *Durable) noteResult(cl *client, number int, err error) {
	if cl.changes == number {
		d.refused.note(cl.id, err)
	}
	if err != nil && !(HasNoRoom(err) && cl.conn != nil) {
		d.failed = append(d.failed, cl)
		return
	}
	cl.finish(number, err)
}

// noteFailure notes since when the table can't be written. err is nil if it can be written. Errors
// because of missing room do not count. mu is held.
func (d *Durable) noteFailure(err error) {
	switch {
	case errors.Is(err, context.Canceled): // the gateway stops, and Run tries again at the end
	case err == nil:
		d.stalledAt, d.failure = time.Time{}, nil
	case d.failure == nil:
		d.noteStall()
		d.failure = err
		d.c.Logger.Warn("mqtt: sessions can't be saved now: a device that connects to another gateway may not find its session", "error", err)
	}
}

// retry queues the entries again that could not be written. Sessions beyond unwrittenBytesMax end.
func (d *Durable) retry() {
	d.mu.Lock()
	defer d.mu.Unlock()
	size := 0
	for _, cl := range d.failed {
		isAway := cl.conn == nil && !cl.entry.Connected
		if isAway {
			size += len(cl.entry.State)
		}
		if isAway && size > unwrittenBytesMax {
			size -= len(cl.entry.State)
			d.refused.note(cl.id, fmt.Errorf("%w: too many sessions wait for room", table.ErrFull))
			cl.entry.Expiry, cl.entry.WillDelay = 0, 0 // its will is due now
			d.planAt(cl.id, 0)
		}
		if cl.written < cl.changes {
			d.queue(cl)
		}
	}
	d.failed = nil
}

// finish sets the result of a write, up to a change. Durable.mu is held.
func (cl *client) finish(number int, err error) {
	switch {
	case err == nil:
		cl.written = number
	case cl.changes == number:
		cl.err = err
	}
	cl.notify()
}

// notify wakes the callers of await. Durable.mu is held.
func (cl *client) notify() {
	if cl.outcome != nil {
		close(cl.outcome)
		cl.outcome = nil
	}
}

// await waits until a change of a client is on flash, or the table has refused it.
func (d *Durable) await(ctx context.Context, cl *client, number int) error {
	for {
		d.mu.Lock()
		written, err := cl.kept() >= number, cl.err
		if cl.outcome == nil {
			cl.outcome = make(chan struct{})
		}
		outcome := cl.outcome
		d.mu.Unlock()
		if written || err != nil {
			return err
		}
		if err := retry.Await(ctx, outcome); err != nil {
			return err
		}
	}
}
