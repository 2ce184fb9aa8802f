package session

import (
	"context"
	"time"

	"cistern/gossip/base/chans"
)

// A will must not be stored after the messages of its client's next connection, which may be to another gateway. So it takes
// three steps:
//
//  1. The gateway writes the client's entry (claimWill).
//  2. It publishes the will only when it reads that entry back from the table (publishWill). If the client has connected
//     elsewhere, the entry of that connection wins instead, however long this gateway was cut off.
//  3. It removes the will from the entry (published). A gateway to which the client connects waits for that; see
//     awaitOtherGateway and reconcile.
//
// A CONNECT does not wait for a table that is stalled, so the client may be back before the will is stored, unknown to
// the gateway that publishes it. That gateway then makes it reconnect, and thus announce itself again (disconnectIfOvertaken).

const (
	willRetryDelay = 5 * time.Second // between attempts to store a will
	willMemory     = tombstoneTTL    // how long a will stays in Durable.storedWills
	maxStoredWills = maxUnwritten    // limits its memory if clients keep dying under new IDs
)

// willProgress says how far the will of a client's entry has come. A new entry makes it obsolete.
type willProgress struct {
	version version            // of the entry
	cancel  context.CancelFunc // nil until the will is being published; see Publish
}

// storedWill says when a will was stored.
type storedWill struct {
	at        uint64    // on the site clock
	began     time.Time // its publication; at can't be trusted if the clock has jumped since
	expiresAt time.Time
	harmless  uint64 // version.opened of a connection that it has not overtaken, although it was stored later
}

// hasWillUnderWay reports whether the client's will is being claimed or published.
func (cl *client) hasWillUnderWay() bool {
	return cl.will != nil && cl.will.version == cl.entry.version
}

func (cl *client) isClaimingWill() bool { return cl.hasWillUnderWay() && cl.will.cancel == nil }

func (cl *client) isPublishingWill() bool { return cl.hasWillUnderWay() && cl.will.cancel != nil }

// isWillDue reports whether an entry's client is offline, and its will has to be published. d.mu must be held.
func (d *Durable) isWillDue(e *entry) bool {
	return !e.Connected && e.Will != nil && d.clock.now() >= e.EndedAt+e.WillDelay
}

// claimWill starts the publication of a will that is due. d.mu must be held on entry, and is unlocked on return.
func (d *Durable) claimWill(cl *client) {
	if d.isStandalone {
		d.publishWill(cl)
		return
	}
	d.change(cl)
	cl.will = &willProgress{version: cl.entry.version}
	d.mu.Unlock()
}

// publishIfClaimed publishes a client's will if the table has its claim.
func (d *Durable) publishIfClaimed(id string) {
	d.mu.Lock()
	cl := d.clients[id]
	if cl == nil || !cl.isClaimingWill() {
		d.mu.Unlock()
		return
	}
	e, ok := d.stored(id)
	hasWon := ok && e.version == cl.entry.version && e.Process == d.process
	if !hasWon && !cl.isUnwritable {
		d.mu.Unlock()
		return
	}
	d.publishWill(cl)
}

// publishWill stores the will of a client's entry. d.mu must be held on entry, and is unlocked on return.
func (d *Durable) publishWill(cl *client) {
	ctx, cancel := context.WithCancel(context.Background())
	cl.will = &willProgress{cl.entry.version, cancel}
	old := cl.entry
	d.mu.Unlock()

	began := time.Now()
	done := func(err error) {
		cancel()
		go d.published(cl, old.version, began, err) // in a goroutine because it locks d.mu
	}
	if will := decodeWill(old.Will); will != nil {
		d.server.PublishWill(ctx, ClientID(cl.id), old.Owner, will, done)
	} else {
		done(nil)
	}
}

// published is called with the result of storing an entry's will. Until it removes the will from the entry,
// another gateway will publish the will if this one dies.
func (d *Durable) published(cl *client, v version, began time.Time, err error) {
	d.mu.Lock()
	if d.clients[cl.id] != cl || cl.entry.version != v { // the client has reconnected
		d.mu.Unlock()
		d.publishedLate(cl.id, began)
		return
	}
	d.noteWillStored(cl.id, began)
	cl.will = nil
	if err == nil {
		cl.entry.Will = nil
	}
	if e, ok := d.stored(cl.id); ok && cl.entry.isReplacedBy(e) { // reconcile has waited for this
		d.mu.Unlock()
		d.handleChange(cl.id)
		return
	}
	defer d.mu.Unlock()
	d.change(cl)
	d.schedule(cl.id, &cl.entry)
	if err != nil {
		d.scheduleAt(cl.id, d.clock.now()+ms(willRetryDelay))
	}
}

// noteWillStored is called with any result of storing a will, since a leader may have it even after an error. d.mu must be held.
func (d *Durable) noteWillStored(id string, began time.Time) {
	_, isKnown := d.storedWills[id]
	hasRoom := isKnown || len(d.storedWills) < maxStoredWills
	if !d.isStandalone && hasRoom {
		d.storedWills[id] = storedWill{at: d.clock.now(), began: began, expiresAt: time.Now().Add(willMemory)}
	}
}

// publishedLate is called with the result of a will whose client has reconnected. It may have moved on again since.
func (d *Durable) publishedLate(id string, began time.Time) {
	d.mu.Lock()
	d.noteWillStored(id, began)
	d.mu.Unlock()
	d.handleChange(id)
}

// disconnectIfOvertaken ends the connection in another gateway's entry if a will from this gateway may have been stored after its
// first messages. It reports whether it did. d.mu must be held.
func (d *Durable) disconnectIfOvertaken(id string, e *entry) bool {
	will, ok := d.storedWills[id]
	isElsewhere := e.Connected && e.Process != d.process
	if !ok || !isElsewhere {
		return false
	}
	if d.clock.jumpedAt.After(will.began) { // it may have been stored as late as now
		will.at = max(d.clock.now(), e.opened+1)
		will.began = time.Now()
		d.storedWills[id] = will
	}
	if e.opened >= will.at || e.opened == will.harmless {
		return false
	}
	// On slow disks the other gateway waits longer, but not by as much as this one may have estimated since.
	awaitsHandover := e.isClaim() && will.at < e.opened+ms(handoverTimeout)
	if awaitsHandover || e.Will == nil {
		will.harmless = e.opened // the entry of a later connection may still be on its way
		d.storedWills[id] = will
		return false
	}
	cl := d.setEntry(id, e)
	d.adopt(&cl.entry)
	cl.entry.EndedAt = d.clock.now() // its new will is due only if it does not come back
	d.change(cl)
	d.schedule(id, &cl.entry)
	return true
}

// publishOldWill publishes the will of a previous connection while its client is connecting. It returns once the will is
// stored, or after diskTimeout. It tries only once, since a later attempt would follow the client's new messages.
func (d *Durable) publishOldWill(ctx context.Context, id string, e *entry) (isDone bool) {
	will := decodeWill(e.Will)
	if will == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, d.c.Table.Timeout(diskTimeout))
	defer cancel()
	began := time.Now()
	done := make(chan struct{})
	d.server.PublishWill(ctx, ClientID(id), e.Owner, will, func(error) {
		if ctx.Err() != nil {
			go d.publishedLate(id, began)
		}
		close(done)
	})
	return chans.Await(ctx, done) == nil
}
