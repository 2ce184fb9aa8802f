package session

import (
	"fmt"

	"cistern/gossip/base/human"
	"cistern/gossip/base/quota"
	"cistern/segstore/table"
)

// Parts of the table. Above them, the holder with the most gives way. The rest is for processes, and for the entries of
// other holders until the room is free.
const (
	newPart    = 0.9  // for new entries
	growthPart = 0.95 // for entries that grow
	sparePart  = 32   // so many searches free the whole table
)

var (
	errShare = fmt.Errorf("%w, and its user or address has the most sessions", table.ErrFull)
)

// Classes of a holder's sessions. The higher class gives way first, and in a class the newest session.
const (
	rankUsed      = iota << 60
	rankWanted    // the entry that needs room
	rankAbandoned // its client has never come back, as those with a new id at each start
)

func newLimit(thing string, bytesMax int, report func(quota.Shortage)) quota.Limit {
	return quota.Limit{Thing: fmt.Sprintf("%s (%s)", thing, human.Bytes(int64(bytesMax))), Spare: int64(bytesMax / sparePart), Report: report}
}

// admit returns an error if the entry of a client may not change from old to value. It may end other sessions for room.
// used has the bytes of the table, with the changes that are about to be written. mu is held.
func (d *Durable) admit(cl *client, old, value []byte, used *int) error {
	growth, part := table.SizeOf(cl.id, value)-table.SizeOf(cl.id, old), newPart
	if growth <= 0 {
		return nil
	}
	if old != nil {
		part = growthPart
	}
	claims := func(yield func(quota.Claim) bool) {
		for id, value := range d.c.Table.Range("") {
			if c, ok := d.claim(id, value, used); ok && id != cl.id && !yield(c) {
				return
			}
		}
	}
	wanted := quota.Claim{Holder: cl.entry.Holder(), Name: ClientID(cl.id), Size: int64(growth), Rank: rankWanted}
	if _, bytesMax := d.c.Table.Usage(); float64(*used+growth) > part*float64(bytesMax) && !d.limit.Admit(wanted, claims) {
		return errShare
	}
	*used += growth
	return nil
}

// claim returns the claim of a value in the table. It returns false if the value is no session, or is about to be removed.
// Its End lowers used. mu is held.
func (d *Durable) claim(id string, value []byte, used *int) (quota.Claim, bool) {
	stored, _ := decodeEntry(value)
	e := d.orOwn(id, stored)
	if stored == nil || e == nil || e.State == nil && e.Will == nil {
		return quota.Claim{}, false
	}
	size, rank := table.SizeOf(id, value), int64(e.opened)
	if !e.Connected && !e.Resumed {
		rank += rankAbandoned
	}
	return quota.Claim{Holder: e.Holder(), Name: ClientID(id), Size: int64(size), Rank: rank, End: func() {
		*used -= size
		d.giveWay(id, e.Connected)
	}}, true
}

// giveWay ends the session of a client, and its connection. mu is held.
func (d *Durable) giveWay(id string, isConnected bool) {
	d.refused.note(id, errShare)
	if cl := d.clients[id]; cl != nil && cl.conn != nil {
		cl.entry.State, cl.entry.Expiry = nil, 0
		d.change(cl)
		go cl.conn.GiveWay() // in a goroutine, since it locks the connection
		return
	}
	if cl, _, _ := d.endSession(id); cl != nil && !isConnected {
		cl.entry.Expiry = 0 // no gateway has to read of the end, so the entry is removed at once
		delete(d.due, id)
	}
}

// trimOwners deletes client ids of the holder with the most, if Config.IDOwners is nearly full. Those in regular
// use give way last.
func (d *Durable) trimOwners() (changes []table.Change) {
	used, bytesMax := d.c.IDOwners.Usage()
	limit := newLimit("client ids", bytesMax, d.c.Report)
	limit.Max = int64(newPart * float64(bytesMax))
	if int64(used) <= limit.Max {
		return nil
	}
	limit.Trim(func(yield func(quota.Claim) bool) {
		for id, value := range d.c.IDOwners.Range("") {
			p, _ := decodeIDOwner(value)
			c := quota.Claim{Holder: p.Holder(), Name: id, Size: int64(table.SizeOf(id, value)), Rank: int64(p.At),
				End: func() { changes = append(changes, table.Change{Key: id}) }}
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
