package roster

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"cistern/bridge/status"
)

// Roster holds the clients of a site. It is safe for concurrent use, and no method waits for I/O.
type Roster struct {
	gateway string
	start   time.Time

	mu      sync.Mutex
	entries map[key]*Entry
	version Version
	arrived int // connects since the last trim
	peers   map[string]*peer
	traffic traffic
	origin  *origin // nil unless the roster continues from this gateway's own File

	displaced map[key]displacedEntry // see displace

	// Snapshots would never be the same twice if each message changed the version: see shareActivity.
	hasNewActivity bool
	activityShared time.Duration
}

// New returns an empty roster for the named gateway.
func New(gateway string) *Roster {
	return &Roster{gateway: gateway, start: time.Now(), entries: map[key]*Entry{}, peers: map[string]*peer{}, displaced: map[key]displacedEntry{},
		version: Version{Run: rand.Uint32(), Changes: 1}}
}

func (r *Roster) now() time.Duration { return time.Since(r.start) }

// Connect records a connection to this gateway. The caller must pass the result to Disconnect in the end, and
// must not access its fields.
func (r *Roster) Connect(c Client) *Entry {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	e := &Entry{Client: c, Connection: rand.Uint32(), Gateway: r.gateway, Connected: true, First: now, Since: now}
	if previous := r.entries[c.key()]; previous != nil && !previous.Forgotten {
		e.follow(previous)
	}
	r.entries[c.key()] = e
	r.arrived++
	r.version.Changes++
	return e
}

// Disconnect records the end of a connection to this gateway.
func (r *Roster) Disconnect(e *Entry, how End) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	e.end(now, how)
	r.version.Changes++
	if r.arrived >= trimEvery {
		r.trim(now, newcomers)
	}
}

// Poll must be called every few seconds. received is the number of messages that this gateway has received
// since it started.
func (r *Roster) Poll(received int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	r.updateDowntime(time.Now())
	maps.DeleteFunc(r.entries, func(_ key, e *Entry) bool { return e.isExpired(now) })
	r.excuseReplaced(now)
	r.shareActivity(now)
	maps.DeleteFunc(r.displaced, func(_ key, d displacedEntry) bool { return now-d.at > keepDisplacedFor })
	r.trim(now, newcomers)
	r.trim(now, established)
	r.traffic.poll(now, received, r.hasPublisher(now))
}

// excuseReplaced excuses the devices that have come back under another name. Many pick a random client ID for
// each connection, and an operator may give one a new user. The successor is a client that first appeared after
// the device's last sign of life, at the same address, with the same topic or client ID. r.mu must be held.
func (r *Roster) excuseReplaced(now time.Duration) {
	type role struct {
		address, id string
		topic       uint32
	}
	rolesOf := func(e *Entry) []role {
		if e.Topic == 0 {
			return []role{{address: e.Address, id: e.ID}}
		}
		return []role{{address: e.Address, id: e.ID}, {address: e.Address, topic: e.Topic}}
	}
	vacant := map[role][]*Entry{}
	for _, e := range r.entries {
		if e.isUnexpected(now) {
			for _, role := range rolesOf(e) {
				vacant[role] = append(vacant[role], e)
			}
		}
	}
	if len(vacant) == 0 {
		return
	}
	for _, successor := range r.entries {
		stayed := (successor.Connected && now-successor.Since >= minActive) || successor.isUnexpected(now)
		if !stayed {
			continue
		}
		for _, role := range rolesOf(successor) {
			vacant[role] = slices.DeleteFunc(vacant[role], func(e *Entry) bool {
				replaced := successor.First > e.Seen
				e.Excused = e.Excused || replaced
				return replaced
			})
		}
	}
}

// hasPublisher reports whether a client that publishes has stayed connected. r.mu must be held.
func (r *Roster) hasPublisher(now time.Duration) bool {
	for _, e := range r.entries {
		if e.Connected && e.Topic != 0 && now-e.Since >= minActive {
			return true
		}
	}
	return false
}

// Describe returns what the roster knows about a connection to this gateway.
func (r *Roster) Describe(e *Entry) status.Device {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.device(e, time.Now())
}

// Offline returns the clients that are not connected to any gateway, in no particular order.
func (r *Roster) Offline() (all []status.Device) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	for _, e := range r.entries {
		if !e.Connected && !e.Forgotten {
			all = append(all, r.device(e, now))
		}
	}
	return all
}

// device converts an entry. Its times are derived from at, so they are right even if the clock was set after
// the events. r.mu must be held.
func (r *Roster) device(e *Entry, at time.Time) status.Device {
	now := at.Sub(r.start)
	wall := func(t time.Duration) time.Time { return at.Add(t - now).UTC() }
	d := status.Device{Client: e.ID, User: e.User, Address: e.Address, Connected: e.Connected, Since: wall(e.Since),
		Protocol: e.Protocol, KeepAliveSeconds: int(e.KeepAlive / time.Second), Topics: slices.Clone(e.Topics),
		MoreTopics: e.MoreTopics, Fingerprints: e.fingerprints(), Silent: e.isSilent(now)}
	if e.Published != 0 {
		d.Published = wall(e.Published)
		d.PublishedStale = e.PublishedStale
	}
	if e.Reason != "" {
		d.LastDisconnect = status.Disconnect{Time: wall(e.Ended), Reason: e.Reason}
	}
	if e.Regular >= minRegular {
		d.SleepSeconds = int64(e.Sleep.Round(time.Second) / time.Second)
	}
	if !e.Connected {
		d.Seen = wall(e.Seen)
		d.Absence = e.absence(now)
		d.LastGateway = e.Gateway
		d.Script = e.script(now)
	}
	return d
}

// reconnectGrace is how long a client has to reconnect before it is missing.
const reconnectGrace = 15 * time.Second

// Missing returns the number of missing clients in the site, and the first n of them: established ones first,
// then by client ID.
func (r *Roster) Missing(n int) (total int, first []status.Device) {
	r.mu.Lock()
	defer r.mu.Unlock()
	at := time.Now()
	now := r.now()
	grace := reconnectGrace + r.syncInterval()
	var missing []*Entry
	for _, e := range r.entries {
		if e.isMissing(now, grace) {
			missing = append(missing, e)
		}
	}
	slices.SortFunc(missing, func(a, b *Entry) int {
		return cmp.Or(cmp.Compare(poolOf(a), poolOf(b)), cmp.Compare(a.ID, b.ID), cmp.Compare(a.User, b.User))
	})
	for _, e := range missing[:min(n, len(missing))] {
		first = append(first, r.device(e, at))
	}
	return len(missing), first
}

// Dismiss accepts the current state as normal. The clients that are unexpectedly offline stay listed, but are not
// missing until they have connected and died again. If the site is silent, its usual traffic is learned anew.
func (r *Roster) Dismiss() {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	for _, e := range r.entries {
		e.Excused = e.Excused || e.isUnexpected(now)
	}
	if r.traffic.isSilent(now) {
		r.traffic = traffic{received: r.traffic.received}
	}
	r.version.Changes++
}

// Forget removes the offline clients with an ID, whatever their user. It reports whether there were any.
func (r *Roster) Forget(id string) (found bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range r.entries {
		if e.ID == id && !e.Connected && !e.Forgotten {
			e.Forgotten = true
			e.Excused = true
			found = true
			r.version.Changes++
		}
	}
	return found
}
