package fanout

import (
	"math"
	"slices"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/segstore/replica"
)

// This file offers live messages to readers.
//
// The offers of a partition are numbered, and extend its log. A reader takes them in that order, so one number says which
// ones it has. A member of the live tail that lacks some is a newcomer, to which the tail replays them.

// current is the livePosition.nextLive of a reader that has all offers so far.
const current = math.MaxUint64

// livePosition is a reader's position among the live messages of one partition.
type livePosition struct {
	nextLive uint64 // the number of the first offer that it has not had
	// liveAt is the offset that the live tail must reach first. The records below it may be older than any live message.
	liveAt    int64
	resumedAt time.Time // when its session reconnected, or zero
	owed      int       // how many messages it has passed without receiving them, not counting abandoned ones
	lastNoted int64     // see noteAhead

	isNewcomer  bool // it is in tail.newcomers
	isReplaying bool
}

// beginLive is called when a subscription starts to read the partition. If isNew is set, it receives only messages from now on.
// Fanout.mu must be held.
func (s *scope) beginLive(filter string, isNew bool) {
	list := &s.partition.pending
	if s.nextLive == 0 { // this is its first subscription there
		s.nextLive = 1
		s.liveAt = s.partition.log.HighWatermark()
		if isNew {
			s.nextLive = list.end
		}
		if s.reader.saved != nil && !s.reader.isShare() {
			s.resumedAt = time.Now()
		}
	}
	if isNew {
		return
	}
	for _, x := range list.offered {
		if x.number >= s.nextLive {
			break
		}
		if packet.Match(filter, x.topic) {
			s.owe(x)
		}
	}
}

// owe makes the reader receive a message from the log, although it passes the offer.
func (pr *partitionReader) owe(x *Pending) {
	if x.isRemoved || slices.Contains(x.owedTo, pr) {
		return
	}
	x.owedTo = append(x.owedTo, pr)
	if !x.isAbandoned() {
		pr.owed++
	}
}

// stopExpecting is called before x is abandoned or removed. No reader waits for its record any longer.
func (x *Pending) stopExpecting() {
	if x.isAbandoned() {
		return
	}
	for _, pr := range x.owedTo {
		pr.owed--
	}
}

// has reports whether the reader needs no record for an offered message.
func (pr *partitionReader) has(x *Pending) bool {
	return x.number < pr.nextLive && !slices.Contains(x.owedTo, pr)
}

// leaveLive is called when the reader leaves the live tail.
func (pr *partitionReader) leaveLive() { pr.nextLive = min(pr.nextLive, pr.partition.pending.end) }

// joinLive lets a member of the live tail receive live messages. Fanout.mu must be held.
func (t *tail) joinLive(pr *partitionReader) {
	pr.reader.ahead.forget(pr)
	list := &t.p.pending
	hasMissedOffers := pr.nextLive < list.end && list.removed < len(list.offered)
	if !hasMissedOffers && t.hasReached(pr) {
		pr.nextLive = current
		return
	}
	t.addNewcomer(pr)
	t.p.mailbox.signal()
}

// hasReached reports whether the tail has read the records that a reader's live messages must follow.
func (t *tail) hasReached(pr *partitionReader) bool { return t.next.Load() >= max(pr.liveAt, pr.next) }

func (t *tail) addNewcomer(pr *partitionReader) {
	if !pr.isNewcomer {
		pr.isNewcomer = true
		t.newcomers = append(t.newcomers, pr)
	}
}

// offer offers a message to the readers that have all earlier ones.
func (t *tail) offer(x *Pending) {
	list := &t.p.pending
	list.add(x)
	isMissed := t.offerTo(x, func(pr *partitionReader) bool { return pr.nextLive == current })
	list.addRetained(x)
	if !x.hasRecord() {
		if isMissed {
			t.f.c.Missed.Inc()
		}
		list.doubt(x)
		list.remove(x)
	}
	list.trim()
}

// replay offers the newcomers what they lack. It is called whenever one of them may be able to go on.
func (t *tail) replay() {
	if len(t.newcomers) == 0 {
		return
	}
	from := uint64(current)
	t.replaying = 0
	for _, pr := range t.newcomers {
		if pr.isReplaying = pr.tail.Load() == t && t.hasReached(pr); pr.isReplaying {
			from = min(from, pr.nextLive)
			t.replaying++
		}
	}
	for _, x := range t.p.pending.from(from) {
		if t.replaying == 0 {
			break
		}
		if x.isRemoved {
			continue
		}
		if t.p.pending.read.hasNewer(x) { // as in release
			t.p.pending.strip(x)
		}
		t.offerTo(x, func(pr *partitionReader) bool { return pr.isReplaying && pr.nextLive <= x.number })
	}
	t.newcomers = slices.DeleteFunc(t.newcomers, func(pr *partitionReader) bool {
		if pr.isReplaying {
			pr.isReplaying = false
			pr.nextLive = current
		}
		pr.isNewcomer = pr.tail.Load() == t && pr.nextLive != current
		return !pr.isNewcomer
	})
}

// offerTo offers a message to the matching readers for which isNext returns true. One that can't take it becomes a
// newcomer. isMissed reports whether a matching reader is left without it.
func (t *tail) offerTo(x *Pending, isNext func(*partitionReader) bool) (isMissed bool) {
	m := x.message
	if m == nil {
		m = &record.Message{Topic: x.topic, QoS: x.qos}
	}
	t.matched = t.f.tree.match(t.matched[:0], x.topic)
	for _, sub := range t.matched {
		switch s := sub.in(t.p); {
		case s == nil:
		case isNext(s.partitionReader):
			t.addOffer(s.partitionReader, sub, m)
		default:
			isMissed = true
		}
	}
	for i := range t.offers {
		o := &t.offers[i]
		if t.deliverLive(o, x) {
			continue
		}
		isMissed = true
		o.nextLive = x.number
		if o.isReplaying {
			o.isReplaying = false
			t.replaying--
		}
		t.addNewcomer(o.partitionReader)
	}
	t.clearOffers()
	return isMissed
}

// deliverLive reports whether a reader can go on to the next offer. Otherwise it waits for space, or for the record.
func (t *tail) deliverLive(o *offer, x *Pending) bool {
	wasOffline := x.sentAt.Before(o.resumedAt)
	isQueued := o.delivery.QoS > 0 || x.isRetained || t.f.c.QueueQoS0
	// A shared subscription needs the offset to pass an unacknowledged message to another member. Any other reader
	// must not get one ahead of those that it is owed.
	takesOnlyQoS0 := o.owed > 0 || o.reader.isShare()
	needsRecord := x.message == nil || (takesOnlyQoS0 && o.delivery.QoS > 0)
	switch {
	case wasOffline && !isQueued:
		return true
	case !isQueued && o.reader.isShare() && time.Since(x.sentAt) >= replica.LateAfter: // it has only just begun to read
		return true
	case x.isAbandoned():
		o.owe(x)
		return true
	case needsRecord && t.isStalled && !isQueued: // later ones are about to overtake it
		t.f.c.Missed.Inc()
		return true
	case needsRecord && t.isStalled && !t.f.c.QueueQoS0:
		o.owe(x)
		return true
	case needsRecord:
		return false
	case wasOffline && !t.isStalled: // it may follow records that nobody wanted live at the time
		return false
	case o.reader.ahead.take(o.partitionReader, x.message):
		return true
	}
	o.delivery.Pending = x
	if !o.reader.s.Deliver(x.message, o.delivery) {
		return false
	}
	t.markForFlush(o.reader.s)
	return true
}

func (r *Reader) isShare() bool {
	_, ok := r.s.(*Share)
	return ok
}
