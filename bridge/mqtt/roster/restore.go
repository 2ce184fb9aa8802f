package roster

import "time"

// saved is the content of a File.
type saved struct {
	Time    time.Time     `json:"time"` // of Now, by the wall clock
	Now     time.Duration `json:"now"`  // on the same scale as the times in Entries
	Entries []Entry       `json:"entries"`
	AtStop  bool          `json:"at_stop,omitempty"` // the gateway had just disconnected its clients
}

// origin relates a roster to the one that it was restored from.
type origin struct {
	savedAt  time.Time     // by the wall clock
	downtime time.Duration // from then to the start of this roster, as the entries now have it
}

// maxDowntime is the longest downtime that is believed. More means that the clock was not set before.
const maxDowntime = 365 * 24 * time.Hour

// save returns all entries that may matter after a restart, including the clients of other gateways.
func (r *Roster) save() saved {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := saved{Time: time.Now().UTC(), Now: r.now()}
	for _, e := range r.entries {
		if !e.isDisposable(s.Now) {
			s.Entries = append(s.Entries, *e)
		}
	}
	return s
}

// restore fills a roster that has no entries yet. The clients that were connected have the usual time to return.
func (r *Roster) restore(s saved) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range s.Entries {
		if e.Connected {
			e.presumeEnded(s.Now, 0, e.Gateway+" went down: at this time or later") // s may be from minutes before a crash
		}
		if s.AtStop && !e.Restored && e.away(s.Now) < reconnectGrace { // probably by the stop
			e.Presumed = true
		}
		e.Restored = true
		e.shift(-s.Now)
		e.Downtime += r.now() // opening the journal can take minutes
		r.entries[e.key()] = &e
	}
	r.origin = &origin{savedAt: s.Time}
	r.updateDowntime(time.Now())
}

// updateDowntime moves everything that happened before the restart back by the downtime. It is called again and
// again, because a board without a battery learns the time only after it has started. wall is the current time.
// r.mu must be held.
func (r *Roster) updateDowntime(wall time.Time) {
	if r.origin == nil {
		return
	}
	downtime := wall.Add(-r.now()).Sub(r.origin.savedAt)
	step := downtime - r.origin.downtime
	if downtime < 0 || downtime > maxDowntime || step.Abs() < time.Second {
		return
	}
	r.origin.downtime = downtime
	r.version.Changes++
	for _, e := range r.entries {
		if e.Restored {
			e.Downtime += step
		}
		for _, t := range e.times() {
			if *t <= 0 { // a client that has reconnected has earlier and later times
				*t -= step
			}
		}
	}
}

// dropRestored discards what this gateway has restored, in favor of a gateway that has been running for longer.
// That one either knows what has happened since, or has restored the same site. Mixing the files of gateways that
// stopped at different times would bring back clients that had left. r.mu must be held.
func (r *Roster) dropRestored() {
	if r.origin == nil {
		return
	}
	r.origin = nil
	r.version.Changes++
	for k, e := range r.entries {
		if e.Restored && !e.Forgotten { // the others may not have saved that yet
			r.displace(e)
			delete(r.entries, k)
		}
	}
}
