package session

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/base/quota"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/table"
)

// Config configures a Durable.
type Config struct {
	Table   *table.Table              // holds the sessions; must be configured with Choose
	Gateway string                    // name of this gateway
	Alive   func(gateway string) bool // reports whether another gateway of the site is alive; nil if there are none
	Report  func(quota.Shortage)      // may be nil
	Logger  *slog.Logger

	// Expiry is how long a session whose expiry is Forever is kept without a connection. 0 means forever. It
	// also applies to sessions that are already stored.
	Expiry time.Duration

	// Throttle returns how long the disk's write budget requires the store to pause after a write. It may be nil.
	Throttle func() time.Duration

	// IDOwners holds the owner of each client ID; see Registry. It may be nil.
	IDOwners *table.Table
}

// Server is the MQTT server whose sessions a Durable stores.
type Server interface {
	// PublishWill implements [Publish].
	PublishWill(ctx context.Context, client string, o Owner, w *Will, done func(error))
	// LivePositions returns the positions of the live tails. Idle clients have received all records below them;
	// see Client.Idle.
	LivePositions() map[metadata.PartitionID]int64
}

// TableBytes is the size of the table. It is enough for 10,000 clients that only publish, or 3,000 with a few
// subscriptions each.
const TableBytes = 4 << 20

const (
	tickInterval = time.Second
	readyTimeout = 5 * time.Second // how long to wait at startup for the table to catch up
)

// Durable is a Store backed by a table that is replicated to all gateways of the site.
type Durable struct {
	c       Config
	server  Server        // see Attach
	process uint32        // random ID of this process
	ready   chan struct{} // closed when the table has caught up, or after readyTimeout
	work    chan struct{} // signaled when there is something to write

	isStandalone bool // clients have no other gateway to connect to

	mu            sync.Mutex
	clock         clock
	clients       map[string]*client    // by session key
	processes     map[uint32]*process   // by Durable.process
	dirty         []*client             // clients whose entries need to be written, oldest change first
	failed        []*client             // clients whose entries could not be written; retried on the next tick
	stalledAt     time.Time             // when writes started to fail or stall; zero while they succeed
	failure       error                 // the first error since stalledAt, or nil
	due           map[string]uint64     // when each offline client's will is due or its session expires, by session key
	nextDue       uint64                // no later than the earliest time in due
	storedWills   map[string]storedWill // the wills that this gateway has published, by session key; see willMemory
	expired       int                   // number of sessions that have expired
	lastRejection rejection
	limit         quota.Limit // limits Config.Table

	keys keyIndex // indexes Config.Table and clients; modified with mu held

	// ownersMu guards newOwners, the owners that are not in Config.IDOwners yet. The only lock acquired under
	// it is that table's.
	ownersMu  sync.Mutex
	newOwners map[string]idOwner // by client ID; at most maxUnwritten
	ownerWork chan struct{}      // signaled when there are new owners

	// State of this process's own entry; see the process type.
	started          uint64
	mustWriteProcess bool   // the entry needs to be written
	processWrittenAt uint64 // when it was last written
	positions        []storedOffsets
}

// client is a client that is connected to this gateway, or was until recently.
type client struct {
	id      string  // the session key
	conn    *Client // nil if it is not connected here
	entry   entry
	changes int           // sequence number of the last change to entry
	written int           // sequence number of the last change written to the table
	dirty   bool          // in Durable.dirty
	err     error         // why the last change will not be written, if it will not
	outcome chan struct{} // closed after the next write; nil if no caller is waiting

	saving sync.Mutex // held by Save while it fetches and sets the state; acquired before Durable.mu

	successor    *entry        // a newer entry from another gateway, which supersedes the local connection; usually nil
	handover     chan *entry   // receives the session handed over by the previous gateway; nil if none is expected
	takenOver    bool          // a new connection to this gateway has taken over from the last one
	wasRemote    bool          // the client was connected to another gateway, which may still write its old entry
	heardAt      time.Time     // see End
	will         *willProgress // usually nil
	isUnwritable bool          // the table had no space for the last change
}

// isActive reports whether the client is connected to this gateway or its will is under way.
func (cl *client) isActive() bool { return cl.conn != nil || cl.hasWillUnderWay() }

// isAdoptedBy reports whether e was written because the other gateways declared this one dead, as opposed to
// the client having made a newer connection to another gateway.
func (cl *client) isAdoptedBy(e *entry) bool { return !e.Connected && e.Adopted == cl.entry.opened }

// New returns a Durable. It is usable only while Run is running.
func New(c Config) *Durable {
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	isStandalone := c.Alive == nil
	if isStandalone {
		c.Alive = func(string) bool { return false }
	}
	s := &Durable{c: c, process: rand.Uint32(), ready: make(chan struct{}), work: make(chan struct{}, 1),
		clock: clock{start: time.Now()}, clients: map[string]*client{}, processes: map[uint32]*process{}, due: map[string]uint64{}}
	s.isStandalone = isStandalone
	s.storedWills = map[string]storedWill{}
	s.newOwners = map[string]idOwner{}
	s.ownerWork = make(chan struct{}, 1)
	s.limit = newLimit("sessions", TableBytes, c.Report)
	if c.Table != nil {
		for key := range c.Table.Range("") {
			s.keys.set(key, true)
		}
	}
	return s
}

// Attach connects the store to the server that was created with it. Call it before either of them runs.
func (d *Durable) Attach(server Server) { d.server = server }

// Run maintains the sessions until ctx is canceled, and then flushes the remaining changes. It always returns
// nil.
func (d *Durable) Run(ctx context.Context) error {
	following, stop := context.WithCancel(context.WithoutCancel(ctx))
	var running, others sync.WaitGroup
	others.Go(func() {
		for key := range d.c.Table.Changes(following) {
			d.handleChange(key)
		}
	})
	running.Go(func() { d.write(ctx) })
	running.Go(func() { d.savePositions(ctx) })
	if d.c.IDOwners != nil {
		others.Go(func() { d.maintainOwners(ctx) })
		others.Go(func() { d.followOwners(ctx) })
	}
	tick := retry.NewTicker(tickInterval)
	defer tick.Stop()
	for ctx.Err() == nil && chans.Await(ctx, tick.C) == nil {
		d.tick()
	}
	running.Wait()
	d.retry()
	d.flush()
	stop()
	others.Wait()
	return nil
}

// tick publishes wills and expires sessions that are due, and forgets clients that have disconnected.
func (d *Durable) tick() {
	d.retry()
	d.findDead()
	d.mu.Lock()
	now := d.clock.now()
	if len(d.due) > 0 && now >= d.processWrittenAt+ms(clockInterval) && d.c.Table.Leads() {
		d.announce()
	}
	var ids []string
	if now >= d.nextDue {
		d.nextDue = never
		for id, at := range d.due {
			if at <= now {
				ids = append(ids, id)
			} else {
				d.nextDue = min(d.nextDue, at)
			}
		}
	}
	maps.DeleteFunc(d.storedWills, func(_ string, w storedWill) bool { return time.Now().After(w.expiresAt) })
	for _, cl := range d.clients {
		flushed := cl.written == cl.changes
		if !cl.isActive() && flushed && now >= cl.entry.EndedAt+ms(clientLinger) {
			d.release(cl)
		}
	}
	d.mu.Unlock()
	for _, id := range ids {
		d.handleDue(id)
		d.publishIfClaimed(id)
	}
}

// release removes a disconnected client from memory once its entry is in the table. d.mu must be held.
func (d *Durable) release(cl *client) {
	e, known := d.stored(cl.id)
	_, scheduled := d.due[cl.id]
	if !known && scheduled && cl.entry.Will != nil {
		return // the client's will is not published yet and did not fit in the table
	}
	d.dropClient(cl.id)
	if known && !scheduled {
		d.schedule(cl.id, e) // if the client's new gateway has died, findDead did not schedule it
	}
}

// handleChange handles a change to the table.
func (d *Durable) handleChange(key string) {
	if strings.HasPrefix(key, processKeyPrefix) {
		d.loadProcess(key)
		return
	}
	if conn, isDisplaced := d.reconcile(key); conn != nil {
		conn.TakenOver(isDisplaced)
	}
	d.publishIfClaimed(key)
}

// reconcile reconciles a client's entry in the table with this gateway's. If the local connection must be
// closed, it returns that connection. isDisplaced is as for Client.TakenOver.
func (d *Durable) reconcile(id string) (toClose *Client, isDisplaced bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.indexKey(id)
	e, _ := d.stored(id)
	cl := d.clients[id]
	if cl != nil && cl.conn != nil {
		toClose = d.reconcileConnected(cl, e)
		return toClose, toClose != nil && cl.successor.TookOver && d.isConnectedElsewhere(cl.successor)
	}
	d.reconcileOffline(id, cl, e)
	return nil, false
}

// reconcileOffline implements reconcile for a client that is not connected to this gateway. cl and e may be nil. d.mu must be
// held.
func (d *Durable) reconcileOffline(id string, cl *client, e *entry) {
	switch {
	case e == nil:
		if cl != nil && cl.isClaimingWill() && cl.written == cl.changes { // the claim has lost, and the winner is gone too
			cl.will = nil
		}
		delete(d.due, id)
		return
	case cl != nil && !cl.entry.isReplacedBy(e):
		return
	case cl != nil && cl.isPublishingWill(): // a handover lets the client publish, so it has to wait for the result
		cl.will.cancel()
		return
	}
	d.clock.observe(max(e.opened, e.EndedAt))
	if d.disconnectIfOvertaken(id, e) {
		return
	}
	if cl != nil && e.isClaim() && cl.entry.Process == d.process {
		d.handOver(cl, e, cl.entry.State)
		return
	}
	d.dropClient(id)
	d.schedule(id, e)
}

// reconcileConnected implements reconcile for a client that is connected to this gateway. e is nil if the table
// has no entry. d.mu must be held.
func (d *Durable) reconcileConnected(cl *client, e *entry) (toClose *Client) {
	if e == nil { // the other gateways have declared this one dead and removed the session
		old := d.clock.now() >= cl.entry.opened+ms(ReconnectGrace) // otherwise the local table is not up to date
		if cl.written == 0 || cl.written < cl.changes || !old {
			return nil
		}
		e = &entry{version: cl.entry.version, Adopted: cl.entry.opened}
	} else if !cl.entry.isReplacedBy(e) {
		return nil
	}
	d.clock.observe(max(e.opened, e.EndedAt))
	switch {
	case e.Process == d.process: // written by this gateway, or a handover to it
		if cl.handover != nil && e.step == stepHandover {
			cl.handover <- e
			cl.handover = nil
		}
		return nil
	case cl.isAdoptedBy(e) && cl.entry.Will == nil: // the client can stay connected
		cl.entry.opened = e.opened + 1 // no more, or it could replace a later connection to another gateway
		d.change(cl)
		return nil
	}
	known := cl.successor != nil
	// The client has connected to another gateway, or its will has been published. It must be made to
	// reconnect, because most clients announce that they are back only when they do.
	cl.successor = e
	if known {
		return nil
	}
	return cl.conn
}

// stored returns a client's entry in the table, or nil and false.
func (d *Durable) stored(id string) (*entry, bool) {
	value, _ := d.c.Table.Get(id)
	return decodeEntry(value)
}

// find returns a client's newest entry, or nil if it has none. d.mu must be held.
func (d *Durable) find(id string) *entry {
	e, _ := d.stored(id)
	return d.preferLocal(id, e)
}

// preferLocal returns e, a client's entry in the table, unless this gateway has a newer one. Both e and the result
// may be nil. d.mu must be held.
func (d *Durable) preferLocal(id string, e *entry) *entry {
	if cl := d.clients[id]; cl != nil && (e == nil || !cl.entry.isReplacedBy(e)) {
		own := cl.entry
		if own.isEmpty() {
			return nil
		}
		return &own
	}
	return e
}

// setEntry sets a client's entry and returns the client. d.mu must be held.
func (d *Durable) setEntry(id string, e *entry) *client {
	cl := d.clients[id]
	if cl == nil {
		cl = &client{id: id}
		d.clients[id] = cl
		d.keys.set(id, true)
	}
	cl.entry = *e
	return cl
}

// Timeout implements Store. It allows for a pause on each of the two gateways of a handover.
func (d *Durable) Timeout(base time.Duration) time.Duration {
	return d.c.Table.Timeout(base) + 2*d.throttle()
}

func (d *Durable) throttle() time.Duration {
	if d.c.Throttle == nil {
		return 0
	}
	return d.c.Throttle()
}

// Seconds implements Store.
func (d *Durable) Seconds() int64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return int64(d.clock.now() / 1000)
}
