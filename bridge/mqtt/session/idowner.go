package session

import (
	"context"
	"slices"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
	"cistern/segstore/table"
)

// idOwner is the owner of a client ID, as stored in Config.IDOwners.
type idOwner struct {
	Owner
	At uint64 `msgpack:"t"` // when the value was written, by the site clock

	// IsRegular means that the user was seen using the ID again after regularAfter. Many clients use an ID
	// only once, so owners without this flag expire sooner and are evicted first.
	IsRegular bool `msgpack:"r,omitempty"`

	replaces string // the user from whom the ID is being taken; set only in Durable.newOwners
}

// mayReplace reports whether an unwritten claim is still valid, given the value in the table.
func (o *idOwner) mayReplace(stored idOwner) bool {
	return stored.User == o.User || stored.User == o.replaces
}

// IDOwnersBytes is the size of Config.IDOwners. It is enough for 12,000 client IDs.
const IDOwnersBytes = 2 << 20

const (
	regularAfter    = time.Hour
	renewAfter      = 7 * 24 * time.Hour  // how often a regular owner's value is rewritten
	regularOwnerTTL = 30 * 24 * time.Hour // time from the last write until a regular owner is deleted
	casualOwnerTTL  = 2 * 24 * time.Hour  // the same for other owners

	// Bounds of the delay between writes. It grows while new client IDs keep arriving, since each write costs
	// a commit.
	minOwnersDelay = 50 * time.Millisecond
	maxOwnersDelay = 2 * time.Second
)

func decodeIDOwner(b []byte) (o idOwner, ok bool) {
	ok = len(b) > 0 && b[0] == formatIDOwner && msgpack.Unmarshal(b[1:], &o) == nil
	return o, ok
}

// storedOwner returns the owner of a client ID according to the table.
func (d *Durable) storedOwner(id string) (o idOwner, ok bool) {
	if d.c.IDOwners == nil {
		return o, false
	}
	value, _ := d.c.IDOwners.Get(id)
	return decodeIDOwner(value)
}

// findOwner returns the registered owner of a client ID, including one that has not been written yet.
// d.ownersMu must be held.
func (d *Durable) findOwner(id string) (idOwner, bool) {
	stored, isStored := d.storedOwner(id)
	if o, ok := d.newOwners[id]; ok && (!isStored || o.mayReplace(stored)) {
		return o, true
	}
	return stored, isStored
}

// SessionOwners implements Registry. It reads the table and does not lock d.mu.
func (d *Durable) SessionOwners(id string) (all []Owner) {
	if d.c.Table == nil {
		return nil
	}
	for _, key := range d.keys.lookup(id) {
		if e, ok := d.stored(key); ok && e.State != nil && e.Principal().User != "" {
			all = append(all, e.Owner)
		}
	}
	return all
}

// IDOwner implements Registry.
func (d *Durable) IDOwner(id string) (Owner, bool) {
	d.ownersMu.Lock()
	o, ok := d.findOwner(id)
	d.ownersMu.Unlock()
	if ok {
		return o.Owner, true
	}
	if all := d.SessionOwners(id); len(all) > 0 {
		return all[0], true
	}
	return Owner{}, false
}

// ClaimID implements Registry.
func (d *Durable) ClaimID(id string, o Owner, replaces string) {
	if d.c.IDOwners == nil {
		return
	}
	stored, _ := d.storedOwner(id)
	claim := idOwner{Owner: o, At: d.observe(stored.At), replaces: replaces}
	d.ownersMu.Lock()
	defer d.ownersMu.Unlock()
	old, ok := d.findOwner(id)
	if (ok && !claim.mayReplace(old)) || len(d.newOwners) >= maxUnwritten {
		return
	}
	if ok && old.User == o.User {
		interval := regularAfter
		if old.IsRegular {
			interval = renewAfter
		}
		if claim.At < old.At+ms(interval) {
			return
		}
		claim.IsRegular = true
		claim.replaces = old.replaces
	}
	d.newOwners[id] = claim
	chans.Wake(d.ownerWork)
}

// maintainOwners writes new owners and deletes expired ones until ctx is canceled.
func (d *Durable) maintainOwners(ctx context.Context) {
	backoff := retry.Backoff{Min: minOwnersDelay, Max: maxOwnersDelay}
	expiry := time.NewTicker(time.Hour)
	defer expiry.Stop()
	for ctx.Err() == nil {
		if d.writeOwners(ctx) {
			_ = backoff.Sleep(ctx)
			continue
		}
		backoff.Reset()
		select {
		case <-ctx.Done():
		case <-d.ownerWork:
		case <-expiry.C:
			d.expireOwners(ctx)
		}
	}
	last, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	d.writeOwners(last)
}

// writeOwners writes the new owners and reports whether there were any. Owners that do not fit are dropped.
// After any other error they stay in memory.
func (d *Durable) writeOwners(ctx context.Context) bool {
	d.ownersMu.Lock()
	idle := len(d.newOwners) == 0
	d.ownersMu.Unlock()
	if idle {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, d.c.IDOwners.Timeout(writeTimeout))
	defer cancel()
	// A gateway that has just started or was partitioned may not know that an ID already has an owner.
	if d.c.IDOwners.AwaitCaughtUp(ctx) != nil {
		return true
	}
	changes, written := d.takeClaims()
	if len(changes) == 0 {
		return false
	}
	d.c.IDOwners.PutAll(ctx, changes)
	if surplus := d.trimOwners(); surplus != nil {
		d.c.IDOwners.PutAll(ctx, surplus) // after an error, the next call finds them again
	}
	d.ownersMu.Lock()
	defer d.ownersMu.Unlock()
	for i, c := range changes {
		if (c.Err == nil || IsNoSpace(c.Err)) && d.newOwners[c.Key] == written[i] {
			delete(d.newOwners, c.Key)
		}
	}
	return true
}

// takeClaims returns the new owners and the changes that write them. It drops those whose ID another user
// claimed first.
func (d *Durable) takeClaims() (changes []table.Change, claims []idOwner) {
	d.ownersMu.Lock()
	defer d.ownersMu.Unlock()
	for id, o := range d.newOwners {
		if stored, ok := d.storedOwner(id); ok && !o.mayReplace(stored) {
			delete(d.newOwners, id)
			continue
		}
		changes = append(changes, table.Change{Key: id, Value: append([]byte{formatIDOwner}, encode(&o)...)})
		claims = append(claims, o)
	}
	return changes, claims
}

// followOwners advances the clock to the owners' timestamps until ctx is canceled. A site without sessions
// has no other timestamps on disk.
func (d *Durable) followOwners(ctx context.Context) {
	for id := range d.c.IDOwners.Changes(ctx) {
		o, _ := d.storedOwner(id)
		d.observe(o.At)
	}
}

// observe calls clock.observe and returns the current time.
func (d *Durable) observe(t uint64) (now uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.clock.observe(t)
	return d.clock.now()
}

// expireOwners deletes owners that have not used their IDs for a long time. It does nothing unless this
// gateway leads the table.
func (d *Durable) expireOwners(ctx context.Context) {
	if !d.c.IDOwners.Leads() {
		return
	}
	now := d.observe(0)
	var changes []table.Change
	for id, value := range d.c.IDOwners.Range("") {
		if o, _ := decodeIDOwner(value); d.hasExpired(id, o, now) {
			changes = append(changes, table.Change{Key: id})
		}
	}
	if len(changes) > 0 {
		ctx, cancel := context.WithTimeout(ctx, d.c.IDOwners.Timeout(writeTimeout))
		defer cancel()
		d.c.IDOwners.PutAll(ctx, changes) // after an error, the next call finds them again
	}
}

// hasExpired reports whether a user has lost a client ID by not using it. A user keeps the ID for as long as
// it has a session.
func (d *Durable) hasExpired(id string, o idOwner, now uint64) bool {
	ttl := casualOwnerTTL
	if o.IsRegular {
		ttl = regularOwnerTTL
	}
	hasUser := func(session Owner) bool { return session.User == o.User }
	return now >= o.At+ms(ttl) && !slices.ContainsFunc(d.SessionOwners(id), hasUser)
}
