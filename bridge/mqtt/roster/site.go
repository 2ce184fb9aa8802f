package roster

import (
	"maps"
	"time"
)

// Version identifies a state of a roster. The zero value matches none.
type Version struct {
	Run     uint32 `json:"run"` // random; changes when the gateway restarts
	Changes uint64 `json:"changes"`
}

// Snapshot is what one gateway tells another about its roster.
type Snapshot struct {
	Version  Version       `json:"version"`
	Now      time.Duration `json:"now"`      // on the same scale as the times in Entries
	Received int64         `json:"received"` // as last passed to Poll

	// Entries are the clients that are connected to the sender, and the offline clients of the whole site. They
	// are omitted if the receiver already has this Version.
	Entries []Entry `json:"entries,omitempty"`
	// Displaced are entries that were recently dropped or replaced. The receiver uses only their Activity.
	Displaced []Entry `json:"displaced,omitempty"`
}

// peer is the last snapshot from another gateway.
type peer struct {
	version    Version
	ownChanges uint64        // this roster's Version.Changes before the snapshot was merged
	at         time.Duration // when it was merged
	received   int64
}

// SyncInterval returns how often each other gateway should be asked for a snapshot. Large rosters are exchanged
// less often.
func (r *Roster) SyncInterval() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.syncInterval()
}

func (r *Roster) syncInterval() time.Duration {
	return 5*time.Second + time.Duration(len(r.entries))*2*time.Millisecond
}

// Known returns the version to pass to another gateway's [Roster.Snapshot]. After a change here, that gateway's
// entries are needed again even if they are the same: a client whose stale connection has just timed out here
// may have been connected there all along.
func (r *Roster) Known(gateway string) Version {
	r.mu.Lock()
	defer r.mu.Unlock()
	if p := r.peers[gateway]; p != nil && p.ownChanges == r.version.Changes {
		return p.version
	}
	return Version{}
}

// Snapshot returns the roster for a gateway that already has the given version.
func (r *Roster) Snapshot(known Version) Snapshot {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := Snapshot{Version: r.version, Now: r.now(), Received: r.traffic.received}
	if known == r.version {
		return s
	}
	for _, e := range r.entries {
		secondhand := e.Connected && e.Gateway != r.gateway
		if !secondhand && !e.isDisposable(s.Now) {
			s.Entries = append(s.Entries, *e)
		}
	}
	for _, d := range r.displaced {
		s.Displaced = append(s.Displaced, *d.entry)
	}
	return s
}

// Merge adds the snapshot that another gateway has just returned for the version known.
func (r *Roster) Merge(gateway string, known Version, s Snapshot) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	p := r.peers[gateway]
	if p != nil && p.version.Run != s.Version.Run {
		r.presumeLost(gateway, gateway+" restarted")
		p = nil
	}
	if p == nil {
		p = &peer{received: s.Received}
		r.peers[gateway] = p
	}
	r.traffic.arrived = r.traffic.arrived || s.Received > p.received
	p.at = now
	p.received = s.Received
	if s.Version == known {
		return
	}
	isSenior := s.Now > now
	if isSenior {
		r.dropRestored()
	}
	p.version = s.Version
	p.ownChanges = r.version.Changes
	connected := map[key]bool{}
	for _, e := range s.Entries {
		e.shift(now - s.Now)
		connected[e.key()] = e.Connected
		r.mergeEntry(gateway, isSenior, &e)
	}
	for k, e := range r.entries {
		if e.Connected && e.Gateway == gateway && !connected[k] { // it has moved on, or was not worth remembering
			r.displace(e)
			delete(r.entries, k)
			r.version.Changes++
		}
	}
	for _, e := range s.Displaced {
		e.shift(now - s.Now)
		r.inherit(&e)
	}
	for _, d := range r.displaced {
		r.inherit(d.entry)
	}
	r.trim(now, newcomers)
}

// mergeEntry adds an entry from the snapshot of sender, unless the roster knows better. isSenior says that the
// sender has been running for longer than this gateway. r.mu must be held.
func (r *Roster) mergeEntry(sender string, isSenior bool, theirs *Entry) {
	ours := r.entries[theirs.key()]
	take := false
	switch {
	case ours == nil:
		take = true
	case ours.Connected && ours.Gateway == r.gateway: // this gateway has the last word
	case theirs.Connected:
		take = true
	case ours.Connected:
		take = ours.Gateway == sender
		if take {
			r.version.Changes++ // it may also be connected to a third gateway: see Known
		}
	case ours.Connection == theirs.Connection:
		ours.Excused = ours.Excused || theirs.Excused
		ours.Forgotten = ours.Forgotten || theirs.Forgotten
		theirs.Excused = ours.Excused
		theirs.Forgotten = ours.Forgotten
		knowsTheEnd := ours.Presumed && !theirs.Presumed
		areBothRestored := ours.Restored && theirs.Restored
		take = knowsTheEnd || areBothRestored
	default: // not by Seen: a gateway that was frozen or cut off learns late that a connection has ended
		take = theirs.Since > ours.Since
	}
	if !take || (theirs.Restored && !isSenior) { // see dropRestored
		r.inherit(theirs)
		return
	}
	if ours != nil && theirs.Published == 0 {
		r.displace(ours)
	}
	r.entries[theirs.key()] = theirs
}

// SetRunning tells the roster which other gateways may still be running. The clients of all others are offline.
func (r *Roster) SetRunning(running func(gateway string) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.peers, func(gateway string, _ *peer) bool {
		gone := !running(gateway)
		if gone {
			r.presumeLost(gateway, gateway+" went down")
		}
		return gone
	})
}

// presumeLost ends the connections of one of r.peers. r.mu must be held.
func (r *Roster) presumeLost(gateway, reason string) {
	now := r.now()
	for _, e := range r.entries {
		if e.Connected && e.Gateway == gateway {
			e.presumeEnded(now, now-r.peers[gateway].at, reason)
			r.version.Changes++
		}
	}
}
