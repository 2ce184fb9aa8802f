package session

import (
	"cmp"
	"context"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"cistern/gossip/base/quota"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/table"
)

// Config of a Durable.
type Config struct {
	Table   *table.Table              // holds the sessions; its Choose is Choose
	Gateway string                    // name of this gateway
	IsAlive func(gateway string) bool // reports whether another gateway of the site is alive; nil for a gateway on its own
	Publish Publish                   // publishes wills
	Report  func(quota.Shortage)      // may be nil
	Logger  *slog.Logger

	// Expiry is how long a session with the expiry Forever stays without a connection; 0 for ever. It also applies to
	// sessions that are stored already.
	Expiry time.Duration

	// IDOwners has the owner of each client id, see Registry. It may be nil.
	IDOwners *table.Table

	// Parked is a table of this gateway alone, for entries that Table does not take in time. It is nil on a site of one.
	// MayPark reports whether an entry counts as saved there, since the site also confirms messages that only one
	// gateway has.
	Parked  *table.Table
	MayPark func() bool

	// Live returns the positions of the live tails. Idle clients have all records below them, see
	// Client.IsIdle. If Live is nil, only Save and Close save positions.
	Live func() map[metadata.PartitionID]int64
}

// TableBytes is the size of the table. It is enough for 10,000 clients that only publish, or 3,000
// with some subscriptions.
const TableBytes = 4 << 20

const (
	tickInterval = time.Second
	readyWait    = 5 * time.Second // after the start, for the table to be up to date
)

// Durable is a Store with a table on all gateways of the site.
type Durable struct {
	c        Config
	process  uint32        // random id of this process
	ready    chan struct{} // closed when the table is up to date, or after readyWait
	work     chan struct{} // has a value when there is something to write
	parkWork chan struct{} // has a value when Config.Parked may need changes

	mu        sync.Mutex
	clock     clock
	clients   map[string]*client  // by session key
	processes map[uint32]*process // by Durable.process
	dirty     []*client           // their entries have to be written; the oldest change is the first
	failed    []*client           // their entries could not be written, and follow at the next tick
	stalledAt time.Time           // when writing began to fail, or to take long; zero while it works
	failure   error               // the first error since stalledAt, or nil
	due       map[string]uint64   // by session key: when the will has to be published, or the session ends; only of clients that are away
	nextDue   uint64              // the earliest time in due, or before
	oldWills  map[string]*Will    // by session key: wills that publishOld could not store yet; at most unwrittenMax
	lostWills int
	expired   int // sessions that have expired
	refused   refused
	limit     quota.Limit // of Config.Table

	keys keyIndex // of Config.Table and clients; changed with mu held

	// ownersMu guards newOwners, which are not in Config.IDOwners yet. Only the lock of that table is taken under it.
	ownersMu  sync.Mutex
	newOwners map[string]idOwner // by client id; at most unwrittenMax
	ownerWork chan struct{}      // has a value when there are new ones

	// The entry of this process, see process.
	started          uint64
	mustWriteProcess bool   // the entry has to be written
	processWrittenAt uint64 // when it was written last
	positions        []storedOffsets
}

// client is a client that is connected here, or was a moment ago.
type client struct {
	id      string  // the session key
	conn    *Client // nil if it is not connected here
	entry   entry
	changes int           // number of the last change of entry
	written int           // number of the last change in the table
	parked  int           // number of the last change in Config.Parked
	isDirty bool          // in Durable.dirty
	err     error         // of the last change, if it will not be written
	outcome chan struct{} // closed after the next write; nil if no caller waits

	saving sync.Mutex // held by Save while it gets a state and sets it; locked before Durable.mu

	successor  *entry      // a newer entry of another gateway, which ends the connection here; usually nil
	answer     chan *entry // gets the entry with the session from the former gateway; nil if none is expected
	isTaken    bool        // a new connection to this gateway has ended the last one
	wasAway    bool        // the client was connected to another gateway, which may still write its old entry
	publishing version     // version of the entry whose will is being published
}

// kept returns the number of the last change that is on flash.
func (cl *client) kept() int { return max(cl.written, cl.parked) }

// isPublishing reports whether the will of a client is being published.
func (cl *client) isPublishing() bool { return cl.publishing == cl.entry.version }

// isAdoptedBy reports whether e was written because the other gateways declared this one dead.
// Otherwise the client has had a newer connection to another gateway.
func (cl *client) isAdoptedBy(e *entry) bool { return !e.Connected && e.Adopted == cl.entry.opened }

// New returns a Durable. It works while Run runs.
func New(c Config) *Durable {
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	if c.IsAlive == nil {
		c.IsAlive = func(string) bool { return false }
	}
	s := &Durable{c: c, parkWork: make(chan struct{}, 1), process: rand.Uint32(), ready: make(chan struct{}), work: make(chan struct{}, 1),
		clock: clock{start: time.Now()}, clients: map[string]*client{}, processes: map[uint32]*process{}, due: map[string]uint64{}, oldWills: map[string]*Will{}}
	s.newOwners, s.ownerWork = map[string]idOwner{}, make(chan struct{}, 1)
	s.limit = newLimit("sessions", TableBytes, c.Report)
	if c.Table != nil {
		for key := range c.Table.Range("") {
			s.keys.set(key, true)
		}
	}
	if c.Parked != nil {
		s.loadParked()
	}
	return s
}

// Run keeps the sessions until ctx ends. Then it writes the last changes.
func (d *Durable) Run(ctx context.Context) error {
	following, stop := context.WithCancel(context.WithoutCancel(ctx))
	var running, others sync.WaitGroup
	others.Go(func() {
		for key := range d.c.Table.Changes(following) {
			d.handleChange(key)
		}
	})
	others.Go(func() { d.park(following) })
	running.Go(func() { d.write(ctx) })
	running.Go(func() { d.savePositions(ctx) })
	if d.c.IDOwners != nil {
		others.Go(func() { d.keepOwners(ctx) })
		others.Go(func() { d.followOwners(ctx) })
	}
	tick := retry.NewTicker(tickInterval)
	defer tick.Stop()
	for ctx.Err() == nil && retry.Await(ctx, tick.C) == nil {
		d.tick()
	}
	running.Wait()
	d.retry()
	d.flush()
	stop()
	others.Wait()
	d.mu.Lock()
	defer d.mu.Unlock()
	clear(d.oldWills)
	return nil
}

// tick publishes wills and ends sessions that are due, and forgets clients that have left.
func (d *Durable) tick() {
	d.retry()
	d.findDead()
	retry.Wake(d.parkWork)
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
	for _, cl := range d.clients {
		if cl.conn == nil && !cl.isPublishing() && cl.written == cl.changes && now >= cl.entry.EndedAt+ms(keepAnswer) {
			d.release(cl)
		}
	}
	d.mu.Unlock()
	for _, id := range ids {
		d.handleDue(id)
	}
}

// release removes a client that has left from memory. The table has its entry. mu is held.
func (d *Durable) release(cl *client) {
	e, isKnown := d.stored(cl.id)
	_, isPlanned := d.due[cl.id]
	if !isKnown && isPlanned && cl.entry.Will != nil {
		return // the table has no room for the client's will, which is not published yet
	}
	d.dropClient(cl.id)
	if isKnown && !isPlanned {
		d.plan(cl.id, e) // if the client's new gateway has died, findDead did not plan it
	}
}

// handleChange handles a change of the table.
func (d *Durable) handleChange(key string) {
	if strings.HasPrefix(key, processKeys) {
		d.loadProcess(key)
	} else if conn := d.compare(key); conn != nil {
		conn.TakenOver()
	}
}

// compare compares the table's entry of a client with that of this gateway. If the connection to
// this gateway has to end, it returns the connection.
func (d *Durable) compare(id string) (ends *Client) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.indexKey(id)
	e, ok := d.stored(id)
	cl := d.clients[id]
	if cl != nil && cl.conn != nil {
		return d.compareConnected(cl, e)
	}
	switch {
	case !ok:
		delete(d.due, id)
		return nil
	case cl != nil && !cl.entry.isReplacedBy(e):
		return nil
	}
	d.clock.observe(max(e.opened, e.EndedAt))
	if cl != nil && e.isClaim() && cl.entry.Process == d.process {
		d.handOver(cl, e, cl.entry.State)
		return nil
	}
	d.dropClient(id)
	d.plan(id, e)
	return nil
}

// compareConnected is compare for a client that is connected to this gateway. e is nil if the table
// has no entry. mu is held.
func (d *Durable) compareConnected(cl *client, e *entry) (ends *Client) {
	if e == nil { // the other gateways have declared this one dead, and ended the session
		isOld := d.clock.now() >= cl.entry.opened+ms(ReturnTime) // otherwise the table here is not up to date
		if cl.written == 0 || cl.written < cl.changes || !isOld {
			return nil
		}
		e = &entry{version: cl.entry.version, Adopted: cl.entry.opened}
	} else if !cl.entry.isReplacedBy(e) {
		return nil
	}
	d.clock.observe(max(e.opened, e.EndedAt))
	switch {
	case e.Process == d.process: // written by this gateway, or an answer for it
		if cl.answer != nil && e.step == stepAnswer {
			cl.answer <- e
			cl.answer = nil
		}
		return nil
	case cl.isAdoptedBy(e) && cl.entry.Will == nil: // the client can stay connected
		cl.entry.opened = max(e.opened+1, d.clock.now())
		d.change(cl)
		return nil
	}
	isKnown := cl.successor != nil
	// The client was connected to another gateway, or its will was published. It has to connect
	// again: only then do most clients publish that they are back.
	cl.successor = e
	if isKnown {
		return nil
	}
	return cl.conn
}

// stored returns a client's entry in the table, or nil and false.
func (d *Durable) stored(id string) (*entry, bool) {
	value, _ := d.c.Table.Get(id)
	return decodeEntry(value)
}

// find returns the newest entry of a client, or nil if it has none. mu is held.
func (d *Durable) find(id string) *entry {
	e, _ := d.stored(id)
	return d.orOwn(id, e)
}

// orOwn returns e, the entry of a client in the table, unless this gateway has a newer one. Both may be nil. mu is held.
func (d *Durable) orOwn(id string, e *entry) *entry {
	if cl := d.clients[id]; cl != nil && (e == nil || !cl.entry.isReplacedBy(e)) {
		own := cl.entry
		if own.isEmpty() {
			return nil
		}
		return &own
	}
	return e
}

// setEntry sets the entry of a client, and returns the client. mu is held.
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

// Seconds implements Store.
func (d *Durable) Seconds() int64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return int64(d.clock.now() / 1000)
}
