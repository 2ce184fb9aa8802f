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

// Retained returns the site's retained message of a topic, or nil if there is none or it can't be read. isInBacklog
// reports whether the uplink has yet to send that message. Without a message, it reports whether the uplink has a backlog, which
// may have the deletion of the topic.
type Retained func(topic string) (m *record.Message, isInBacklog bool)

// SetRetained lets the source skip the retained messages that the site has already. It is called before Run.
func (s *Source) SetRetained(r Retained) { s.retained = r }

const (
	// snapshotGap is the time after SUBACK, or after the previous message of a snapshot, within which the next one is expected.
	snapshotGap = 2 * time.Second
	// maxTrackedTopics bounds each set of topics in snapshots. Beyond it, a snapshot may be stored although the site has its value.
	maxTrackedTopics = 1 << 16
)

// snapshots tracks the retained messages of one connection. After each SUBSCRIBE, a broker sends the retained message of every matching
// topic: its snapshot. Such a message is old, and is stored only if it changes the site's retained value. But a live message has the
// retain flag too, and must always be stored.
//
// With subscription identifiers the two are told apart exactly. The source subscribes with an identifier that has idSnapshot, and in the
// same write replaces the subscription by one without it, which asks for no retained messages. Otherwise only the time tells: see
// snapshotGap. In both cases only the first message of a topic can be its snapshot, since the broker sends that before later ones.
//
// Topics and payloads are kept as 64-bit hashes.
type snapshots struct {
	mu        sync.Mutex
	until     time.Time           // without identifiers, the end of the snapshot
	seen      map[uint64]struct{} // topics whose snapshot has arrived
	published map[uint64]struct{} // remote topics on which the uplink has published a retained message
	received  map[uint64]struct{} // remote topics on which a retained message was appended; only if the uplink shares the connection

	stored map[uint64]uint64 // by local topic, the last retained payload that was appended, and may not be committed yet. Only feed uses it

	waitUntil          time.Time   // the deadline of awaitDeletion. Only feed uses it
	isWaitingForUplink atomic.Bool // awaitDeletion was called, so CatchUp must let the uplink begin
}

var hashSeed = maphash.MakeSeed()

func hashOf(b []byte) uint64 { return maphash.Bytes(hashSeed, b) }

// track sets a key of a map, unless it is new and the map has maxTrackedTopics.
func track[V any](m *map[uint64]V, key uint64, value V) {
	if *m == nil {
		*m = map[uint64]V{}
	}
	if _, isKnown := (*m)[key]; isKnown || len(*m) < maxTrackedTopics {
		(*m)[key] = value
	}
}

// expect notes that a snapshot is about to arrive.
func (s *snapshots) expect(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.until = now.Add(snapshotGap)
}

// classify sets m.mayBeSnapshot. It is called in order of arrival.
func (s *snapshots) classify(m *inbound, hasIDs bool) {
	if !m.Retain || len(m.Payload) == 0 { // a deletion is always live
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now, topic := time.Now(), hashOf(m.Topic)
	isExpected := now.Before(s.until) && len(s.seen) < maxTrackedTopics
	if hasIDs {
		isExpected = slices.ContainsFunc(m.Properties.Subscriptions(), func(id uint32) bool { return id&idSnapshot != 0 })
	}
	if _, isSeen := s.seen[topic]; isExpected && !isSeen {
		track(&s.seen, topic, struct{}{})
		m.mayBeSnapshot, s.until = true, now.Add(snapshotGap)
	}
}

func (s *snapshots) notePublished(remote []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	track(&s.published, hashOf(remote), struct{}{})
}

func (s *snapshots) isPublished(remote []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, ok := s.published[hashOf(remote)]
	return ok
}

func (s *snapshots) noteReceived(remote []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	track(&s.received, hashOf(remote), struct{}{})
}

func (s *snapshots) isReceived(remote []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, ok := s.received[hashOf(remote)]
	return ok || len(s.received) == maxTrackedTopics
}

// compare compares a message that may be a snapshot with the site's retained value. isObsolete: the site has the same value, or a newer one that
// the uplink sends to the same topic. isFirst: it has none. remote is the topic at the broker, and m.Topic the one on site.
func (c *connection) compare(m *inbound, remote []byte) (isObsolete, isFirst bool) {
	if last, ok := c.snapshots.stored[hashOf(m.Topic)]; ok {
		return last == hashOf(m.Payload), false
	}
	current, isInBacklog := c.retained(string(m.Topic))
	if current != nil && bytes.Equal(current.Payload, m.Payload) {
		return true, false
	}
	if !c.isShared {
		return false, current == nil
	}
	back, rule := c.toRemote.Map(string(m.Topic))
	isTwoWay := rule != nil && back == string(remote)
	if isTwoWay && isInBacklog && current == nil {
		c.awaitDeletion(string(m.Topic), remote)
		isInBacklog = false
	}
	// In this order: a message that leaves the backlog in between has been published.
	return isTwoWay && isInBacklog || c.snapshots.isPublished(remote), current == nil
}

// awaitDeletion gives the uplink time to send a deletion of a topic from its backlog. The site does not remember deleted topics, so
// the broker's old value would otherwise come back. All topics of a connection together wait for catchUpTimeout at most.
func (c *connection) awaitDeletion(local string, remote []byte) {
	if c.snapshots.waitUntil.IsZero() {
		c.snapshots.waitUntil = time.Now().Add(catchUpTimeout)
	}
	c.snapshots.isWaitingForUplink.Store(true)
	ctx, cancel := context.WithDeadline(c.ctx, c.snapshots.waitUntil)
	defer cancel()
	for !c.snapshots.isPublished(remote) && retry.Sleep(ctx, catchUpInterval) == nil {
		if _, isInBacklog := c.retained(local); !isInBacklog {
			return
		}
	}
}

// mayBeQueued reports whether a message that looks like a snapshot may as well be a live one from the session's queue.
func (c *connection) mayBeQueued() bool { return c.isResumed && !c.hasIDs && c.protocol != client.V311 }
