package session

import (
	"context"
	"errors"
	"fmt"
	"time"

	"cistern/gossip/retry"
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
func (s *Durable) change(cl *client) {
	cl.entry.step = max(cl.entry.step+1, stepOwn)
	s.put(cl)
}

// put queues the entry of a client for writing, without a new version. mu is held.
func (s *Durable) put(cl *client) {
	cl.changes++
	cl.err = nil
	s.queue(cl)
	if !s.stalledAt.IsZero() {
		retry.Wake(s.parkWork)
	}
}

func (s *Durable) queue(cl *client) {
	if !cl.isDirty {
		cl.isDirty = true
		s.dirty = append(s.dirty, cl)
		retry.Wake(s.work)
	}
}

// write writes changed entries until ctx ends. Entries that change during one write go together in
// the next.
func (s *Durable) write(ctx context.Context) {
	limit := time.AfterFunc(readyWait, s.setReady)
	defer limit.Stop()
	if s.c.Table.Exists() {
		s.mu.Lock()
		s.announce()
		s.mu.Unlock()
	} else {
		s.setReady()
	}
	for ctx.Err() == nil {
		if !s.writeNext(ctx) {
			_ = retry.Await(ctx, s.work)
		}
	}
}

// flush writes the last changes.
func (s *Durable) flush() {
	ctx, cancel := context.WithTimeout(context.Background(), flushWait)
	defer cancel()
	for ctx.Err() == nil && s.writeNext(ctx) {
	}
}

const flushWait = 3 * time.Second

// writeNext writes some entries. The entry of the process comes first, since the other gateways
// need it to read those of the clients. writeNext returns false if there is nothing to write.
func (s *Durable) writeNext(ctx context.Context) bool {
	if s.mustAnnounce() {
		end := s.watchWrite()
		err := s.announceNow(ctx)
		end()
		s.mu.Lock()
		s.noteFailure(err)
		s.mu.Unlock()
		if err != nil {
			_ = retry.Sleep(ctx, retryPause)
			return true
		}
		s.loadProcesses()
		s.setReady()
	}
	clients, numbers, changes := s.takeDirty()
	if len(clients) == 0 {
		return false
	}
	timed, cancel := context.WithTimeout(ctx, writeTimeout)
	end := s.watchWrite()
	s.c.Table.PutAll(timed, changes)
	end()
	cancel()
	s.noteWritten(clients, numbers, changes)
	return true
}

// setReady lets Open continue.
func (s *Durable) setReady() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !retry.IsReady(s.ready) {
		close(s.ready)
	}
}

// takeDirty returns the clients with the entries to write next, and the numbers of their changes.
func (s *Durable) takeDirty() (clients []*client, numbers []int, changes []table.Change) {
	s.mu.Lock()
	defer s.mu.Unlock()
	used, _ := s.c.Table.Usage()
	for len(s.dirty) > 0 && len(clients) < writesMax {
		cl := s.dirty[0]
		s.dirty[0] = nil
		s.dirty = s.dirty[1:]
		cl.isDirty = false
		old, isKnown := s.c.Table.Get(cl.id)
		value := cl.entry.encode()
		if !isKnown && cl.entry.isEmpty() {
			cl.finish(cl.changes, nil)
			continue
		}
		switch err := s.admit(cl, old, value, &used); {
		case err == nil:
			clients, numbers = append(clients, cl), append(numbers, cl.changes)
			changes = append(changes, table.Change{Key: cl.id, Value: value})
		case isKnown:
			s.noteResult(cl, cl.changes, err)
		default:
			s.leaveOut(cl, err)
		}
	}
	if len(s.dirty) == 0 {
		s.dirty = nil
	}
	return clients, numbers, changes
}

// leaveOut completes a change without a write, for a client that gets no room in the table. mu is held.
func (s *Durable) leaveOut(cl *client, err error) {
	s.refused.note(cl.id, err)
	if cl.conn == nil {
		err = nil // no caller waits for it
	}
	cl.finish(cl.changes, err)
}

// noteWritten handles the results of a write.
func (s *Durable) noteWritten(clients []*client, numbers []int, changes []table.Change) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var failure error
	for i, cl := range clients {
		err := changes[i].Err
		if err != nil && !HasNoRoom(err) {
			failure = err
		}
		s.noteResult(cl, numbers[i], err)
	}
	s.noteFailure(failure)
}

// noteResult handles the result of writing one change. mu is held.
func (s *Durable) noteResult(cl *client, number int, err error) {
	if cl.changes == number {
		s.refused.note(cl.id, err)
	}
	if err != nil && !(HasNoRoom(err) && cl.conn != nil) {
		s.failed = append(s.failed, cl)
		return
	}
	cl.finish(number, err)
}

// noteFailure notes since when the table can't be written. err is nil if it can be written. Errors
// because of missing room do not count. mu is held.
func (s *Durable) noteFailure(err error) {
	switch {
	case errors.Is(err, context.Canceled): // the gateway stops, and Run tries again at the end
	case err == nil:
		s.stalledAt, s.failure = time.Time{}, nil
	case s.failure == nil:
		s.noteStall()
		s.failure = err
		s.c.Logger.Warn("mqtt: sessions can't be saved now: a device that connects to another gateway may not find its session", "error", err)
	}
}

// retry queues the entries again that could not be written. Sessions beyond unwrittenBytesMax end.
func (s *Durable) retry() {
	s.mu.Lock()
	defer s.mu.Unlock()
	size := 0
	for _, cl := range s.failed {
		isAway := cl.conn == nil && !cl.entry.Connected
		if isAway {
			size += len(cl.entry.State)
		}
		if isAway && size > unwrittenBytesMax {
			size -= len(cl.entry.State)
			s.refused.note(cl.id, fmt.Errorf("%w: too many sessions wait for room", table.ErrFull))
			cl.entry.Expiry, cl.entry.WillDelay = 0, 0 // its will is due now
			s.planAt(cl.id, 0)
		}
		if cl.written < cl.changes {
			s.queue(cl)
		}
	}
	s.failed = nil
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
func (s *Durable) await(ctx context.Context, cl *client, number int) error {
	for {
		s.mu.Lock()
		written, err := cl.kept() >= number, cl.err
		if cl.outcome == nil {
			cl.outcome = make(chan struct{})
		}
		outcome := cl.outcome
		s.mu.Unlock()
		if written || err != nil {
			return err
		}
		if err := retry.Await(ctx, outcome); err != nil {
			return err
		}
	}
}
