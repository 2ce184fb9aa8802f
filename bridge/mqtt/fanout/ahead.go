package fanout

import (
	"slices"
	"sync"
	"sync/atomic"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
)

// This file tracks the messages that a reader has received ahead of its position, for when the pending list can't: while the
// reader is behind the live tail, and from one connection of a session to the next.

// noteAhead is called when the live tail reads a record that a reader that is behind does not need. A catch-up tail will
// reach the record when its live message is forgotten.
func (pr *partitionReader) noteAhead(offset int64, sum uint64) {
	if pr.lastNoted != offset+1 { // several of its subscriptions may match
		pr.lastNoted = offset + 1
		pr.reader.ahead.add(pr, sum)
	}
}

// aheadSums counts the messages that a reader has received, and whose records it must skip, by record.Sum. It is safe
// for concurrent use.
type aheadSums struct {
	total atomic.Int32 // of noted and restored

	mu       sync.Mutex
	noted    map[*partitionReader]map[uint64]int
	restored map[uint64]int // these are not saved again, since some never get a record
	// replaced holds the topics on which the reader has been offered other retained messages, while there are restored sums.
	replaced map[string]bool
}

// maxReplaced limits aheadSums.replaced.
const maxReplaced = 256

func (a *aheadSums) add(pr *partitionReader, sum uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.noted == nil {
		a.noted = map[*partitionReader]map[uint64]int{}
	}
	if a.noted[pr] == nil {
		a.noted[pr] = map[uint64]int{}
	}
	a.noted[pr][sum]++
	a.total.Add(1)
}

// forget is called when a reader is no longer behind in a partition. Some of the noted records were not for it after all.
func (a *aheadSums) forget(pr *partitionReader) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.discount(a.noted[pr])
	delete(a.noted, pr)
}

// discount is called before counts is dropped.
func (a *aheadSums) discount(counts map[uint64]int) {
	for _, n := range counts {
		a.total.Add(int32(-n))
	}
}

// take is called before a message is delivered. It reports whether the reader can skip it.
func (a *aheadSums) take(pr *partitionReader, m *record.Message) bool {
	if a.total.Load() == 0 {
		return false
	}
	sum := m.Sum()
	a.mu.Lock()
	defer a.mu.Unlock()
	mayBeLive := m.QoS < 2
	if mayBeLive && a.decrement(a.noted[pr], sum) {
		return true
	}
	if mayBeLive && a.decrement(a.restored, sum) {
		return !m.Retain || !a.replaced[m.Topic] // see lastvalue.go
	}
	if m.Retain {
		a.replaceLocked(m.Topic)
	}
	return false
}

// replace is called before a retained message is delivered from the index.
func (a *aheadSums) replace(topic string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.replaceLocked(topic)
}

func (a *aheadSums) replaceLocked(topic string) {
	if len(a.restored) == 0 {
		return
	}
	a.replaced[topic] = true
	if len(a.replaced) > maxReplaced {
		a.discount(a.restored)
		a.restored, a.replaced = nil, nil
	}
}

func (a *aheadSums) decrement(counts map[uint64]int, sum uint64) (wasCounted bool) {
	if counts[sum] == 0 {
		return false
	}
	if counts[sum]--; counts[sum] == 0 {
		delete(counts, sum)
	}
	a.total.Add(-1)
	return true
}

// list returns the noted sums.
func (a *aheadSums) list() (sums []uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, counts := range a.noted {
		for sum, n := range counts {
			sums = append(sums, slices.Repeat([]uint64{sum}, n)...)
		}
	}
	return sums
}

// Ahead returns the [record.Sum] of each message that the subscriber has accepted, and whose record is not below its
// positions. Call it before [Reader.Positions].
func (r *Reader) Ahead() []uint64 {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	sums := r.ahead.list()
	for _, pr := range r.partitions {
		for _, x := range pr.partition.pending.offered {
			if !x.isRemoved && pr.has(x) && r.matches(x.topic) {
				sums = append(sums, x.sum)
			}
		}
	}
	return sums
}

// matches reports whether one of the reader's own subscriptions matches a topic. Fanout.mu must be held.
func (r *Reader) matches(topic string) bool {
	const fasterThanTree = 16
	candidates := r.subscriptions
	if len(candidates) > fasterThanTree {
		candidates = r.f.tree.match(nil, topic)
	}
	return slices.ContainsFunc(candidates, func(sub *subscription) bool { return sub.reader == r && packet.Match(sub.Filter, topic) })
}

// RestoreAhead keeps a resumed session from receiving messages again. sums comes from [Reader.Ahead]. It must be called
// before Restore.
func (r *Reader) RestoreAhead(sums []uint64) {
	if len(sums) == 0 {
		return
	}
	r.ahead.restored = map[uint64]int{}
	r.ahead.replaced = map[string]bool{}
	for _, sum := range sums {
		r.ahead.restored[sum]++
	}
	r.ahead.total.Add(int32(len(sums)))
}
