package session

import (
	"fmt"

	"cistern/gossip/base/human"
	"cistern/gossip/base/quota"
	"cistern/segstore/table"
)

// Fractions of the table above which the principal that uses the most is throttled or evicted. The remainder
// is headroom for process entries, and for other principals' entries until space has been freed.
const (
	newEntryFraction = 0.9  // for new entries
	growthFraction   = 0.95 // for entries that grow
	spareDivisor     = 32   // an eviction pass frees up to 1/spareDivisor of the table in addition
)

var (
	errQuota = fmt.Errorf("%w, and its user or address has the most sessions", table.ErrFull)
)

// Eviction classes for a principal's sessions. The highest class is evicted first and, within a class, the
// newest session.
const (
	rankUsed      = iota << 60
	rankWanted    // the entry that needs space
	rankAbandoned // its client has never reconnected, like clients that pick a new ID on every start
)

func newLimit(resource string, maxBytes int, report func(quota.Shortage)) quota.Limit {
	return quota.Limit{Resource: fmt.Sprintf("%s (%s)", resource, human.Bytes(int64(maxBytes))), Spare: int64(maxBytes / spareDivisor), Report: report}
}

// admit returns an error if a client's entry may not change from old to value. It may evict other sessions to
// make space. used is the size of the table, including the changes that are about to be written. d.mu must be
// held.
func (d *Durable) admit(cl *client, old, value []byte, used *int) error {
	growth := table.SizeOf(cl.id, value) - table.SizeOf(cl.id, old)
	fraction := newEntryFraction
	if growth <= 0 {
		return nil
	}
	if old != nil {
		fraction = growthFraction
	}
	claims := func(yield func(quota.Claim) bool) {
		for id, value := range d.c.Table.Range("") {
			if c, ok := d.claim(id, value, used); ok && id != cl.id && !yield(c) {
				return
			}
		}
	}
	wanted := quota.Claim{Principal: cl.entry.Principal(), Name: ClientID(cl.id), Size: int64(growth), Rank: rankWanted}
	if _, maxBytes := d.c.Table.Usage(); float64(*used+growth) > fraction*float64(maxBytes) && !d.limit.Admit(wanted, claims) {
		return errQuota
	}
	*used += growth
	return nil
}

// claim returns the quota claim for a table value. It returns false if the value is not a session or is about
// to be removed. The claim's End function decreases used. d.mu must be held.
func (d *Durable) claim(id string, value []byte, used *int) (quota.Claim, bool) {
	stored, _ := decodeEntry(value)
	e := d.preferLocal(id, stored)
	if stored == nil || e == nil || !e.hasSessionOrWill() {
		return quota.Claim{}, false
	}
	size := table.SizeOf(id, value)
	rank := int64(e.opened)
	if !e.Connected && !e.Resumed {
		rank += rankAbandoned
	}
	return quota.Claim{Principal: e.Principal(), Name: ClientID(id), Size: int64(size), Rank: rank, Evict: func() {
		*used -= size
		d.evict(id, e.Connected)
	}}, true
}

// evict evicts a client by ending its session and closing its connection. d.mu must be held.
func (d *Durable) evict(id string, connected bool) {
	d.lastRejection.record(id, errQuota)
	if cl := d.clients[id]; cl != nil && cl.conn != nil {
		cl.entry.State = nil
		cl.entry.Expiry = 0
		d.change(cl)
		go cl.conn.Evict() // in a goroutine because it locks the connection
		return
	}
	if cl, _, _ := d.endSession(id); cl != nil && !connected {
		cl.entry.Expiry = 0 // no gateway needs to learn that the session ended, so remove the entry immediately
		delete(d.due, id)
	}
}

// trimOwners evicts client IDs of the principal that has the most, if Config.IDOwners is nearly full. IDs in
// regular use are evicted last.
func (d *Durable) trimOwners() (changes []table.Change) {
	used, maxBytes := d.c.IDOwners.Usage()
	limit := newLimit("client ids", maxBytes, d.c.Report)
	limit.Max = int64(newEntryFraction * float64(maxBytes))
	if int64(used) <= limit.Max {
		return nil
	}
	limit.Trim(func(yield func(quota.Claim) bool) {
		for id, value := range d.c.IDOwners.Range("") {
			p, _ := decodeIDOwner(value)
			c := quota.Claim{Principal: p.Principal(), Name: id, Size: int64(table.SizeOf(id, value)), Rank: int64(p.At),
				Evict: func() { changes = append(changes, table.Change{Key: id}) }}
			if !p.IsRegular {
				c.Rank += rankAbandoned
			}
			if !yield(c) {
				return
			}
		}
	})
	return changes
}
