package mqtt

import (
	"errors"
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// Local publish/subscribe must not depend on the backlog. So when a full disk rejects a message, the connected subscribers of all
// gateways still get it, at QoS 0, and it is still retained. Its publisher gets no ack. A QoS 0 message is lost to the upstream.
// One at QoS 1 is stored when its publisher repeats it, and subscribers then get it a second time, which QoS 1 allows. A QoS 2
// message must not be duplicated, so it has to wait.
//
//	conn ─▶ Appender ─ErrFull─▶ unstored.queue ─▶ fan-out here, Config.Retain, Config.Relay ─▶ fan-out at other gateways

// unstored has the state of the server for messages that a full disk has rejected.
type unstored struct {
	lastFull atomic.Int64 // when the disk last rejected a record, since Server.began; 0 if it never has

	mu      sync.Mutex
	queue   []record.Unstored // their size is reserved from memory.queues
	running bool              // the goroutine runUnstored
	shown   shownMessages
}

// watchAfterFull is how long after a rejection the server expects more: see Server.mayBeFull.
const watchAfterFull = 10 * time.Minute

// mayBeFull reports whether a leader may reject the next records. Only then is a copy of each one worth its cost: see watchList.
func (s *Server) mayBeFull() bool {
	if last := time.Duration(s.unstored.lastFull.Load()); last != 0 && time.Since(s.began)-last < watchAfterFull {
		return true
	}
	return s.config.MayBeFull != nil && s.config.MayBeFull()
}

// noteError notes whether an error of the Appender means that a disk is full, and returns that.
func (s *Server) noteError(err error) (full bool) {
	if full = errors.Is(err, ingest.ErrFull); full {
		s.unstored.lastFull.Store(int64(time.Since(s.began)) + 1)
	}
	return full
}

// liveCopy is a message that may have to be delivered without its record.
type liveCopy struct {
	message     *record.Message // its size is reserved from memory.queues
	partition   metadata.PartitionID
	sent        *repeatable // nil if the message is never repeated
	wasAppended bool        // see message.Unstored.MayBeStored
}

// newLiveCopy returns nil if subscribers must not get the record, or if there is no memory for it.
func (s *Server) newLiveCopy(d *destination, r *batch.Record, sent *repeatable) *liveCopy {
	if record.IsCopy(r) {
		return nil
	}
	m := record.FromRecord(metadata.PartitionID{}, r, d.topic)
	if m.QoS = 0; !s.memory.queues.Reserve(m.Size) {
		return nil
	}
	return &liveCopy{message: m, partition: d.partition, sent: sent}
}

// publishUnstored queues a message for the subscribers, unless they have it already. l may be nil. It never blocks.
func (s *Server) publishUnstored(l *liveCopy) {
	if l == nil {
		return
	}
	u := &s.unstored
	u.mu.Lock()
	defer u.mu.Unlock()
	if l.sent != nil && u.shown.add(*l.sent, l.message) {
		s.memory.queues.Release(l.message.Size)
		return
	}
	s.count.unstored.Inc()
	u.queue = append(u.queue, record.Unstored{Message: l.message, Partition: l.partition, MayBeStored: l.wasAppended})
	if !u.running {
		u.running = true
		go s.runUnstored()
	}
}

// runUnstored delivers the queue until it is empty. It has a goroutine of its own, since it may have to wait for other gateways.
func (s *Server) runUnstored() {
	for all := s.unstored.take(); len(all) > 0; all = s.unstored.take() {
		ends := map[metadata.PartitionID]int64{}
		for i := range all {
			u := &all[i]
			if _, ok := ends[u.Partition]; !ok {
				ends[u.Partition] = s.endOf(u.Partition)
			}
			u.Before = ends[u.Partition]
			if u.Message.Retain && s.config.Retain != nil {
				s.config.Retain(*u)
			}
			s.memory.queues.Release(u.Message.Size)
			s.fanout.PublishUnstored(*u)
		}
		if s.config.Relay != nil {
			s.config.Relay(all)
		}
	}
}

func (u *unstored) take() (all []record.Unstored) {
	u.mu.Lock()
	defer u.mu.Unlock()
	all, u.queue = u.queue, nil
	u.running = len(all) > 0
	return all
}

// endOf returns the offset after the acknowledged records of a partition, or 0 if that is not known.
func (s *Server) endOf(p metadata.PartitionID) int64 {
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

// PublishUnstored delivers a QoS 0 message from another broker, whose record a full disk has rejected, to the subscribers of the
// site. It copies r, and never blocks.
func (s *Server) PublishUnstored(p metadata.PartitionID, r *batch.Record) {
	s.publishUnstored(s.newLiveCopy(&destination{topic: record.TopicOf(r), partition: p}, r, nil))
}

// DeliverUnstored offers a message that another gateway could not store to the subscribers here. It never blocks.
func (s *Server) DeliverUnstored(u record.Unstored) { s.fanout.PublishUnstored(u) }

// repeatable identifies a message that its sender repeats until it is stored. Wills have the packet id 0.
type repeatable struct {
	client, user string
	packetID     uint16
}

// shownMessages remembers the unstored messages that subscribers have got, so that a device that repeats a command every few
// seconds does not have it executed each time. It has two generations of hashes, and forgets the older one from time to time.
type shownMessages struct {
	current, previous map[uint64]uint64 // the content by repeatable
	since             time.Time         // of current
}

const (
	maxShown      = 1 << 15 // entries of a generation
	shownLifetime = time.Hour
)

var shownSeed = maphash.MakeSeed()

// add reports whether m repeats the last message with its packet id.
func (s *shownMessages) add(sent repeatable, m *record.Message) (repeated bool) {
	if len(s.current) >= maxShown || s.current == nil || time.Since(s.since) >= shownLifetime {
		s.current, s.previous, s.since = map[uint64]uint64{}, s.current, time.Now()
	}
	key := maphash.Comparable(shownSeed, sent)
	content := maphash.String(shownSeed, m.Topic) + 3*maphash.Bytes(shownSeed, m.Payload)
	last, ok := s.current[key]
	if !ok {
		last, ok = s.previous[key]
	}
	s.current[key] = content
	return ok && last == content
}

// forgetWill is called when a client connects with a will, which is a new message even if it equals the last one.
func (s *Server) forgetWill(client, user string) {
	u := &s.unstored
	u.mu.Lock()
	defer u.mu.Unlock()
	key := maphash.Comparable(shownSeed, repeatable{client: client, user: user})
	delete(u.shown.current, key)
	delete(u.shown.previous, key)
}

// watchList has the records of a client that their leaders may still reject, or be unable to replicate. conn.mu guards it.
type watchList struct {
	records []*watched  // oldest first
	timer   *time.Timer // calls checkWatched; nil unless it is set
}

// watched is the Completion for a record in a watchList. It wraps the usual one, which may be nil.
type watched struct {
	c    *conn
	live *liveCopy
	next ingest.Completion
}

// appendWatched appends a record, and delivers its live copy if the disk turns out to be full.
func (c *conn) appendWatched(l *liveCopy, r *batch.Record, next ingest.Completion, seq uint64) error {
	l.wasAppended = true
	w := &watched{c, l, next}
	c.mu.Lock()
	if c.watching == nil {
		c.watching = &watchList{}
	}
	c.watching.records = append(c.watching.records, w)
	if c.watching.timer == nil {
		c.watching.timer = time.AfterFunc(commitWait, c.checkWatched)
	}
	c.mu.Unlock()
	err := c.s.config.Appender.Append(&c.scratch.sender, l.partition, r, w, seq)
	if err != nil {
		w.end(false)
	}
	return err
}

// Complete implements ingest.Completion.
func (w *watched) Complete(seq uint64, offset int64, err error) (flush bool) {
	w.end(w.c.s.noteError(err))
	return w.next != nil && w.next.Complete(seq, offset, err)
}

// Flush implements ingest.Completion.
func (w *watched) Flush() { w.next.Flush() }

// end removes w from its list, unless that has happened already. If full, the subscribers get its live copy.
func (w *watched) end(full bool) {
	c := w.c
	c.mu.Lock()
	defer c.mu.Unlock()
	list := c.watching
	switch i := slices.Index(list.records, w); {
	case i < 0:
		return
	case i == 0: // the usual case, which needs no copy
		list.records[0], list.records = nil, list.records[1:]
	default:
		list.records = slices.Delete(list.records, i, i+1)
	}
	if full {
		c.s.publishUnstored(w.live)
	} else {
		c.s.memory.queues.Release(w.live.message.Size)
	}
	if c.awaitsAcks {
		c.changed.Broadcast()
	}
}

// checkWatched delivers the live copies of records that are stuck because followers are full. A timer calls it.
func (c *conn) checkWatched() {
	c.endWatched(func(p metadata.PartitionID) bool { return c.s.config.Full != nil && c.s.config.Full(p) })
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.watching.records) == 0 {
		c.watching.timer = nil
		return
	}
	c.watching.timer.Reset(commitWait)
}

// endWatched delivers the live copies of the records of some partitions. Any goroutine may call it.
func (c *conn) endWatched(full func(metadata.PartitionID) bool) {
	c.mu.Lock()
	all := slices.Clone(c.watching.records)
	c.mu.Unlock()
	for _, w := range all {
		if full(w.live.partition) {
			w.end(true)
		}
	}
}

// awaitWatched is called before an unstored message, which must not overtake the client's earlier records of its partition. It waits
// for their results. If these don't come, it delivers their live copies.
func (c *conn) awaitWatched(p metadata.PartitionID) {
	if c.watching == nil {
		return
	}
	pending := func() bool {
		return slices.ContainsFunc(c.watching.records, func(w *watched) bool { return w.live.partition == p })
	}
	c.mu.Lock()
	if pending() {
		c.awaitAcksBriefly(func() bool { return pending() && c.checkStop() == nil })
	}
	c.mu.Unlock()
	c.endWatched(func(other metadata.PartitionID) bool { return other == p })
}

// unacked is the Completion for QoS 0 messages. It counts those that their leader rejects.
type unacked Server

// Complete implements ingest.Completion.
func (u *unacked) Complete(_ uint64, _ int64, err error) (flush bool) {
	if err != nil {
		u.count.dropped.Inc()
		(*Server)(u).noteError(err)
	}
	return false
}

// Flush implements ingest.Completion.
func (u *unacked) Flush() {}
