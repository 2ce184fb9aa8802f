// Package interest tracks which records somebody in the site wants. A bridge to another broker or a shared subscription
// waits for their commit. On a disk that wears, only the other records may wait to share one; see package ingest. Other
// MQTT subscriptions need no commit; see live.go. Kafka consumers and `cistern tail` can wait for a shared commit.
//
// Each gateway follows the interests of all others over the site port; see site.go. While it can't follow one of them, it assumes
// that every record is wanted. Every failure thus costs writes rather than latency. None affects durability.
// The same connections announce the site's shared commits ([Registry.AnnounceCommit]).
//
// A new interest ends the wait of the records that it matches, on all gateways. A subscription also waits until those
// are committed ([Registry.Await]), or it would receive a stale retained message, and then messages from before it began.
// A retained message waits in the same way for an older one on its topic that another gateway holds ([Registry.AwaitHeld]),
// and a client that has moved waits for the records that it has left behind ([Registry.AddPublisher]).
package interest

import (
	"context"
	"sync"
	"time"

	"cistern/gossip/base/chans"
)

// commitTimeout limits the wait for records that a subscription must not overtake, since their partition may have no
// leader. A stale value is better for devices than none at all.
const commitTimeout = 2 * time.Second

// Records holds the records that are not committed yet. It is implemented by ingest.Accumulator.
type Records interface {
	// Flush commits the matching records without blocking. The channels are closed once they have their results.
	Flush(match func(topic string) bool) []<-chan struct{}
}

// Registry holds the interests of a site. A nil Registry ignores them.
type Registry struct {
	records Records
	join    func(lane string) // see OnCommit; nil if no record waits here

	// mu is acquired with a lock of records held, so it is never held while calling that.
	mu            sync.RWMutex
	local         interests
	peers         map[string]*peer // the other live gateways, by name
	followers     map[*follower]struct{}
	liveAdditions uint64 // on all gateways
}

// New returns a Registry without interests. Call SetRecords before anything else.
func New() *Registry {
	return &Registry{peers: map[string]*peer{}, followers: map[*follower]struct{}{}}
}

// SetRecords sets the records that new interests flush. They depend on IsWanted, so New can't be given them.
func (r *Registry) SetRecords(records Records) { r.records = records }

// IsWanted reports whether somebody may be waiting for the commit of a record with this MQTT topic. Live
// interests don't count. It does not block.
func (r *Registry) IsWanted(topic string) bool {
	r.mu.RLock()
	defer r.mu.RUnlock()
	for _, p := range r.peers {
		if !p.isFollowed || p.interests.waiting.matches(topic) {
			return true
		}
	}
	return r.local.waiting.matches(topic)
}

// Add registers an interest in the topics that match an MQTT filter, until Remove is called. It does not block.
func (r *Registry) Add(filter string) { r.add(filterKey(filter)) }

// Remove undoes one Add.
func (r *Registry) Remove(filter string) { r.remove(filterKey(filter)) }

// Await registers an interest in filters, until release is called. It returns when this gateway and its followers have
// committed the matching records that were retained or waiting for others, when ctx is canceled, or after two seconds.
func (r *Registry) Await(ctx context.Context, filters []string) (release func()) {
	return r.await(ctx, filters, filterKey)
}

func (r *Registry) await(ctx context.Context, filters []string, keyOf func(filter string) key) (release func()) {
	if r == nil || len(filters) == 0 {
		return func() {}
	}
	var fresh set
	var pending []<-chan struct{}
	for _, filter := range filters {
		fresh.add(keyOf(filter))
	}
	r.mu.Lock()
	for k := range fresh.counts {
		r.addTo(&r.local, k)
		r.announce(opAdd, uint64(k)) // even if it is known: under a commit window, a wanted record can be pending too
	}
	for f := range r.followers {
		pending = append(pending, f.requestFlush())
	}
	r.mu.Unlock()
	awaitAll(ctx, append(pending, r.records.Flush(fresh.matches)...))
	return func() {
		for k := range fresh.counts {
			r.remove(k)
		}
	}
}

// Hold tells the other gateways that a retained message on a topic is waiting here, until Release is called. It does
// not block.
func (r *Registry) Hold(topic string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if k := heldKey(topic); r.addTo(&r.local, k) {
		r.announce(opAdd, uint64(k))
	}
}

// Release undoes one Hold.
func (r *Registry) Release(topic string) { r.remove(heldKey(topic)) }

// AwaitHeld is called before a retained message is appended. If another gateway holds one on the same topic, it waits
// like Await until that is committed. Otherwise the older value would be stored last, and remain.
func (r *Registry) AwaitHeld(ctx context.Context, topic string) {
	if r != nil && r.isHeldElsewhere(topic) {
		r.Await(ctx, []string{topic})()
	}
}

// AddPublisher is called before the first record of a client's connection is appended. If the client has recently
// published through another gateway, it waits like Await for the records there, which the new ones must not overtake.
// remove must be called once this connection's records can no longer be waiting.
func (r *Registry) AddPublisher(ctx context.Context, client string) (remove func()) {
	name := "#" + client // no topic has this name
	if r.isHeldElsewhere(name) {
		r.Await(ctx, []string{"#"})()
	}
	r.Hold(name)
	return func() { r.Release(name) }
}

func (r *Registry) isHeldElsewhere(topic string) bool {
	r.mu.RLock()
	defer r.mu.RUnlock()
	for _, p := range r.peers {
		if p.interests.waiting.counts[heldKey(topic)] > 0 {
			return true
		}
	}
	return false
}

func (r *Registry) add(k key) {
	if r == nil {
		return
	}
	r.mu.Lock()
	isNew := r.addTo(&r.local, k)
	if isNew {
		r.announce(opAdd, uint64(k))
		r.announce(opFlush, 0)
	}
	r.mu.Unlock()
	if isNew {
		var fresh set
		fresh.add(k)
		r.records.Flush(fresh.matches)
	}
}

func (r *Registry) remove(k key) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.local.setOf(k).remove(k) {
		r.announce(opRemove, uint64(k))
	}
}

// awaitAll waits for channels to be closed, for at most commitTimeout.
func awaitAll(ctx context.Context, pending []<-chan struct{}) {
	if len(pending) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	for _, done := range pending {
		_ = chans.Await(ctx, done)
	}
}
