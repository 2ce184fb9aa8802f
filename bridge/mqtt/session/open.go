package session

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
)

const (
	diskTimeout      = 3 * time.Second        // how long to wait for a new session to reach the disk
	currentTimeout   = 5 * time.Second        // how long to wait for the other gateways to confirm a session
	ownClientTimeout = 250 * time.Millisecond // the same for a client that was connected here within reconnectTime
	reconnectTime    = 2 * time.Second        // too short to have settled at another gateway and left it again
	handoverTimeout  = time.Second            // how long to wait for the previous gateway to hand over the session
	catchUpInterval  = 50 * time.Millisecond  // how often to check whether the local table has caught up
	clientLinger     = 10 * time.Second       // how long a gateway keeps a session in memory after its client disconnects
	tombstoneTTL     = 10 * time.Minute       // how long an ended session's entry is kept if another gateway may still write a stale one
)

// ErrUnavailable is returned by Open if another gateway may have a newer version of the client's session.
var ErrUnavailable = errors.New("this gateway is cut off from its site, or behind it")

// ErrAbandoned is returned by Open if the client no longer waits for its CONNACK. It may have connected to another gateway
// since, and must not be displaced there.
var ErrAbandoned = errors.New("the client has given up connecting")

// Open implements Store.
func (d *Durable) Open(ctx context.Context, c *Client) (*State, error) {
	if err := chans.Await(ctx, d.ready); err != nil {
		return nil, err
	}
	newest, err := d.newest(ctx, c)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	if err := d.awaitOtherGateway(ctx, c.Key, newest); err != nil {
		return nil, err
	}
	hasGivenUp := d.hasGivenUp(c)
	d.mu.Lock()
	old := d.findAtLeast(c.Key, newest)
	state := d.validSession(old)
	if d.isInUse(old) {
		if err := c.checkOwner(old.Owner, d.isConnected(old)); err != nil {
			d.mu.Unlock()
			return nil, err
		}
	}
	needsEntry := old != nil || c.Will != nil || c.wantsSession()
	if needsEntry && hasGivenUp {
		d.mu.Unlock()
		return nil, ErrAbandoned
	}
	opened := d.nextOpened(old) // before the wait, so that a connection that the client makes meanwhile is newer
	if d.mustPublishWill(c, old, state) {
		d.mu.Unlock()
		began := time.Now()
		isDone := d.publishOldWill(ctx, c.Key, old)
		hasGivenUp = d.hasGivenUp(c)
		d.mu.Lock()
		e := d.find(c.Key)
		hasMoved := e != nil && e.Process != d.process && e.opened >= opened
		if hasGivenUp || hasMoved {
			d.mu.Unlock()
			if isDone { // otherwise publishOldWill sees to it
				d.publishedLate(c.Key, began)
			}
			return nil, ErrAbandoned
		}
	}
	if c.CleanStart {
		state = nil
	}
	if c.OnlyResumes && state == nil {
		c.Expiry = 0
	}
	if !needsEntry {
		d.mu.Unlock()
		return nil, nil
	}
	unsaved := d.hasUnsavedSubscriptions(c.Key)
	cl := d.connect(c, old, state, opened)
	if d.isConnectedElsewhere(old) {
		cl.entry.step = stepClaim
		handover := make(chan *entry, 1)
		cl.handover = handover
		d.put(cl)
		d.mu.Unlock()
		d.awaitHandover(ctx, cl, handover)
		d.mu.Lock()
	} else {
		d.change(cl)
	}
	state = cl.entry.State
	number := cl.changes
	isNew := cl.entry.Clean
	d.mu.Unlock()
	if !isNew {
		found := decodeState(state)
		if found != nil {
			found.Unsaved = unsaved
		}
		return found, nil
	}
	if c.Expiry > 0 {
		d.awaitNew(ctx, cl, number)
	}
	return nil, nil
}

// hasGivenUp reports whether a client may have left for another gateway while it was connecting.
func (d *Durable) hasGivenUp(c *Client) bool {
	return !d.isStandalone && c.HasGivenUp != nil && c.HasGivenUp()
}

// findAtLeast is like find, but returns known if the table does not have that entry yet. known may be nil. d.mu must be held.
func (d *Durable) findAtLeast(key string, known *entry) *entry {
	e := d.find(key)
	if known != nil && (e == nil || e.isOlder(known.version)) {
		return d.preferLocal(key, known)
	}
	return e
}

// awaitOtherGateway waits briefly while another gateway publishes the client's will, or while a connection to one is
// entitled to keep the client ID; see TakeoverDelay.
func (d *Durable) awaitOtherGateway(ctx context.Context, key string, newest *entry) error {
	for range d.Timeout(max(TakeoverDelay, handoverTimeout)) / catchUpInterval {
		d.mu.Lock()
		e := d.findAtLeast(key, newest)
		if e != nil { // or a will that is due might not seem to be
			d.clock.observe(e.EndedAt)
		}
		isElsewhere := e != nil && e.Process != d.process && !d.isDead(e.Process)
		mustWait := isElsewhere && (d.isWillDue(e) || d.keepsID(e))
		d.mu.Unlock()
		if !mustWait {
			break
		}
		if err := retry.Sleep(ctx, catchUpInterval); err != nil {
			return err
		}
	}
	return nil
}

// keepsID reports whether an entry's connection has only just taken over. d.mu must be held.
func (d *Durable) keepsID(e *entry) bool {
	return e.Connected && e.TookOver && d.clock.now() < e.opened+ms(TakeoverDelay)
}

// newest returns the last entry that any gateway saved for a client that is resuming its session, or nil.
// The client may have seen the entry's effects before this gateway knows that it has been acknowledged.
func (d *Durable) newest(ctx context.Context, c *Client) (*entry, error) {
	if c.CleanStart {
		return nil, nil
	}
	// Some MQTT 5 libraries never set Clean Start, although their clients have no session.
	value, _ := d.c.Table.Newest(c.Key)
	e, _ := decodeEntry(value)
	hasSession := e != nil && e.State != nil
	if d.isStandalone || (!c.wantsSession() && !hasSession) {
		return e, nil
	}

	if err := d.awaitCurrent(ctx, c.Key); err != nil {
		return nil, err
	}
	value, err := d.c.Table.Newest(c.Key)
	e, _ = decodeEntry(value)
	return e, err
}

// awaitCurrent waits until this gateway has the latest version of a session. It has that even while it is cut off if the
// client was here a moment ago, so its own devices can reconnect.
func (d *Durable) awaitCurrent(ctx context.Context, key string) error {
	d.mu.Lock()
	cl := d.clients[key]
	wasJustHere := cl != nil && cl.entry.Process == d.process && time.Since(cl.heardAt) < reconnectTime
	d.mu.Unlock()
	timeout := d.c.Table.Timeout(currentTimeout)
	if wasJustHere {
		timeout = ownClientTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := d.c.Table.Create(ctx) // the site may have created it without this gateway
	if err == nil {
		err = d.c.Table.AwaitCurrent(ctx)
	}
	if wasJustHere {
		return nil
	}
	return err
}

// hasUnsavedSubscriptions reports whether a client has subscriptions that exist only in this gateway's
// memory. d.mu must be held.
func (d *Durable) hasUnsavedSubscriptions(id string) bool {
	cl := d.clients[id]
	if cl == nil || cl.written == cl.changes {
		return false
	}
	saved, ok := d.stored(id)
	return !ok || !slices.Equal(subscriptionsOf(saved), subscriptionsOf(&cl.entry))
}

func subscriptionsOf(e *entry) []packet.Subscription {
	if state := decodeState(e.State); state != nil {
		return state.Subscriptions
	}
	return nil
}

// isConnectedElsewhere reports whether a client is connected to another live gateway. d.mu must be held.
func (d *Durable) isConnectedElsewhere(e *entry) bool {
	return e != nil && e.Process != d.process && d.isConnected(e)
}

// mustPublishWill reports whether a client's previous will must be published even though the client is
// connecting. That is the case if the will is already due, or if the new connection ends both the old
// connection and its session. d.mu must be held.
func (d *Durable) mustPublishWill(c *Client, old *entry, state []byte) bool {
	if old == nil || old.Will == nil {
		return false
	}
	cl := d.clients[c.Key]
	if cl != nil && cl.isPublishingWill() {
		return false
	}
	takenOver := d.isConnectedElsewhere(old) || (cl != nil && cl.takenOver)
	endsSession := c.CleanStart || state == nil
	if takenOver && endsSession {
		return true
	}
	return d.isWillDue(old)
}

// validSession returns an entry's session, or nil if it has none or the session has expired. d.mu must be held.
func (d *Durable) validSession(e *entry) []byte {
	switch {
	case e == nil || e.State == nil:
		return nil
	case !e.Connected && d.clock.now() >= d.expiresAt(e), e.Connected && e.Expiry == 0:
		return nil
	case e.Connected:
		return d.lastWritten(e)
	}
	return e.State
}

// nextOpened returns version.opened for a connection that follows the entry old, which may be nil. d.mu must be held.
func (d *Durable) nextOpened(old *entry) uint64 {
	if old == nil {
		return max(1, d.clock.now())
	}
	return max(old.opened+1, d.clock.now())
}

// connect creates the entry for a client that is connecting to this gateway. old is its previous entry, and
// state is its session, or nil for a new one. d.mu must be held.
func (d *Durable) connect(c *Client, old *entry, state []byte, opened uint64) *client {
	e := entry{Process: d.process, Connected: true, Expiry: c.Expiry, Owner: c.Owner, Will: encodeWill(c.Will), State: state}
	c.TookOver = c.TookOver || d.isConnectedElsewhere(old)
	e.TookOver = c.TookOver
	e.opened = opened
	e.Resumed = state != nil
	if cl := d.clients[c.Key]; cl != nil {
		e.opened = max(e.opened, cl.entry.opened+1)
	}
	if c.Will != nil {
		e.WillDelay = min(uint64(c.Will.Delay), uint64(c.Expiry)) * 1000
	}
	if state == nil {
		e.Clean = true
		e.Idle = true
		if c.Expiry > 0 {
			e.State = encodeState(&State{})
		}
	}
	cl := d.setEntry(c.Key, &e)
	cl.conn = c
	cl.successor = nil
	cl.takenOver = false
	cl.wasRemote = cl.wasRemote || (old != nil && old.Process != d.process)
	delete(d.due, c.Key)
	return cl
}

// awaitHandover waits for the previous gateway to hand over the session. After handoverTimeout, the client resumes
// the most recently written session instead.
func (d *Durable) awaitHandover(ctx context.Context, cl *client, handover chan *entry) {
	var e *entry
	select {
	case e = <-handover:
	case <-time.After(d.Timeout(handoverTimeout)):
	case <-ctx.Done():
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	cl.handover = nil
	if e == nil {
		d.change(cl) // bump the version so that a late handover is ignored
		return
	}
	cl.entry = *e
}

// awaitNew waits up to diskTimeout for a new session to reach the disk. If the table is stalled, the timeout
// is measured from the start of the stall. If the table has no space, the session lasts only as long as the
// connection.
func (d *Durable) awaitNew(ctx context.Context, cl *client, number int) {
	timeout := d.Timeout(diskTimeout)
	d.mu.Lock()
	if !d.stalledAt.IsZero() {
		timeout = max(0, timeout-time.Since(d.stalledAt))
	}
	d.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := d.await(ctx, cl, number)
	d.mu.Lock()
	defer d.mu.Unlock()
	if err == nil || (!IsNoSpace(err) && len(d.dirty)+len(d.failed) < maxUnwritten) {
		return
	}
	cl.conn.Expiry = 0
	cl.entry.Expiry = 0
	cl.entry.State = nil
}

var errNotConnected = errors.New("the client is no longer connected to this gateway")

// Save implements Store.
func (d *Durable) Save(ctx context.Context, id string, state func() *State) error {
	d.mu.Lock()
	cl := d.clients[id]
	d.mu.Unlock()
	if cl == nil {
		return errNotConnected
	}
	number, saved, err := d.setState(ctx, cl, state)
	if number == 0 {
		return err
	}
	if err := d.await(ctx, cl, number); err != nil {
		return err
	}
	return d.checkNotMoved(ctx, cl, saved)
}

// setState replaces a connected client's session. It returns the sequence number and version of the change,
// or 0 if nothing changed.
func (d *Durable) setState(ctx context.Context, cl *client, state func() *State) (number int, v version, err error) {
	cl.saving.Lock()
	defer cl.saving.Unlock()
	encoded := encodeState(state())
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case ctx.Err() != nil: // the client may have a new connection
		return 0, v, ctx.Err()
	case cl.conn == nil || cl.successor != nil || encoded == nil:
		return 0, v, errNotConnected
	case cl.entry.State == nil: // the session ends with the connection
		return 0, v, nil
	}
	cl.entry.State = encoded
	cl.entry.Idle = false
	d.change(cl)
	return cl.changes, cl.entry.version, nil
}

// checkNotMoved returns an error if the client is connected to another gateway. A gateway that was
// disconnected knows that it has the current entry once its table holds the saved version or a newer one.
func (d *Durable) checkNotMoved(ctx context.Context, cl *client, saved version) error {
	for {
		d.mu.Lock()
		e, ok := d.stored(cl.id)
		remoteEntry := ok && e.Connected && e.Process != d.process
		connectedElsewhere := cl.successor != nil || (remoteEntry && cl.entry.isReplacedBy(e))
		current := ok && !e.isOlder(saved)
		d.mu.Unlock()
		if connectedElsewhere {
			return errNotConnected
		}
		if current {
			return nil
		}
		if err := retry.Sleep(ctx, catchUpInterval); err != nil {
			return err
		}
	}
}

// Close implements Store.
func (d *Durable) Close(id string, end End) {
	d.mu.Lock()
	cl := d.clients[id]
	if cl == nil || cl.conn == nil {
		d.mu.Unlock()
		return
	}
	cl.conn = nil
	cl.takenOver = end.TakenOver
	cl.heardAt = end.HeardAt
	if cl.entry.Expiry == 0 { // the session may have been evicted
		end.Expiry = 0
	}
	var state []byte
	if end.Expiry > 0 {
		state = encodeState(end.State)
	}
	if cl.successor != nil && cl.successor.Connected {
		d.handOver(cl, cl.successor, state)
		d.mu.Unlock()
		return
	}
	if cl.successor != nil && !cl.isAdoptedBy(cl.successor) { // the table has a newer session
		d.dropClient(id)
		d.schedule(id, cl.successor)
		d.mu.Unlock()
		return
	}
	e := &cl.entry
	if cl.successor != nil { // another gateway has adopted the client, which now has to reconnect
		e.opened = cl.successor.opened + 1
		end.Will = end.Will && cl.successor.Will != nil // unless that one has published it
		end.Stopped = true
		cl.successor = nil
	}
	e.Connected = false
	e.Idle = false
	e.Clean = false
	e.EndedAt = d.clock.now()
	e.State = state
	e.Expiry = end.Expiry
	if end.ACL != nil {
		e.ACL = *end.ACL
	}
	if !end.Will {
		e.Will = nil
	}
	e.WillDelay = min(e.WillDelay, uint64(end.Expiry)*1000)
	if end.Stopped || (end.TakenOver && state != nil) {
		e.WillDelay = max(e.WillDelay, ms(ReconnectGrace))
	}
	if state == nil {
		e.Expiry = 0
		if cl.wasRemote {
			e.Expiry = uint32(tombstoneTTL / time.Second)
		}
	}
	d.handleOffline(cl) // unlocks d.mu
}

// handOver sends a client's session to the gateway that it is now connected to. d.mu must be held.
func (d *Durable) handOver(cl *client, to *entry, state []byte) {
	e := *to
	e.step = stepHandover
	if !e.Clean && state != nil {
		e.State = state
	}
	cl.entry = e
	cl.successor = nil
	d.put(cl)
}
