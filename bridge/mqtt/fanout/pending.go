package fanout

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/replica"
)

// This file remembers the live messages until their records are read, so that no subscriber receives one twice.

const (
	// maxPending limits the pending messages of all partitions.
	maxPending = 1 << 14
	// pendingBytes is the size of a Pending, including its share of the lists, but not its topic and message.
	pendingBytes = 320
	// maxKeptBytes limits the messages that a partition keeps for subscribers that could not take them at once.
	maxKeptBytes = 1 << 20
	// abandonedLifetime is how long an abandoned message is remembered. A device needs that long to notice that its gateway is gone,
	// if it has a keep-alive of three minutes.
	abandonedLifetime = 5 * time.Minute
)

// Pending is a live message whose record the live tail has not read yet.
//
// It is abandoned when its record is no longer expected, because that has failed, or its origin is gone. The record
// may come anyway, and so may that of a resend.
type Pending struct {
	list   *pendingList
	sum    uint64       // see record.Sum
	offset atomic.Int64 // of its record; -1 until that is read

	message     *record.Message // nil if it has been stripped to save memory
	size        int             // of message
	topic       string
	content     uint64 // see record.ContentSum
	timestamp   int64
	qos         byte
	isRetained  bool
	mayBeResent bool // the record of a resend counts as its own; see resolveResend

	feed         *feed  // nil once it is abandoned, or if it has no record
	recordNumber uint64 // see record.Live.Number
	after        uint64 // see record.Live.After
	sentAt       time.Time
	abandonedAt  time.Time
	isFull       bool // see record.Live.IsFull
	isWaiting    bool // it is in feed.waiting
	isRemoved    bool

	number uint64             // its position among the partition's offers; 0 until it is offered
	owedTo []*partitionReader // the readers that have passed it without receiving it

	twin, lastTwin *Pending // the next one with the same sum and, in the first of them, the last
}

// Sum returns the message's [record.Sum].
func (x *Pending) Sum() uint64 { return x.sum }

// Record locates the message's record. ok is false until that has been read, which happens before any position passes it.
func (x *Pending) Record() (p metadata.PartitionID, offset int64, ok bool) {
	offset = x.offset.Load()
	return x.list.partition, offset, offset >= 0
}

// hasRecord reports whether the origin has tried to store the message.
func (x *Pending) hasRecord() bool { return x.recordNumber != 0 }

func (x *Pending) isAbandoned() bool { return !x.abandonedAt.IsZero() }

// pendingList holds the pending messages of one partition. The live tail changes it with the read lock on Fanout.mu, so
// everybody else needs the write lock.
type pendingList struct {
	f         *Fanout
	partition metadata.PartitionID

	feeds   map[uint64]*feed    // by origin
	bySum   map[uint64]*Pending // the oldest one with each sum
	offered []*Pending          // by number; those that are removed stay until compact
	removed int                 // how many of them that is
	end     uint64              // the next number

	waitingBytes int
	keptBytes    int    // the messages in offered
	keptFrom     uint64 // lower numbers have been stripped
	evicted      int    // how many late records to expect whose messages were delivered live; see expire

	// longAbandoned has the topics, by record.TopicSum, of the messages that were abandoned correctionDelay ago.
	longAbandoned map[uint32]bool

	read  recentRecords
	jumps jumps
	retainedOrder
}

func newPendingList(f *Fanout, id metadata.PartitionID) pendingList {
	return pendingList{f: f, partition: id, feeds: map[uint64]*feed{}, bySum: map[uint64]*Pending{}, end: 1}
}

// sizeOf returns the memory that is reserved for a live message.
func sizeOf(m *record.Message) int { return pendingBytes + len(m.Topic) + m.Size }

// newPending takes over the memory that Receive has reserved. remove frees it.
func (l *pendingList) newPending(from *record.Live) *Pending {
	m := from.Message
	x := &Pending{
		list: l, message: m, size: m.Size, topic: m.Topic, content: record.ContentSum(m.Topic, m.Payload), timestamp: m.Time.UnixMilli(),
		qos: m.QoS, isRetained: m.Retain, mayBeResent: m.QoS == 1, recordNumber: from.Number, sentAt: from.SentAt, isFull: from.IsFull,
	}
	x.sum = record.Sum(x.content, x.timestamp)
	x.offset.Store(-1)
	l.f.pendingCount.Add(1)
	return x
}

// hasSpace reports whether x can be remembered for as long as necessary.
func (l *pendingList) hasSpace(x *Pending) bool {
	return !x.hasRecord() || l.f.pendingCount.Load() <= maxPending
}

// isBusy reports whether records or time can change anything in the list.
func (l *pendingList) isBusy() bool {
	hasMessages := len(l.bySum) > 0 || l.waitingBytes > 0
	return hasMessages || len(l.doubts) > 0 || l.jumps.newest != nil
}

// index lets find return x.
func (l *pendingList) index(x *Pending) {
	first := l.bySum[x.sum]
	if first == nil {
		l.bySum[x.sum] = x
		x.lastTwin = x
		return
	}
	first.lastTwin.twin = x
	first.lastTwin = x
}

// unindex undoes index, if that was called.
func (l *pendingList) unindex(x *Pending) {
	first := l.bySum[x.sum]
	switch {
	case first == x && x.twin == nil:
		delete(l.bySum, x.sum)
	case first == x:
		x.twin.lastTwin = x.lastTwin
		l.bySum[x.sum] = x.twin
	default:
		for before := first; before != nil; before = before.twin {
			if before.twin != x {
				continue
			}
			before.twin = x.twin
			if first.lastTwin == x {
				first.lastTwin = before
			}
		}
	}
	x.twin, x.lastTwin = nil, nil
}

// from returns the offered messages from a number onward.
func (l *pendingList) from(number uint64) []*Pending {
	i, _ := slices.BinarySearchFunc(l.offered, number, func(x *Pending, n uint64) int { return cmp.Compare(x.number, n) })
	return l.offered[i:]
}

// endWait is called when x leaves feed.waiting.
func (l *pendingList) endWait(x *Pending) {
	if x.isWaiting {
		x.isWaiting = false
		l.waitingBytes -= x.size
	}
}

// add adds a message that is being offered.
func (l *pendingList) add(x *Pending) {
	l.compact()
	x.number = l.end
	l.end++
	l.offered = append(l.offered, x)
	if x.message != nil {
		l.keptBytes += x.size
	}
}

// trim strips the oldest messages beyond maxKeptBytes.
func (l *pendingList) trim() {
	if l.keptBytes <= maxKeptBytes {
		return
	}
	for _, x := range l.from(l.keptFrom) {
		l.strip(x)
		l.keptFrom = x.number + 1
		if l.keptBytes <= maxKeptBytes {
			return
		}
	}
}

// strip frees a message, but remembers that it is pending.
func (l *pendingList) strip(x *Pending) {
	if x.message == nil {
		return
	}
	x.message = nil
	l.f.c.Memory.Release(x.size)
	if x.number != 0 {
		l.keptBytes -= x.size
	}
}

// abandon stops expecting the record of an offered message. Nobody else receives the message, since it may be outdated.
func (l *pendingList) abandon(x *Pending) {
	x.stopExpecting()
	x.feed = nil
	x.abandonedAt = time.Now()
	l.strip(x)
	l.doubt(x)
}

// remove forgets a message. If its record is read afterward, all subscribers receive it.
func (l *pendingList) remove(x *Pending) {
	if x.isRemoved {
		return
	}
	x.isRemoved = true
	x.mayBeResent = false
	x.stopExpecting()
	x.owedTo = nil
	l.endWait(x)
	l.strip(x)
	l.unindex(x)
	l.removeRetained(x)
	l.f.c.Memory.Release(pendingBytes + len(x.topic))
	l.f.pendingCount.Add(-1)
	if x.number != 0 {
		l.removed++
	}
}

// compact drops the removed messages from offered, at a constant cost for each.
func (l *pendingList) compact() {
	if 2*l.removed > len(l.offered) {
		l.offered = slices.DeleteFunc(l.offered, func(x *Pending) bool { return x.isRemoved })
		l.removed = 0
	}
}

// expire removes old abandoned messages, and makes space if old records will be dropped as late.
func (l *pendingList) expire(dropsLate bool) {
	needsSpace := l.f.pendingCount.Load() > maxPending/2
	l.longAbandoned = map[uint32]bool{}
	for _, x := range l.offered {
		willBeLate := dropsLate && x.qos == 0 && time.Since(x.sentAt) >= replica.LateAfter // see tail.dropLate
		switch {
		case x.isRemoved:
		case x.isAbandoned() && (needsSpace || time.Since(x.abandonedAt) >= abandonedLifetime):
			l.remove(x)
		case x.isAbandoned() && x.mayBeResent && time.Since(x.abandonedAt) >= correctionDelay:
			l.longAbandoned[record.TopicSum(x.content)] = true
		case needsSpace && willBeLate:
			if !x.isRetained {
				l.evicted++
			}
			l.doubt(x)
			l.remove(x)
		}
	}
	l.compact()
}

func (l *pendingList) clear() {
	for _, x := range l.offered {
		l.remove(x)
	}
	for _, f := range l.feeds {
		for _, x := range f.waiting {
			l.remove(x)
		}
	}
	for topic := range l.doubts {
		l.endDoubt(topic)
	}
}
