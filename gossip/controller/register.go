package controller

import (
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"cistern/gossip/metadata"
)

// Limits on the fields of a Register change.
const (
	MaxNameBytes = 128 // length in bytes of a name, address, zone, version or store ID
	MaxBridges   = 64  // bridges per gateway, and per site
)

// register adds or updates a gateway. Whether it stays in its ISRs depends on the state of its logs; see
// "Incarnations" in DESIGN.md.
func (d *draft) register(r *metadata.Register) metadata.Result {
	if err := validateRegister(r); err != nil {
		return reject(metadata.ErrInvalid, "%s", err)
	}
	old, known := d.img.Member(r.Name)
	if res := d.checkRegister(r, &old, known); res.Error != "" {
		return res
	}
	diskReplaced := known && old.StoreID != r.StoreID
	restarted := diskReplaced || old.StoreIncarnation != r.StoreIncarnation
	newLoss := r.Unclean && !old.Unclean
	newIncarnation := !known || restarted || newLoss

	m := old
	if !known {
		m.ID = d.nextID()
	}
	m.Name = r.Name
	m.Address = r.Address
	m.Zone = r.Zone
	m.Version = r.Version
	m.Bridges = slices.Clone(r.Bridges)
	m.Streams = slices.Clone(r.Streams)
	m.Kafka = r.Kafka
	m.Backlog = r.Backlog
	m.StoreID = r.StoreID
	m.StoreIncarnation = r.StoreIncarnation
	m.Fenced = false
	m.FencedAt = 0
	if newIncarnation || old.Fenced {
		m.Incarnation++ // requests from the fenced incarnation stay invalid
	}
	if newIncarnation {
		m.Unclean = r.Unclean
		d.releaseDrains(m.ID)
	}
	if !known || diskReplaced {
		m.HasLost = false
	}
	m.HasLost = m.HasLost || r.Unclean
	m.Unreplicated = max(0, r.Unreplicated)
	m.Orphans = slices.Clone(r.Orphans[max(0, len(r.Orphans)-metadata.MaxOrphans):])
	d.members()[m.ID] = m
	if diskReplaced {
		d.recordDiskLoss(&old)
	}

	hasLostRecords := diskReplaced || (newIncarnation && r.Unclean)
	forEachPartition(d.old, func(id metadata.PartitionID, p *metadata.PartitionState) {
		next := *p
		newLeaderEpoch := false
		switch {
		case hasLostRecords:
			next = leaveISR(next, &old, diskReplaced)
		case newIncarnation && p.Leader == m.ID:
			// The restart may have lost unsynced records that a follower still has.
			next.Leader = nextLeader(d.img, p)
			newLeaderEpoch = true
		}
		d.put(id, next, newLeaderEpoch)
		if hasLostRecords || (newIncarnation && r.Restored) {
			d.disqualify(id, m.ID)
		}
	})
	return metadata.Result{Node: m.ID, Incarnation: m.Incarnation}
}

// checkRegister rejects a registration that would replace another live gateway or bring back an older state of
// the logs.
func (d *draft) checkRegister(r *metadata.Register, old *metadata.Member, known bool) metadata.Result {
	switch {
	case !known && len(d.img.Members) >= metadata.MaxMembers:
		return reject(metadata.ErrNotAllowed, "the site has %d gateways and at most %d are allowed; remove one that is permanently offline (cistern site remove)",
			len(d.img.Members), metadata.MaxMembers)
	case known && old.StoreID != r.StoreID && !old.Fenced:
		return reject(metadata.ErrNotAllowed, "%q is registered with store %s and is not known to be dead; "+
			"if its disk was replaced, try again in a few seconds; if another gateway has this name, rename one of them", r.Name, old.StoreID)
	case known && old.StoreID == r.StoreID && r.StoreIncarnation < old.StoreIncarnation:
		return reject(metadata.ErrStaleIncarnation, "store %s was registered with incarnation %d but now has %d: the disk was restored from an older image, or this is an old message; "+
			"if another gateway runs from a copy of this disk, rename one of them", r.StoreID, old.StoreIncarnation, r.StoreIncarnation)
	}
	return metadata.Result{}
}

// nextLeader returns the new leader for a partition whose leader has restarted or is evacuated. It returns
// the current leader if there is no better candidate.
func nextLeader(img *metadata.Image, p *metadata.PartitionState) metadata.NodeID {
	next := successor(img, p, p.Leader)
	if next == metadata.NoNode || img.Members[next].Evacuated {
		return p.Leader
	}
	return next
}

// leaveISR removes m, which has lost acknowledged records, from the ISR, even if it was the last member. m is
// the gateway's previous registration.
func leaveISR(p metadata.PartitionState, m *metadata.Member, diskReplaced bool) metadata.PartitionState {
	if !p.InISR(m.ID) {
		return p
	}
	if p.ISR = without(p.ISR, m.ID); len(p.ISR) == 0 {
		p.LastISR = []metadata.NodeID{m.ID}
		if diskReplaced {
			p.LastLogs = m.Logs()
		}
	}
	return p
}

func (d *draft) nextID() metadata.NodeID {
	id := max(d.img.NextID, 1)
	d.img.NextID = id + 1
	return id
}

func validateRegister(r *metadata.Register) error {
	for _, t := range []struct {
		field, s string
		required bool
	}{{"name", r.Name, true}, {"address", r.Address, true}, {"zone", r.Zone, false}, {"version", r.Version, false}, {"store ID", r.StoreID, true},
		{"kafka address", r.Kafka, false}, {"backlog policy", string(r.Backlog), false}} {
		if err := checkText(t.field, t.s, MaxNameBytes, t.required); err != nil {
			return err
		}
	}
	if len(r.Bridges) > MaxBridges {
		return fmt.Errorf("%d bridges; at most %d are allowed", len(r.Bridges), MaxBridges)
	}
	for _, l := range r.Orphans {
		if err := checkText("store ID", l.Store, MaxNameBytes, true); err != nil {
			return err
		}
	}
	for _, s := range r.Bridges {
		if err := checkText("bridge", s, MaxNameBytes, true); err != nil {
			return err
		}
	}
	return nil
}

// checkText returns an error unless s is printable UTF-8 of at most limit bytes. field names the value in the
// error.
func checkText(field, s string, limit int, required bool) error {
	switch {
	case required && s == "":
		return fmt.Errorf("%s is missing", field)
	case len(s) > limit:
		return fmt.Errorf("%s is %d bytes; at most %d are allowed", field, len(s), limit)
	case !utf8.ValidString(s):
		return fmt.Errorf("%s %q is not UTF-8", field, s)
	case strings.ContainsFunc(s, func(c rune) bool { return !unicode.IsPrint(c) }):
		return fmt.Errorf("%s %q contains unprintable characters", field, s)
	}
	return nil
}
