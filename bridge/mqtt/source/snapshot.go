package source

import (
	"bytes"
	"context"
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/record"
	"cistern/gossip/base/retry"
)

// Retained returns the site's retained message for a topic, or nil if there is none or it cannot be read.
// isPending reports whether the sink has yet to send that message. If there is no message, it reports
// whether the sink has any backlog, since that may contain a deletion of the topic.
type Retained func(topic string) (m *record.Message, isPending bool)

// SetRetained lets the source skip retained messages that the site already has. It must be called before Run.
func (s *Source) SetRetained(r Retained) { s.retained = r }

const (
	// snapshotGap is how soon after SUBACK, or after the previous snapshot message, the next snapshot message
	// is expected.
	snapshotGap = 2 * time.Second
	// maxTrackedTopics limits each set of topics in snapshots. Beyond it, a snapshot may be stored even
	// though the site already has its value.
	maxTrackedTopics = 1 << 16
)

// snapshots tracks the retained messages of one connection. After each SUBSCRIBE, a broker sends the retained
// message of every matching topic, which we call that topic's snapshot. A snapshot is old, so it is stored
// only if it changes the site's retained value. However, a live message can have the retain flag too, and
// must always be stored.
//
// Subscription identifiers distinguish the two reliably. The source subscribes with an identifier that has
// idSnapshot set and, in the same write, replaces the subscription with one that lacks the bit and asks for
// no retained messages. Without identifiers, only timing distinguishes them; see snapshotGap. In both cases
// only a topic's first message can be its snapshot, since the broker sends the snapshot before any later
// message.
//
// Topics and payloads are tracked as 64-bit hashes.
type snapshots struct {
	mu        sync.Mutex
	until     time.Time           // without identifiers, the time after which no more snapshots are expected
	seen      map[uint64]struct{} // topics whose snapshot has arrived
	published map[uint64]struct{} // remote topics on which the sink has published a retained message
	received  map[uint64]struct{} // remote topics for which a retained message was appended; only on a shared connection

	stored map[uint64]uint64 // by local topic, the last retained payload appended, possibly uncommitted; used only by feed

	waitUntil      time.Time   // deadline for awaitDeletion; used only by feed
	waitingForSink atomic.Bool // the oldest message waits in awaitDeletion, so CatchUp must let the sink start
}

var hashSeed = maphash.MakeSeed()

func hashBytes(b []byte) uint64 { return maphash.Bytes(hashSeed, b) }

// track sets a map entry, unless the key is new and the map already has maxTrackedTopics entries.
func track[V any](m *map[uint64]V, key uint64, value V) {
	if *m == nil {
		*m = map[uint64]V{}
	}
	if _, known := (*m)[key]; known || len(*m) < maxTrackedTopics {
		(*m)[key] = value
	}
}

// expect records that a snapshot is about to arrive.
func (s *snapshots) expect(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.until = now.Add(snapshotGap)
}

// classify sets m.mayBeSnapshot. It must be called in order of arrival.
func (s *snapshots) classify(m *inbound, hasIDs bool) {
	if !m.Retain || len(m.Payload) == 0 { // a deletion is always live
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	topic := hashBytes(m.Topic)
	expected := now.Before(s.until) && len(s.seen) < maxTrackedTopics
	if hasIDs {
		expected = slices.ContainsFunc(m.Properties.Subscriptions(), func(id uint32) bool { return id&idSnapshot != 0 })
	}
	if _, seen := s.seen[topic]; expected && !seen {
		track(&s.seen, topic, struct{}{})
		m.mayBeSnapshot = true
		s.until = now.Add(snapshotGap)
	}
}

func (s *snapshots) markPublished(remote []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	track(&s.published, hashBytes(remote), struct{}{})
}

func (s *snapshots) isPublished(remote []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, ok := s.published[hashBytes(remote)]
	return ok
}

func (s *snapshots) markReceived(remote []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	track(&s.received, hashBytes(remote), struct{}{})
}

func (s *snapshots) isReceived(remote []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, ok := s.received[hashBytes(remote)]
	return ok || len(s.received) == maxTrackedTopics
}

// compare compares a possible snapshot with the site's retained value. isObsolete means that the site has the
// same value, or a newer one that the sink sends to the same topic. first means that the site has no
// value. remote is the topic on the broker, and m.Topic is the local one.
func (c *connection) compare(m *inbound, remote []byte) (isObsolete, first bool) {
	if last, ok := c.snapshots.stored[hashBytes(m.Topic)]; ok {
		return last == hashBytes(m.Payload), false
	}
	current, isPending := c.retained(string(m.Topic))
	if current != nil && bytes.Equal(current.Payload, m.Payload) {
		return true, false
	}
	if !c.shared {
		return false, current == nil
	}
	back, rule := c.toRemote.Map(string(m.Topic))
	isTwoWay := rule != nil && back == string(remote)
	if isTwoWay && isPending && current == nil {
		c.awaitDeletion(string(m.Topic), remote)
		isPending = false
	}
	// The order of these checks matters: a message that leaves the backlog in between has been published.
	return (isTwoWay && isPending) || c.snapshots.isPublished(remote), current == nil
}

// awaitDeletion gives the sink time to send a topic's deletion from its backlog. The site does not remember
// deleted topics, so the broker's old value would otherwise reappear. The total wait for all topics on a
// connection is at most catchUpTimeout.
func (c *connection) awaitDeletion(local string, remote []byte) {
	if c.snapshots.waitUntil.IsZero() {
		c.snapshots.waitUntil = time.Now().Add(catchUpTimeout)
	}
	ctx, cancel := context.WithDeadline(c.ctx, c.snapshots.waitUntil)
	defer cancel()
	for !c.snapshots.isPublished(remote) && retry.Sleep(ctx, catchUpInterval) == nil {
		if _, isPending := c.retained(local); !isPending {
			return
		}
		// Until the earlier messages are committed, the sink would overwrite them at the broker.
		if c.window.isFeedingOldest() {
			c.snapshots.waitingForSink.Store(true)
		}
	}
}

// mayBeQueued reports whether a message that looks like a snapshot could also be a live message from the
// session's queue.
func (c *connection) mayBeQueued() bool { return c.resumed && !c.hasIDs && c.protocol != client.V311 }
