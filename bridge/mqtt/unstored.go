package mqtt

import (
	"errors"
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// This file delivers the messages that a full disk has rejected, so that local publish/subscribe keeps working
// regardless of the backlog. publish.go explains when a message takes this way.
//
//	conn ─▶ Appender ─ErrFull─▶ unstored.queue ─▶ fan-out here, Retained, Site.Relay ─▶ fan-out at other gateways

// unstored holds the server's state for messages that were rejected because the disk is full.
type unstored struct {
	lastFull atomic.Int64 // when the disk last rejected a record, since Server.startTime; 0 if it never has

	mu      sync.Mutex
	queue   []record.Unstored // their memory is reserved from memory.queues
	running bool              // runUnstored is running
	seen    seenMessages
}

// watchAfterFull is how long the server expects further rejections after one; see Server.mayBeFull.
const watchAfterFull = 10 * time.Minute

// mayBeFull reports whether a leader might reject upcoming records. Only then is it worth keeping a copy of
// each one; see watchList.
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

// liveCopy is a message that may have to be delivered without its record.
type liveCopy struct {
	message     *record.Message // its memory is reserved from memory.queues
	partition   metadata.PartitionID
	id          *publishID // nil if the message is never resent
	wasAppended bool       // see record.Unstored.MayBeStored
}

// newLiveCopy returns a live copy of r. It returns nil if subscribers must not receive the record, or if
// there is no memory for it.
func (s *Server) newLiveCopy(d *destination, r *batch.Record, id *publishID) *liveCopy {
	if record.IsCopy(r) {
		return nil
	}
	m := record.FromRecord(metadata.PartitionID{}, r, d.topic)
	m.QoS = 0
	if !s.memory.queues.Reserve(m.Size) {
		return nil
	}
	return &liveCopy{message: m, partition: d.partition, id: id}
}

// publishUnstored queues a message for the subscribers, unless they have already received it. l may be nil.
// It never blocks.
func (s *Server) publishUnstored(l *liveCopy) {
	if l == nil {
		return
	}
	u := &s.unstored
	u.mu.Lock()
	defer u.mu.Unlock()
	if l.id != nil && u.seen.add(*l.id, l.message) {
		s.discardLiveCopy(l)
		return
	}
	s.count.unstored.Inc()
	u.queue = append(u.queue, record.Unstored{Message: l.message, Partition: l.partition, MayBeStored: l.wasAppended})
	if !u.running {
		u.running = true
		go s.runUnstored()
	}
}

// runUnstored delivers queued messages until the queue is empty. It runs on its own goroutine, because it may
// have to wait for other gateways.
func (s *Server) runUnstored() {
	for all := s.unstored.take(); len(all) > 0; all = s.unstored.take() {
		ends := map[metadata.PartitionID]int64{}
		for i := range all {
			u := &all[i]
			if _, ok := ends[u.Partition]; !ok {
				ends[u.Partition] = s.committedEnd(u.Partition)
			}
			u.Before = ends[u.Partition]
			if u.Message.Retain && s.config.Retained != nil {
				s.config.Retained.RetainUnstored(*u)
			}
			s.memory.queues.Release(u.Message.Size)
			s.fanout.PublishUnstored(*u)
		}
		if s.config.Site != nil {
			s.config.Site.Relay(all)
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

// PublishUnstored delivers a QoS 0 message from another broker to the site's subscribers, after its record
// was rejected because the disk is full. It copies r and never blocks.
func (s *Server) PublishUnstored(p metadata.PartitionID, r *batch.Record) {
	s.publishUnstored(s.newLiveCopy(&destination{topic: record.TopicOf(r), partition: p}, r, nil))
}

// DeliverUnstored offers a message that another gateway could not store to this gateway's subscribers. It
// never blocks.
func (s *Server) DeliverUnstored(u record.Unstored) { s.fanout.PublishUnstored(u) }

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

// add records m, and reports whether it is identical to the previous message with the same packet ID.
func (s *seenMessages) add(id publishID, m *record.Message) (repeated bool) {
	if len(s.current) >= maxSeen || s.current == nil || time.Since(s.since) >= seenLifetime {
		s.current, s.previous, s.since = map[uint64]uint64{}, s.current, time.Now()
	}
	key := maphash.Comparable(seenSeed, id)
	content := maphash.String(seenSeed, m.Topic) + 3*maphash.Bytes(seenSeed, m.Payload)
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

// discardLiveCopy frees a live copy that is no longer needed.
func (s *Server) discardLiveCopy(l *liveCopy) { s.memory.queues.Release(l.message.Size) }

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
