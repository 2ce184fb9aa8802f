package mqtt

import (
	"errors"
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// This file handles the messages that can't be stored, so that local publish/subscribe keeps working regardless of the
// backlog. They go live without a record, and if a full disk is the cause, a retained one still becomes its topic's value.

// unstored holds the server's state for messages that were rejected because the disk is full.
type unstored struct {
	lastFull atomic.Int64 // when the disk last rejected a record, since Server.startTime; 0 if it never has

	mu      sync.Mutex
	queue   []record.Unstored // to be retained; their memory is reserved from memory.queues
	running bool              // runUnstored is running
	seen    seenMessages
}

// watchAfterFull is how long the server expects further rejections after one; see Server.mayBeFull.
const watchAfterFull = 10 * time.Minute

// mayBeFull reports whether a leader might reject upcoming records. Only then is it worth keeping a copy of
// each retained one; see watchList.
func (s *Server) mayBeFull() bool {
	if last := time.Duration(s.unstored.lastFull.Load()); last != 0 && time.Since(s.startTime)-last < watchAfterFull {
		return true
	}
	return s.config.Disks != nil && s.config.Disks.MayBeFull()
}

// detectFull reports whether an error from the Appender means that a disk is full, and if so records the time.
func (s *Server) detectFull(err error) (full bool) {
	if full = errors.Is(err, ingest.ErrFull); full {
		s.unstored.lastFull.Store(int64(time.Since(s.startTime)) + 1)
	}
	return full
}

// mayGoUnstored reports whether p may be delivered without a record. Its resend would be a duplicate, which QoS 2
// forbids.
func mayGoUnstored(p *packet.Publish) bool { return p.QoS < 2 }

// publishUnstored passes on a message whose record the Appender has not accepted, if the cause allows that.
func (c *conn) publishUnstored(d *destination, p *packet.Publish, r *batch.Record, cause error) {
	isFull := c.s.detectFull(cause) // at any QoS, this makes the server watch the next records
	switch {
	case !mayGoUnstored(p), isPermanent(cause), c.mayBeOutdated(d, r):
	case !isFull && p.QoS == 0: // one at QoS 1 is resent within seconds
		c.s.relayUnstored(d.partition, c.sender(d, p), r, false)
	case !isFull:
	case p.QoS == 1 && c.s.isRepeated(publishID{c.client, c.verifiedUser(), p.PacketID}, d.topic, r):
	default:
		c.s.relayUnstored(d.partition, c.sender(d, p), r, true)
		if p.Retain {
			c.awaitWatched(d.partition)
			c.s.retainUnstored(c.s.copyToRetain(d.partition, d.topic, r))
		}
	}
}

// PublishUnstored delivers a will, or a QoS 0 message from another broker, after its record was rejected because the disk
// is full. It copies r and never blocks.
func (s *Server) PublishUnstored(p metadata.PartitionID, client string, r *batch.Record) {
	topic := record.TopicOf(r)
	s.relayUnstored(p, ingest.Sender{Client: client, Topic: topic}, r, true)
	if r.IsRetained() {
		s.retainUnstored(s.copyToRetain(p, topic, r))
	}
}

func (s *Server) relayUnstored(p metadata.PartitionID, from ingest.Sender, r *batch.Record, isFull bool) {
	if s.config.Relay == nil || record.IsCopy(r) {
		return
	}
	if isFull {
		s.count.unstored.Inc()
	}
	s.config.Relay.PublishUnstored(p, from, r, isFull)
}

// copyToRetain returns a copy of a retained message, for retainUnstored or discardCopy. It returns nil if the message must
// not be retained, or if there is no memory for it.
func (s *Server) copyToRetain(p metadata.PartitionID, topic string, r *batch.Record) *record.Unstored {
	if s.config.Retained == nil || record.IsCopy(r) {
		return nil
	}
	m := record.FromRecord(metadata.PartitionID{}, r, topic)
	m.QoS = 0
	if !s.memory.queues.Reserve(m.Size) {
		return nil
	}
	return &record.Unstored{Message: m, Partition: p}
}

func (s *Server) discardCopy(u *record.Unstored) { s.memory.queues.Release(u.Message.Size) }

// retainUnstored queues a message to be retained without a record. message may be nil. It never blocks.
func (s *Server) retainUnstored(message *record.Unstored) {
	if message == nil {
		return
	}
	u := &s.unstored
	u.mu.Lock()
	defer u.mu.Unlock()
	u.queue = append(u.queue, *message)
	if !u.running {
		u.running = true
		go s.runUnstored()
	}
}

// runUnstored retains the queued messages. It runs on its own goroutine, because it may have to wait for other gateways.
func (s *Server) runUnstored() {
	for all := s.unstored.take(); len(all) > 0; all = s.unstored.take() {
		ends := map[metadata.PartitionID]int64{}
		for _, u := range all {
			if _, ok := ends[u.Partition]; !ok {
				ends[u.Partition] = s.committedEnd(u.Partition)
			}
			u.Before = ends[u.Partition]
			s.config.Retained.RetainUnstored(u)
			s.discardCopy(&u)
		}
	}
}

func (u *unstored) take() (all []record.Unstored) {
	u.mu.Lock()
	defer u.mu.Unlock()
	all = u.queue
	u.queue = nil
	u.running = len(all) > 0
	return all
}

// committedEnd returns the offset that follows the acknowledged records of a partition, or 0 if it is unknown.
func (s *Server) committedEnd(p metadata.PartitionID) int64 {
	if s.config.Logs == nil {
		return 0
	}
	log, err := s.config.Logs(p)
	if err != nil {
		return 0
	}
	if r, ok := log.(fanout.Refresher); ok {
		if done := r.Refresh(); done != nil {
			<-done
		}
	}
	return log.HighWatermark()
}

// publishID identifies a message that its sender resends until it is stored. Wills use packet ID 0.
type publishID struct {
	client, user string
	packetID     uint16
}

// seenMessages remembers the unstored messages that subscribers have received, so that a command that a
// device resends every few seconds is not executed every time. It keeps two generations of hashes, and
// periodically drops the older one.
type seenMessages struct {
	current, previous map[uint64]uint64 // content hash, by hash of the publishID
	since             time.Time         // when current was created
}

const (
	maxSeen      = 1 << 15 // entries per generation
	seenLifetime = time.Hour
)

var seenSeed = maphash.MakeSeed()

// isRepeated notes a message that goes live without a record, and reports whether it is identical to the previous one with its ID.
func (s *Server) isRepeated(id publishID, topic string, r *batch.Record) bool {
	s.unstored.mu.Lock()
	defer s.unstored.mu.Unlock()
	return s.unstored.seen.add(id, record.ContentSum(topic, r.Value))
}

func (s *seenMessages) add(id publishID, content uint64) (repeated bool) {
	if len(s.current) >= maxSeen || s.current == nil || time.Since(s.since) >= seenLifetime {
		s.current, s.previous, s.since = map[uint64]uint64{}, s.current, time.Now()
	}
	key := maphash.Comparable(seenSeed, id)
	last, ok := s.current[key]
	if !ok {
		last, ok = s.previous[key]
	}
	s.current[key] = content
	return ok && last == content
}

// forgetWill is called when a client connects with a will. That will is a new message, even if it is
// identical to the previous one.
func (s *Server) forgetWill(client, user string) {
	u := &s.unstored
	u.mu.Lock()
	defer u.mu.Unlock()
	key := maphash.Comparable(seenSeed, publishID{client: client, user: user})
	delete(u.seen.current, key)
	delete(u.seen.previous, key)
}

// isFull reports whether a partition rejects records because a disk is full.
func (s *Server) isFull(p metadata.PartitionID) bool {
	return s.config.Disks != nil && s.config.Disks.IsFull(p)
}

// qos0Completion is the Completion for QoS 0 messages. It counts those that their leader rejects.
type qos0Completion Server

// Complete implements ingest.Completion.
func (c *qos0Completion) Complete(_ uint64, _ int64, err error) (flush bool) {
	if err != nil {
		c.count.dropped.Inc()
		(*Server)(c).detectFull(err)
	}
	return false
}

// Flush implements ingest.Completion.
func (c *qos0Completion) Flush() {}
