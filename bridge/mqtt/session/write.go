package session

import (
	"context"
	"errors"
	"fmt"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
	"cistern/segstore/table"
)

const (
	maxEntriesPerWrite = 1000 // entries per write
	writeTimeout       = 10 * time.Second
	retryDelay         = time.Second // delay after a failed write

	// maxUnwritten is the number of entries that may be pending while the table cannot be written. Beyond it,
	// new sessions last only as long as their connections.
	maxUnwritten = 20_000

	// maxUnwrittenBytes limits the memory used by unwritten sessions whose clients have disconnected. The
	// table could not hold more than that anyway. Sessions beyond the limit are ended.
	maxUnwrittenBytes = 2 * TableBytes
)

// change advances the version of a client's entry and queues it for writing. d.mu must be held.
func (d *Durable) change(cl *client) {
	cl.entry.step = max(cl.entry.step+1, stepOwn)
	d.put(cl)
}

// put queues a client's entry for writing without changing its version. d.mu must be held.
func (d *Durable) put(cl *client) {
	cl.changes++
	cl.err = nil
	cl.isUnwritable = false
	d.queue(cl)
}

func (d *Durable) queue(cl *client) {
	if !cl.dirty {
		cl.dirty = true
		d.dirty = append(d.dirty, cl)
		chans.Wake(d.work)
	}
}

// write writes changed entries until ctx is canceled. Entries that change during one write are batched into
// the next.
func (d *Durable) write(ctx context.Context) {
	limit := time.AfterFunc(d.c.Table.Timeout(readyTimeout), d.setReady)
	defer limit.Stop()
	if d.c.Table.Exists() {
		d.mu.Lock()
		d.announce()
		d.mu.Unlock()
	} else {
		d.setReady()
	}
	for ctx.Err() == nil {
		if d.writeNext(ctx) {
			_ = retry.Sleep(ctx, d.throttle()) // each QoS 2 message changes a session
		} else {
			_ = chans.Await(ctx, d.work)
		}
	}
}

// flush writes the remaining changes.
func (d *Durable) flush() {
	ctx, cancel := context.WithTimeout(context.Background(), d.c.Table.Timeout(flushTimeout))
	defer cancel()
	for ctx.Err() == nil && d.writeNext(ctx) {
	}
}

const flushTimeout = 3 * time.Second

// writeNext writes a batch of entries, and returns false if there is nothing to write. The process's entry is
// written first, since other gateways need it to interpret the clients' entries.
func (d *Durable) writeNext(ctx context.Context) bool {
	if d.mustAnnounce() {
		end := d.watchWrite()
		err := d.announceNow(ctx)
		end()
		d.mu.Lock()
		d.trackFailure(err)
		d.mu.Unlock()
		if err != nil {
			_ = retry.Sleep(ctx, retryDelay)
			return true
		}
		d.loadProcesses()
		d.setReady()
	}
	clients, numbers, changes := d.takeDirty()
	if len(clients) == 0 {
		return false
	}
	timed, cancel := context.WithTimeout(ctx, d.c.Table.Timeout(writeTimeout))
	end := d.watchWrite()
	d.c.Table.PutAll(timed, changes)
	end()
	cancel()
	d.handleWritten(clients, numbers, changes)
	return true
}

// setReady unblocks Open.
func (d *Durable) setReady() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !chans.IsReady(d.ready) {
		close(d.ready)
	}
}

// takeDirty returns the clients whose entries are to be written next, with the sequence numbers of their
// changes.
func (d *Durable) takeDirty() (clients []*client, numbers []int, changes []table.Change) {
	d.mu.Lock()
	defer d.mu.Unlock()
	used, _ := d.c.Table.Usage()
	for len(d.dirty) > 0 && len(clients) < maxEntriesPerWrite {
		cl := d.dirty[0]
		d.dirty[0] = nil
		d.dirty = d.dirty[1:]
		cl.dirty = false
		old, known := d.c.Table.Get(cl.id)
		value := cl.entry.encode()
		if !known && cl.entry.isEmpty() {
			cl.finish(cl.changes, nil)
			continue
		}
		switch err := d.admit(cl, old, value, &used); {
		case err == nil:
			clients = append(clients, cl)
			numbers = append(numbers, cl.changes)
			changes = append(changes, table.Change{Key: cl.id, Value: value})
		case known:
			d.handleResult(cl, cl.changes, err)
		default:
			d.skipWrite(cl, err)
		}
	}
	if len(d.dirty) == 0 {
		d.dirty = nil
	}
	return clients, numbers, changes
}

// skipWrite completes a change without writing it, for a client that does not fit in the table. d.mu must be
// held.
func (d *Durable) skipWrite(cl *client, err error) {
	d.noteRejection(cl, err)
	if cl.conn == nil {
		err = nil // no caller is waiting for it
	}
	cl.finish(cl.changes, err)
}

// noteRejection handles the result of a client's last change, if the table had no space for it. d.mu must be held.
func (d *Durable) noteRejection(cl *client, err error) {
	d.lastRejection.record(cl.id, err)
	if IsNoSpace(err) && cl.isClaimingWill() { // a full table must not hold wills back
		cl.isUnwritable = true
		d.scheduleAt(cl.id, 0)
	}
}

// handleWritten handles the results of a write.
func (d *Durable) handleWritten(clients []*client, numbers []int, changes []table.Change) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var failure error
	for i, cl := range clients {
		err := changes[i].Err
		if err != nil && !IsNoSpace(err) {
			failure = err
		}
		d.handleResult(cl, numbers[i], err)
	}
	d.trackFailure(failure)
}

// handleResult handles the result of writing one change. d.mu must be held.
func (d *Durable) handleResult(cl *client, number int, err error) {
	if cl.changes == number {
		d.noteRejection(cl, err)
	}
	if err != nil && !(IsNoSpace(err) && cl.conn != nil) {
		d.failed = append(d.failed, cl)
		return
	}
	cl.finish(number, err)
}

// trackFailure tracks how long the table has been unwritable. err is nil after a successful write.
// Out-of-space errors do not count. d.mu must be held.
func (d *Durable) trackFailure(err error) {
	switch {
	case errors.Is(err, context.Canceled): // the gateway is shutting down, and Run retries before it returns
	case err == nil:
		d.stalledAt = time.Time{}
		d.failure = nil
	case d.failure == nil:
		d.markStalled()
		d.failure = err
		d.c.Logger.Warn("mqtt: sessions can't be saved now: a device that connects to another gateway may not find its session", "error", err)
	}
}

// retry requeues the entries that could not be written, and ends the sessions in excess of maxUnwrittenBytes.
func (d *Durable) retry() {
	d.mu.Lock()
	defer d.mu.Unlock()
	size := 0
	for _, cl := range d.failed {
		offline := cl.conn == nil && !cl.entry.Connected
		if offline {
			size += len(cl.entry.State)
		}
		if offline && size > maxUnwrittenBytes {
			size -= len(cl.entry.State)
			d.lastRejection.record(cl.id, fmt.Errorf("%w: too many sessions are waiting for space", table.ErrFull))
			cl.entry.Expiry = 0
			cl.entry.WillDelay = 0 // its will is due now
			d.scheduleAt(cl.id, 0)
		}
		if cl.written < cl.changes {
			d.queue(cl)
		}
	}
	d.failed = nil
}

// finish records the result of writing all changes up to number. Durable.mu must be held.
func (cl *client) finish(number int, err error) {
	switch {
	case err == nil:
		cl.written = number
	case cl.changes == number:
		cl.err = err
	}
	cl.notify()
}

// notify wakes the callers of await. Durable.mu must be held.
func (cl *client) notify() {
	if cl.outcome != nil {
		close(cl.outcome)
		cl.outcome = nil
	}
}

// await waits until a client's change is on disk or has been rejected by the table.
func (d *Durable) await(ctx context.Context, cl *client, number int) error {
	for {
		d.mu.Lock()
		written := cl.written >= number
		err := cl.err
		if cl.outcome == nil {
			cl.outcome = make(chan struct{})
		}
		outcome := cl.outcome
		d.mu.Unlock()
		if written || err != nil {
			return err
		}
		if err := chans.Await(ctx, outcome); err != nil {
			return err
		}
	}
}
