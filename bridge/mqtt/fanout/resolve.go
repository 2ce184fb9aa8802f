package fanout

import (
	"time"

	"cistern/bridge/record"
	"cistern/segstore/batch"
)

// This file relates the records that the live tail reads to their live messages.

// resolve returns the live message of a record, or nil if no subscriber has it.
func (t *tail) resolve(r *batch.Record, topic string) *Pending {
	list := &t.p.pending
	content := record.ContentSum(topic, r.Value)
	x := list.bySum[record.Sum(content, r.Timestamp)]
	switch {
	case x == nil:
		if record.IsResend(r) && record.QoS(r) == 1 {
			x = t.resolveResend(topic, content)
		}
	case x.topic != topic || x.qos != record.QoS(r): // anybody can forge a CRC
		x = nil
	case x.isWaiting: // the record may be that of an identical message that it waits for, so this proves no progress
		x.feed.missed = max(x.feed.missed, x.recordNumber)
		list.remove(x)
		x = nil
	case x.feed != nil:
		t.pass(x.feed, x.recordNumber-1)
	}
	// The topic has moved on, so a subscriber that skipped the resend of such a message would not end up with the last one.
	if list.longAbandoned[record.TopicSum(content)] && (x == nil || !x.isAbandoned()) {
		delete(list.longAbandoned, record.TopicSum(content))
		list.forgetFirstTries(topic, (*Pending).isAbandoned)
	}
	if x != nil {
		x.offset.Store(r.Offset)
		return x
	}
	list.read.add(recentRecord{content, r.Timestamp, r.Offset, t.readAt})
	if list.jumps.hasOvertaken(content, r.Timestamp) && record.IsQoS0(r) && !r.IsRetained() {
		t.f.c.Missed.Inc()
		return &Pending{content: content, isRemoved: true} // all readers count as having it
	}
	return nil
}

// resolveResend returns the message that a resend repeats, or nil. If the first try is stored after all, its record is
// delivered instead, so a subscriber never gets fewer messages than there are records.
func (t *tail) resolveResend(topic string, content uint64) *Pending {
	list := &t.p.pending
	for _, x := range list.offered {
		isSame := x.content == content && x.topic == topic
		if !isSame || !x.mayBeResent {
			continue
		}
		for _, sub := range t.f.tree.match(nil, topic) {
			if s := sub.in(t.p); s != nil && x.number < s.firstLive {
				s.owe(x)
			}
		}
		return x
	}
	// Subscribers get it a second time. The client's later messages on the topic will be resent too, and must follow it again.
	// Their gateway may be gone without this one knowing yet.
	list.forgetFirstTries(topic, func(x *Pending) bool { return x.isAbandoned() || time.Since(x.sentAt) >= stallTime })
	return nil
}

// forgetFirstTries lets subscribers receive the resends of a topic's messages, as far as isMeant returns true for them.
func (l *pendingList) forgetFirstTries(topic string, isMeant func(*Pending) bool) {
	for _, x := range l.offered {
		if x.topic == topic && isMeant(x) {
			x.mayBeResent = false
		}
	}
}
