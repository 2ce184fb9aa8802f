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
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
	"cistern/segstore/table"
)

// claims holds the claims of this gateway's connections, and the notices that have not been written to the
// table yet.
type claims struct {
	processID string        // random ID that makes claim names unique
	work      chan struct{} // signaled when there are notices to write

	mu        sync.Mutex // acquired after a connection's lock
	count     uint64
	live      map[int64][]*claim      // by offset
	unwritten map[string]*noticeWrite // by key
}

// noticeWrite is a queued write of a notice.
type noticeWrite struct {
	value []byte // nil deletes the notice
	first bool   // no value for this notice has been sent to the table yet
}

func newClaims() *claims {
	return &claims{processID: rand.Text()[:10], work: make(chan struct{}, 1), live: map[int64][]*claim{}, unwritten: map[string]*noticeWrite{}}
}

// claim is one connection's claim on a command. It implements [mqtt.CommandClaim].
type claim struct {
	gate        *gate
	topic       string
	offset      int64
	key         string // key of its notice; never reused, so a late deletion cannot remove a newer claim
	by          receiver
	outcomeOnly bool // the command describes a state, so only its outcome is written to the table

	state claimState // guarded by claims.mu
}

type claimState byte

const (
	claimUnused claimState = iota
	claimSent
	claimEnded   // ended with an outcome
	claimRevoked // ended without being used
)

// newClaim creates a claim and queues it for writing. The gate may use it as soon as isVisible returns true.
func (g *gate) newClaim(topic string, offset int64, by receiver, outcomeOnly bool) *claim {
	all := g.d.claims
	all.mu.Lock()
	defer all.mu.Unlock()
	all.count++
	c := &claim{gate: g, topic: topic, offset: offset, key: noticeKey(offset, all.processID+strconv.FormatUint(all.count, 36)), by: by, outcomeOnly: outcomeOnly}
	all.live[offset] = append(all.live[offset], c)
	g.claims[offset] = c
	if !outcomeOnly {
		all.put(c.key, &notice{Kind: noticeClaimed, By: by})
		all.unwritten[c.key].first = true
	}
	return c
}

// isVisible reports whether the claim has reached this gateway's copy of the table, and with it everything
// that the ledger wrote earlier.
func (c *claim) isVisible() bool {
	_, ok := c.gate.d.c.Table.Get(c.key)
	return ok || c.outcomeOnly
}

func (c *claim) isSent() bool {
	all := c.gate.d.claims
	all.mu.Lock()
	defer all.mu.Unlock()
	return c.state == claimSent
}

// Begin implements [mqtt.CommandClaim].
func (c *claim) Begin() bool {
	all := c.gate.d.claims
	all.mu.Lock()
	defer all.mu.Unlock()
	if c.state == claimUnused {
		c.state = claimSent
	}
	return c.state != claimRevoked
}

// Acknowledged implements [mqtt.CommandClaim].
func (c *claim) Acknowledged(reason packet.Reason) {
	switch rival, hasRival := c.gate.Rival(c.topic); {
	case hasRival:
		c.end(noticeAmbiguousAck, fmt.Sprintf("the client that responded may not be the device, since user %q uses the same client ID. "+
			"Give each device its own ID, or name its user after its ID. Or stop the other client, and run `cistern devices forget ID`", rival))
	case reason.Failed():
		c.end(noticeDeclined, fmt.Sprintf("the device responded with %q", reason.String()))
	default:
		c.end(noticeAcked, "")
	}
}

// SentAtQoS0 implements [mqtt.CommandClaim].
func (c *claim) SentAtQoS0() {
	c.end(noticeSentAtQoS0, "it was sent with QoS 0, which has no acknowledgment: use QoS 1 for the command and the subscription")
}

// TooLarge implements [mqtt.CommandClaim].
func (c *claim) TooLarge() {
	c.end(noticeDeclined, "it is larger than the device's Maximum Packet Size")
}

// Release implements [mqtt.CommandClaim].
func (c *claim) Release() { c.end(noticeAbandoned, "") }

// end replaces the claim's notice with its outcome. If the claim was never used, the notice is deleted
// instead.
func (c *claim) end(kind noticeKind, reason string) {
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
		all.remove(c)
		all.put(c.key, &notice{Kind: kind, By: c.by, Reason: reason, At: now.UnixMilli()})
	}
}

// revoke cancels an unused claim. mu must be held.
func (cs *claims) revoke(c *claim) {
	c.state = claimRevoked
	cs.remove(c)
	if !c.outcomeOnly {
		cs.put(c.key, nil)
	}
}

// remove removes a claim from the live claims. mu must be held.
func (cs *claims) remove(c *claim) {
	cs.live[c.offset] = slices.DeleteFunc(cs.live[c.offset], func(other *claim) bool { return other == c })
	if len(cs.live[c.offset]) == 0 {
		delete(cs.live, c.offset)
	}
}

// entryChanged handles a change to a command's entry, which may be nil. Unused claims on a withdrawn command are
// deleted immediately, even if the command is stuck in a queue. Otherwise its state would become unknown
// although it was never sent.
func (cs *claims) entryChanged(offset int64, e *entry) {
	cs.resume(offset)
	if e == nil || e.Withdrawn == "" {
		return
	}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	for _, c := range slices.Clone(cs.live[offset]) {
		if c.state == claimUnused && !c.outcomeOnly {
			cs.revoke(c)
		}
	}
}

// resume wakes the gates that may be waiting for a command to change.
func (cs *claims) resume(offset int64) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	for _, c := range cs.live[offset] {
		if c.state == claimUnused {
			c.gate.alarm.ringIfSet()
		}
	}
}

// put queues a new value for a notice, or its deletion if n is nil. mu must be held.
func (cs *claims) put(key string, n *notice) {
	queued := cs.unwritten[key]
	switch {
	case n != nil:
		cs.unwritten[key] = &noticeWrite{value: encode(n)}
	case queued != nil && queued.first:
		delete(cs.unwritten, key)
	default:
		cs.unwritten[key] = &noticeWrite{}
	}
	chans.Wake(cs.work)
}

// putNotice locks mu and calls put. It is used for notices other than claims.
func (cs *claims) putNotice(key string, n *notice) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.put(key, n)
}

// isWithdrawn reports whether a command has a noticeWithdrawn notice, and whether that notice has reached the
// table yet.
func (d *Downlink) isWithdrawn(offset int64) (requested, written bool) {
	key := noticeKey(offset, withdrawnName)
	d.claims.mu.Lock()
	_, queued := d.claims.unwritten[key]
	d.claims.mu.Unlock()
	_, written = d.c.Table.Get(key)
	return queued || written, written
}

const (
	// changesPerWrite is the maximum number of table changes in one write.
	changesPerWrite = 1024
	// finalFlushTimeout is how long a gateway that is shutting down keeps trying to write its remaining
	// notices.
	finalFlushTimeout = time.Second
)

// writeNotices writes this gateway's notices to the table until ctx is canceled.
func (d *Downlink) writeNotices(ctx context.Context) {
	writing, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	context.AfterFunc(ctx, func() { time.AfterFunc(finalFlushTimeout, cancel) })
	backoff := retry.Backoff{Min: minBackoff, Max: time.Second}
	for writing.Err() == nil {
		stopping := ctx.Err() != nil
		due := d.claims.due()
		switch {
		case len(due) == 0 && stopping:
			return
		case len(due) == 0:
			d.stalls.clear(stalledNotices)
			_ = chans.Await(ctx, d.claims.work) // if ctx is canceled, the loop checks once more
		case d.putNotices(writing, due) == nil:
			backoff.Reset()
		default:
			_ = backoff.Sleep(writing) // an error also ends the loop
		}
	}
}

// due returns the next batch of notices to write.
func (cs *claims) due() map[string]*noticeWrite {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	due := map[string]*noticeWrite{}
	for key, w := range cs.unwritten {
		if len(due) == changesPerWrite {
			break
		}
		due[key] = w
		w.first = false
	}
	return due
}

// putNotices writes notices to the table and returns the last error. Notices that fail stay queued. There is no
// timeout, because while the table has no leader, every retry would only add to the records waiting in
// memory.
func (d *Downlink) putNotices(ctx context.Context, due map[string]*noticeWrite) (err error) {
	var changes []table.Change
	for _, key := range slices.Sorted(maps.Keys(due)) {
		changes = append(changes, table.Change{Key: key, Value: due[key].value})
	}
	d.stalls.set(stalledNotices, nil)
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
		d.stalls.set(stalledNotices, err)
	} else {
		d.stalls.clear(stalledNotices)
	}
	return err
}

// awaitedAfter is how long a gateway waits before it reports that a connected addressee has not reached a
// command yet. Without this report the ledger would reject the command, since it cannot see subscribers that
// have no session. Most commands are claimed much sooner.
const awaitedAfter = time.Second

// reportAwaited maintains the notices that say that one of this gateway's subscribers is awaiting a command,
// until ctx is canceled. A command is not delivered to subscriptions made after it arrived, so each command
// is checked once, and then again only while it has such a notice.
func (d *Downlink) reportAwaited(ctx context.Context, s Subscribers) {
	moved, unwatch := d.index.moved.Watch()
	defer unwatch()
	name := "awaited-" + d.claims.processID
	watched := map[int64]bool{}
	for ctx.Err() == nil {
		for _, offset := range d.index.takeFresh() {
			if _, known := watched[offset]; !known {
				watched[offset] = false
			}
		}
		if len(watched) == 0 {
			_ = chans.Await(ctx, moved) // fails only if ctx is canceled
			continue
		}
		if retry.Sleep(ctx, awaitedAfter) != nil {
			break
		}
		for offset, hasNotice := range watched {
			e := d.entry(offset)
			awaited := e != nil && e.isOpen() && s.IsAwaitedHere(e.pendingCommand())
			switch {
			case awaited && !hasNotice && d.hasSpaceForNotices():
				d.claims.putNotice(noticeKey(offset, name), &notice{Kind: noticeAwaited})
				watched[offset] = true
			case !awaited && hasNotice:
				d.claims.putNotice(noticeKey(offset, name), nil)
			}
			if !awaited {
				delete(watched, offset)
			}
		}
	}
	for offset, hasNotice := range watched {
		if hasNotice {
			d.claims.putNotice(noticeKey(offset, name), nil)
		}
	}
}

// hasSpaceForNotices reports whether the table can accept new notices and still have space for their outcomes
// and for the ledger.
func (d *Downlink) hasSpaceForNotices() bool {
	used, limit := d.c.Table.Usage()
	return used < limit-limit/8
}
