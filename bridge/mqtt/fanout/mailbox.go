package fanout

import (
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/record"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
)

// This file passes live messages from the gateways' publishers to the live tails, which do all the work on them.

const (
	// maxMailboxEvents and maxMailboxBytes limit what is queued for the live tail of one partition.
	maxMailboxEvents, maxMailboxBytes = 8192, 4 << 20
	// maxDelay is the longest that a message may take from another gateway. After a cut or a freeze, the site may have
	// moved on, and the log decides whether the message still counts.
	maxDelay = time.Second
)

// arrivals holds the mailboxes. Publishers can't use Fanout.mu, because they hold locks that are acquired after it.
type arrivals struct {
	mu        sync.Mutex
	mailboxes map[metadata.PartitionID]*mailbox // of the partitions that have readers
	feeds     map[feedID]*arrivedFeed
}

// feedID identifies the messages of one origin in one partition.
type feedID struct {
	origin    uint64
	partition metadata.PartitionID
}

// arrivedFeed holds record numbers; see record.Live.
type arrivedFeed struct {
	last   uint64 // of the last message that has arrived
	missed uint64 // of the last one that has not reached the partition's current tail
}

// mailbox holds the events that a live tail has yet to handle.
type mailbox struct {
	wake    chan struct{}
	hasWork atomic.Bool // there are events or newcomers; the tail checks this for every record

	// Guarded by arrivals.mu.
	events []event
	bytes  int
}

type event struct {
	record.Live
	missed       uint64 // see arrivedFeed
	isDisconnect bool   // only Origin is set
}

// signal makes the live tail run offerLive.
func (box *mailbox) signal() {
	if !box.hasWork.Swap(true) {
		chans.Wake(box.wake)
	}
}

// Receive offers a live message to the subscribers that are caught up, or notes its origin's progress. Each origin must
// call it in order. It never blocks. A message that it drops comes from the log, if it is stored.
func (f *Fanout) Receive(l record.Live) {
	a := &f.arrivals
	a.mu.Lock()
	defer a.mu.Unlock()
	box := a.mailboxes[l.Partition]
	hasSpace := box != nil && len(box.events) < maxMailboxEvents
	e := event{Live: l}
	if m := l.Message; m != nil {
		feed := a.feed(feedID{l.Origin, l.Partition})
		feed.last = max(feed.last, l.Number)
		isFresh := l.Origin == record.LocalOrigin || time.Since(l.SentAt) < maxDelay
		hasSpace = hasSpace && box.bytes < maxMailboxBytes
		if !isFresh || !hasSpace || !f.c.Memory.Reserve(sizeOf(m)) {
			feed.missed = max(feed.missed, l.Number)
			if box != nil && l.Number == 0 {
				f.c.Missed.Inc()
			}
			return
		}
		e.missed = feed.missed
		box.bytes += m.Size
	}
	if hasSpace { // otherwise the origin's next message has its progress too
		box.events = append(box.events, e)
		box.signal()
	}
}

// Disconnected is called when the connection from an origin has ended. If the origin connects again, it must treat all
// messages that it has sent as lost; see record.Live.After. Disconnected never blocks.
func (f *Fanout) Disconnected(origin uint64) {
	a := &f.arrivals
	a.mu.Lock()
	defer a.mu.Unlock()
	for id := range a.feeds {
		if id.origin != origin {
			continue
		}
		delete(a.feeds, id)
		if box := a.mailboxes[id.partition]; box != nil {
			box.events = append(box.events, event{Live: record.Live{Origin: origin}, isDisconnect: true})
			box.signal()
		}
	}
}

// feed returns the state of a feed, which it creates if necessary. a.mu must be held.
func (a *arrivals) feed(id feedID) *arrivedFeed {
	feed := a.feeds[id]
	if feed == nil {
		feed = &arrivedFeed{}
		a.feeds[id] = feed
	}
	return feed
}

// open returns a new mailbox for a partition.
func (a *arrivals) open(id metadata.PartitionID) *mailbox {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mailboxes[id] = &mailbox{wake: make(chan struct{}, 1)}
	return a.mailboxes[id]
}

// close stops filling a partition's mailbox.
func (a *arrivals) close(id metadata.PartitionID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.mailboxes, id)
	for other, feed := range a.feeds {
		if other.partition == id { // the next tail does not know these messages
			feed.missed = feed.last
		}
	}
}

// take returns the events in a mailbox, which goes on with the empty buffer spare.
func (a *arrivals) take(box *mailbox, spare []event) (events []event) {
	a.mu.Lock()
	defer a.mu.Unlock()
	events, box.events = box.events, spare
	box.bytes = 0
	return events
}
