package fanout

import (
	"slices"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
)

// This file sees to it that a subscriber's last retained message on a topic is the topic's retained value. The log
// decides which one that is, and live messages can differ from it in two ways:
//
//   - Messages from different gateways are stored in another order than they were offered. One that is stored after a
//     message that overtook it is then delivered again.
//   - A message is never stored. Subscribers then receive the retained value again.

// correctionDelay is how long a lost retained message has for its resend, before subscribers get the older value back.
const correctionDelay = 15 * time.Second

// doubtBytes is the size of a doubt, without its topic.
const doubtBytes = 96

// retainedOrder is the part of a pendingList for retained messages.
type retainedOrder struct {
	retained map[string][]*Pending // the offered ones, by topic and then by number
	doubts   map[string]doubt      // by topic
}

// doubt says that subscribers have received a retained message that may never be stored.
type doubt struct {
	number uint64 // of the offer
	since  time.Time
}

func (l *pendingList) addRetained(x *Pending) {
	if !x.isRetained {
		return
	}
	if l.retained == nil {
		l.retained = map[string][]*Pending{}
	}
	l.retained[x.topic] = append(l.retained[x.topic], x)
}

func (l *pendingList) removeRetained(x *Pending) {
	if !x.isRetained {
		return
	}
	all := l.retained[x.topic]
	switch i := slices.Index(all, x); {
	case i < 0:
	case len(all) == 1:
		delete(l.retained, x.topic)
	case i == 0: // the common case, which needs no copying
		all[0] = nil
		l.retained[x.topic] = all[1:]
	default:
		l.retained[x.topic] = slices.Delete(all, i, i+1)
	}
}

// noteRetainedRecord is called when the live tail reads a retained record. x is its live message, or nil.
func (l *pendingList) noteRetainedRecord(topic string, x *Pending) {
	number := uint64(current) // it reaches a subscriber after all offers so far
	if x != nil {
		number = x.number
	}
	overtaken := number
	if x != nil && len(x.owedTo) > 0 { // so it does for some subscribers
		overtaken = current
	}
	for _, other := range slices.Clone(l.retained[topic][:l.countBelow(topic, overtaken)]) {
		if other.number > number {
			l.doubt(other)
		}
		if other != x {
			l.remove(other)
		}
	}
	if d, ok := l.doubts[topic]; ok && d.number <= number {
		l.endDoubt(topic)
	}
}

// countBelow returns how many of a topic's retained messages were offered before a number.
func (l *pendingList) countBelow(topic string, number uint64) int {
	all := l.retained[topic]
	if i := slices.IndexFunc(all, func(x *Pending) bool { return x.number >= number }); i >= 0 {
		return i
	}
	return len(all)
}

// doubt is called for an offered message whose record is not expected, or could not be recognized.
func (l *pendingList) doubt(x *Pending) {
	if !x.isRetained || x.isRemoved {
		return
	}
	old, isKnown := l.doubts[x.topic]
	switch {
	case isKnown && old.number >= x.number:
	case x.isFull: // its gateway retains it without a record
		l.endDoubt(x.topic)
	case isKnown || l.f.c.Memory.Reserve(doubtBytes+len(x.topic)):
		if l.doubts == nil {
			l.doubts = map[string]doubt{}
		}
		l.doubts[x.topic] = doubt{x.number, time.Now()}
	}
}

func (l *pendingList) endDoubt(topic string) {
	if _, ok := l.doubts[topic]; ok {
		delete(l.doubts, topic)
		l.f.c.Memory.Release(doubtBytes + len(topic))
	}
}

// correctRetained sends the retained value again on the topics that have been in doubt for correctionDelay.
func (t *tail) correctRetained() {
	list := &t.p.pending
	var due []string
	for topic, d := range list.doubts { // only this goroutine uses them
		if time.Since(d.since) >= correctionDelay {
			due = append(due, topic)
		}
	}
	// While nothing can be stored, the live messages are all that the site's devices have.
	if isAvailable := t.f.c.IsAvailable; len(due) == 0 || (isAvailable != nil && !isAvailable(t.p.id)) {
		return
	}
	t.f.mu.Lock()
	defer t.f.mu.Unlock()
	for _, topic := range due {
		if slices.ContainsFunc(list.retained[topic], func(x *Pending) bool { return !x.isAbandoned() }) {
			continue // its record will settle the matter
		}
		t.resendRetained(topic, list.doubts[topic])
		list.noteRetainedRecord(topic, nil)
	}
}

// resendRetained queues a topic's retained message for its subscribers. Fanout.mu must be held.
func (t *tail) resendRetained(topic string, d doubt) {
	if t.f.c.Retained == nil {
		return
	}
	done := map[*Reader]bool{}
	for _, sub := range t.f.tree.match(nil, topic) {
		r := sub.reader
		s := sub.in(t.p)
		const never = 2 // see packet.Options.RetainHandling
		hasNoValue := s == nil || (d.number < s.firstLive && sub.Options.RetainHandling() == never)
		if done[r] || r.isShare() || hasNoValue {
			continue
		}
		done[r] = true
		r.hold()
		r.retained = append(r.retained, retainedTopics{sub: sub, selection: &selection{others: true}, topics: []string{topic}})
		r.release()
	}
}

// selectPending adds the retained messages that a reader has passed live to the selection of a subscription. They are newer
// than those in the index. Fanout.mu must be held.
func (pr *partitionReader) selectPending(filter string, c *selection) {
	list := &pr.partition.pending
	for topic, all := range list.retained {
		if !packet.Match(filter, topic) {
			continue
		}
		passed := list.countBelow(topic, pr.nextLive)
		if passed == 0 {
			continue
		}
		x := all[passed-1]
		if x.message == nil || !pr.has(x) {
			pr.owe(x)
			continue
		}
		if c.pending == nil {
			c.pending = map[string]pendingRetained{}
		}
		c.pending[topic] = pendingRetained{x, x.message.Clone()} // another goroutine delivers it
	}
}

// pendingRetained is a retained message that has no record yet.
type pendingRetained struct {
	*Pending
	message *record.Message
}
