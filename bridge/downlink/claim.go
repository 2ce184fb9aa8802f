package downlink

import (
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/retry"
	"cistern/segstore/table"
)

// claims has the claims of this gateway's connections, and the notes that are not in the table yet.
type claims struct {
	process string        // random; it makes the names of claims unique
	work    chan struct{} // has a value when there are notes to write

	mu        sync.Mutex // locked after a connection's lock
	count     uint64
	live      map[int64][]*claim    // by offset
	unwritten map[string]*noteWrite // by key
}

// noteWrite is the next value of a note.
type noteWrite struct {
	value []byte // nil deletes it
	first bool   // no value of the note has been sent to the table
}

func newClaims() *claims {
	return &claims{process: rand.Text()[:10], work: make(chan struct{}, 1), live: map[int64][]*claim{}, unwritten: map[string]*noteWrite{}}
}

// claim is one connection's claim on a command. It implements mqtt.CommandClaim.
type claim struct {
	gate   *gate
	topic  string
	offset int64
	key    string // of its note; never used again, so that a late deletion can't hit a newer claim
	by     receiver
	free   bool // the command is a state, so only the outcome gets a note

	state claimState // guarded by claims.mu
}

type claimState byte

const (
	claimUnused claimState = iota
	claimSent
	claimEnded   // with an outcome
	claimRevoked // without having been used
)

// newClaim writes a claim. The gate may use it as soon as isVisible.
func (g *gate) newClaim(topic string, offset int64, by receiver, free bool) *claim {
	all := g.d.claims
	all.mu.Lock()
	defer all.mu.Unlock()
	all.count++
	c := &claim{gate: g, topic: topic, offset: offset, key: noteKey(offset, all.process+strconv.FormatUint(all.count, 36)), by: by, free: free}
	all.live[offset], g.claims[offset] = append(all.live[offset], c), c
	if !free {
		all.put(c.key, &note{Kind: noteClaimed, By: by})
		all.unwritten[c.key].first = true
	}
	return c
}

// isVisible reports whether this gateway's table has the claim, and so everything that the ledger wrote before it.
func (c *claim) isVisible() bool {
	_, ok := c.gate.d.c.Table.Get(c.key)
	return ok || c.free
}

func (c *claim) isSent() bool {
	all := c.gate.d.claims
	all.mu.Lock()
	defer all.mu.Unlock()
	return c.state == claimSent
}

// Begin implements mqtt.CommandClaim.
func (c *claim) Begin() bool {
	all := c.gate.d.claims
	all.mu.Lock()
	defer all.mu.Unlock()
	if c.state == claimUnused {
		c.state = claimSent
	}
	return c.state != claimRevoked
}

// Acknowledged implements mqtt.CommandClaim.
func (c *claim) Acknowledged(reason packet.Reason) {
	switch rival, hasRival := c.gate.Rival(c.topic); {
	case hasRival:
		c.end(noteUnproven, fmt.Sprintf("the client that has responded may not be the device, since user %q has its client id too. "+
			"Give each device an id of its own, or name its user after its id. Or stop the other client, and run `cistern devices forget ID`", rival))
	case reason.Failed():
		c.end(noteDeclined, fmt.Sprintf("the device has responded with %q", reason.String()))
	default:
		c.end(noteAcknowledged, "")
	}
}

// SentAtQoS0 implements mqtt.CommandClaim.
func (c *claim) SentAtQoS0() {
	c.end(noteSentAtQoS0, "it was sent with QoS 0, which has no acknowledgment: use QoS 1 for the command and the subscription")
}

// TooLarge implements mqtt.CommandClaim.
func (c *claim) TooLarge() { c.end(noteDeclined, "it is larger than the device's Maximum Packet Size") }

// Release implements mqtt.CommandClaim.
func (c *claim) Release() { c.end(noteAbandoned, "") }

// end replaces the claim by its outcome. A claim that was never used is deleted instead.
func (c *claim) end(kind noteKind, reason string) {
	if c.gate.claims[c.offset] == c {
		delete(c.gate.claims, c.offset)
	}
	now, _ := c.gate.d.now()
	all := c.gate.d.claims
	all.mu.Lock()
	defer all.mu.Unlock()
	switch c.state {
	case claimUnused:
		all.revoke(c)
	case claimSent:
		c.state = claimEnded
		all.forget(c)
		all.put(c.key, &note{Kind: kind, By: c.by, Reason: reason, At: now.UnixMilli()})
	}
}

// revoke ends an unused claim. mu is held.
func (all *claims) revoke(c *claim) {
	c.state = claimRevoked
	all.forget(c)
	if !c.free {
		all.put(c.key, nil)
	}
}

// forget removes a claim from live. mu is held.
func (all *claims) forget(c *claim) {
	all.live[c.offset] = slices.DeleteFunc(all.live[c.offset], func(other *claim) bool { return other == c })
	if len(all.live[c.offset]) == 0 {
		delete(all.live, c.offset)
	}
}

// noteEntry handles a change of a command's entry, which may be nil. A claim on a withdrawn command is deleted at once, also if
// the command is stuck in a queue. Otherwise its state would be unknown, although it was never sent.
func (all *claims) noteEntry(offset int64, e *entry) {
	all.resume(offset)
	if e == nil || e.Withdrawn == "" {
		return
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, c := range slices.Clone(all.live[offset]) {
		if c.state == claimUnused && !c.free {
			all.revoke(c)
		}
	}
}

// resume wakes the gates that may be waiting for a change of a command.
func (all *claims) resume(offset int64) {
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, c := range all.live[offset] {
		if c.state == claimUnused {
			c.gate.alarm.ringIfSet()
		}
	}
}

// put queues a new value of a note, or its deletion for nil. mu is held.
func (all *claims) put(key string, n *note) {
	queued := all.unwritten[key]
	switch {
	case n != nil:
		all.unwritten[key] = &noteWrite{value: encode(n)}
	case queued != nil && queued.first:
		delete(all.unwritten, key)
	default:
		all.unwritten[key] = &noteWrite{}
	}
	retry.Wake(all.work)
}

// putNote is put for a note that is not a claim.
func (all *claims) putNote(key string, n *note) {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.put(key, n)
}

// isWithdrawn reports whether a command has a note of the kind noteWithdrawn, and whether that is in the table yet.
func (d *Downlink) isWithdrawn(offset int64) (noted, written bool) {
	key := noteKey(offset, withdrawnName)
	d.claims.mu.Lock()
	_, queued := d.claims.unwritten[key]
	d.claims.mu.Unlock()
	_, written = d.c.Table.Get(key)
	return queued || written, written
}

const (
	// changesPerWrite limits the changes of the table that are written at a time.
	changesPerWrite = 1024
	// lastNotesTimeout is the time for the notes that are left when the gateway stops.
	lastNotesTimeout = time.Second
)

// writeNotes writes this gateway's notes to the table, until ctx ends.
func (d *Downlink) writeNotes(ctx context.Context) {
	writing, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	context.AfterFunc(ctx, func() { time.AfterFunc(lastNotesTimeout, cancel) })
	pause := retry.Backoff{Min: minPause, Max: time.Second}
	for writing.Err() == nil {
		stopping := ctx.Err() != nil
		due := d.claims.due()
		switch {
		case len(due) == 0 && stopping:
			return
		case len(due) == 0:
			d.stalls.clear(stalledNotes)
			_ = retry.Await(ctx, d.claims.work) // after ctx, the loop checks once more
		case d.putNotes(writing, due) == nil:
			pause.Reset()
		default:
			_ = pause.Sleep(writing) // ends early only with the loop
		}
	}
}

// due returns the next notes to write.
func (all *claims) due() map[string]*noteWrite {
	all.mu.Lock()
	defer all.mu.Unlock()
	due := map[string]*noteWrite{}
	for key, w := range all.unwritten {
		if len(due) == changesPerWrite {
			break
		}
		due[key], w.first = w, false
	}
	return due
}

// putNotes writes notes, and returns the last error. Those that fail stay in the queue. It has no timeout: while the table has no
// leader, each new attempt would only add to the records that wait in memory.
func (d *Downlink) putNotes(ctx context.Context, due map[string]*noteWrite) (err error) {
	var changes []table.Change
	for _, key := range slices.Sorted(maps.Keys(due)) {
		changes = append(changes, table.Change{Key: key, Value: due[key].value})
	}
	d.stalls.set(stalledNotes, nil)
	d.c.Table.PutAll(ctx, changes)
	d.claims.mu.Lock()
	for _, c := range changes {
		if c.Err != nil {
			err = c.Err
		} else if d.claims.unwritten[c.Key] == due[c.Key] {
			delete(d.claims.unwritten, c.Key)
		}
	}
	d.claims.mu.Unlock()
	if err != nil {
		d.stalls.set(stalledNotes, err)
	} else {
		d.stalls.clear(stalledNotes)
	}
	return err
}

// awaitedAfter is the time after which a gateway reports that a connected addressee has yet to get to a command. The ledger can't
// see subscribers without a session, and would reject the command. Most are claimed long before.
const awaitedAfter = time.Second

// noteAwaited keeps the notes of the kind noteAwaited for this gateway's subscribers, until ctx ends. A later subscription doesn't
// get a command, so each one is checked once, and again only while it has a note.
func (d *Downlink) noteAwaited(ctx context.Context, s Subscribers) {
	moved, unwatch := d.index.moved.Watch()
	defer unwatch()
	name, noted := "awaited-"+d.claims.process, map[int64]bool{}
	for ctx.Err() == nil {
		for _, offset := range d.index.takeFresh() {
			if _, known := noted[offset]; !known {
				noted[offset] = false
			}
		}
		if len(noted) == 0 {
			_ = retry.Await(ctx, moved) // ends early only with ctx
			continue
		}
		if retry.Sleep(ctx, awaitedAfter) != nil {
			break
		}
		for offset, hasNote := range noted {
			e := d.entry(offset)
			awaited := e != nil && e.isOpen() && s.IsAwaitedHere(e.pendingCommand())
			switch {
			case awaited && !hasNote && d.hasRoomForNotes():
				d.claims.putNote(noteKey(offset, name), &note{Kind: noteAwaited})
				noted[offset] = true
			case !awaited && hasNote:
				d.claims.putNote(noteKey(offset, name), nil)
			}
			if !awaited {
				delete(noted, offset)
			}
		}
	}
	for offset, hasNote := range noted {
		if hasNote {
			d.claims.putNote(noteKey(offset, name), nil)
		}
	}
}

// hasRoomForNotes reports whether the table can take new notes, and still has room for their outcomes and for the ledger.
func (d *Downlink) hasRoomForNotes() bool {
	used, limit := d.c.Table.Usage()
	return used < limit-limit/8
}
