package fanout

import (
	"maps"
	"slices"
	"sort"
	"sync"
	"time"

	"cistern/bridge/record"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
)

const (
	// indexWait is how long a new subscription waits for the retained messages of its partitions to be
	// indexed. Any that are not indexed by then are delivered later.
	indexWait = 5 * time.Second
	// maxTopics is the maximum number of topics looked up at a time for a subscription.
	maxTopics = 4096
	// minTopics replaces maxTopics when the listBytes needed for a long list cannot be reserved.
	minTopics = 256
	listBytes = maxTopics * 16
)

// retainedTopics lists the topics whose retained messages a new subscription has yet to receive. Only one
// subscription per session holds a list at a time, since a client may have many subscriptions that match
// every topic.
type retainedTopics struct {
	sub       *subscription
	selection *selection
	topics    []string // the next topics; nil before lookUp
	after     string   // the next lookUp starts after this topic; "" if there are no more
}

// awaitIndex waits until all retained messages committed before the subscription have been indexed.
func (s *subscription) awaitIndex() {
	f := s.reader.f
	f.mu.Lock()
	var passed []<-chan struct{}
	for _, at := range s.scopes {
		passed = append(passed, at.partition.whenReached(s, at.from))
	}
	f.mu.Unlock()
	timeout := time.After(indexWait)
	for _, ch := range passed {
		select {
		case <-ch:
		case <-timeout:
			return
		case <-f.abandoned:
			return
		}
	}
}

// selection selects the retained messages that a new subscription receives from the index. It receives newer
// ones from the log.
type selection struct {
	below   map[metadata.PartitionID]int64 // include messages below these offsets
	others  bool                           // include all messages from other partitions
	ahead   []uint64                       // include these messages too, since the reader skips their records; see aheadSums
	pending map[string]pendingRetained     // by topic; these replace the messages in the index
}

// get returns the selected message of a topic, or nil. x is set if it has no record yet.
func (s *selection) get(index Retained, topic string) (m *record.Message, x *Pending) {
	if newer, ok := s.pending[topic]; ok {
		if len(newer.message.Payload) == 0 { // it deletes the value
			return nil, nil
		}
		return newer.message, newer.Pending
	}
	if m := index.Get(topic); m != nil && s.has(m) {
		return m, nil
	}
	return nil, nil
}

func (s *selection) has(m *record.Message) bool {
	next, ok := s.below[m.Partition]
	if !ok {
		return s.others
	}
	return m.Offset < next || (next > 0 && slices.Contains(s.ahead, m.Sum()))
}

// selectRetained selects the retained messages of the partition only, or of all partitions if only is nil. It
// omits partitions that are unavailable, not verified or not fully indexed yet; deliverLate is called for those
// later. The caller must have called Reader.hold and must hold Fanout.mu.
func (s *subscription) selectRetained(only *partition) *selection {
	c := &selection{below: map[metadata.PartitionID]int64{}, others: only == nil, ahead: s.reader.ahead.list()}
	for _, a := range s.unavailable {
		c.below[a.id] = 0
	}
	for _, at := range s.scopes {
		p := at.partition
		next := max(at.next, at.from, p.log.StartOffset()) // the log can't deliver expired records
		switch {
		case only != nil && p != only:
		case only == nil && !p.isVerified():
			c.below[p.id] = 0
			s.deliverWhenVerified(p)
		case p.live.next.Load() < next:
			c.below[p.id] = 0
			p.removeWaiter(s)
			p.waiters = append(p.waiters, offsetWaiter{sub: s, offset: next})
		default:
			c.below[p.id] = next
			at.selectPending(s.Filter, c)
		}
	}
	return c
}

// deliverRetained queues the selected messages for delivery and releases the reader.
func (s *subscription) deliverRetained(c *selection) {
	r := s.reader
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	defer r.release()
	if r.find(s.Filter) == s {
		r.retained = append(r.retained, retainedTopics{sub: s, selection: c})
	}
}

// deliverLate queues the retained messages of a partition that was not indexed in time.
func (s *subscription) deliverLate(p *partition) {
	r := s.reader
	r.f.mu.Lock()
	if r.find(s.Filter) != s {
		r.f.mu.Unlock()
		return
	}
	r.hold()
	c := s.selectRetained(p)
	r.f.mu.Unlock()
	s.deliverRetained(c)
}

// Resume resumes delivery to a subscriber that rejected a message and now has capacity again. It never
// blocks, and may be called with the subscriber's lock held.
func (r *Reader) Resume() {
	f := r.f
	f.resumeMu.Lock()
	defer f.resumeMu.Unlock()
	f.resumed[r] = struct{}{}
	if !f.resuming {
		f.resuming = true
		f.running.Go(f.resume)
	}
}

// resume resumes delivery to the readers that have called Resume.
func (f *Fanout) resume() {
	for r := f.nextResumed(); r != nil; r = f.nextResumed() {
		r.deliverRetained()
		var shares []*Share
		f.mu.Lock()
		for _, pr := range r.partitions {
			f.attach(pr)
		}
		for _, sub := range r.subscriptions {
			if sub.share != nil {
				shares = append(shares, sub.share)
			}
		}
		f.mu.Unlock()
		for _, s := range shares {
			s.resume()
		}
	}
}

func (f *Fanout) nextResumed() *Reader {
	f.resumeMu.Lock()
	defer f.resumeMu.Unlock()
	for r := range f.resumed {
		delete(f.resumed, r)
		return r
	}
	f.resuming = false
	return nil
}

// deliverRetained delivers retained messages until the subscriber rejects one.
func (r *Reader) deliverRetained() {
	accepted := false
	for x, ok := r.nextRetained(); ok; x, ok = r.nextRetained() {
		if m, pending := x.selection.get(r.f.c.Retained, x.topics[0]); m != nil {
			delivery := Delivery{QoS: min(m.QoS, x.sub.Options.QoS()), Retain: true, Retained: true, Exact: x.sub.Filter == m.Topic, Pending: pending}
			if x.sub.ID != 0 {
				delivery.IDs = []uint32{x.sub.ID}
			}
			r.ahead.replace(m.Topic)
			if !r.s.Deliver(m, delivery) {
				break
			}
			accepted = true
		}
		x.topics = x.topics[1:]
		r.keepRetained(x)
	}
	if accepted {
		r.s.Flush()
	}
}

// nextRetained returns the next list of retained topics to deliver, which is never empty. If a search is
// needed first, it returns false and arranges for Resume to be called later.
func (r *Reader) nextRetained() (x retainedTopics, ok bool) {
	for !r.searching.Load() {
		r.f.mu.RLock()
		if ok = len(r.retained) > 0; ok {
			x = r.retained[0]
		}
		r.f.mu.RUnlock()
		if !ok || len(x.topics) > 0 {
			return x, ok
		}
		if hasWildcard(x.sub.Filter) {
			r.searching.Store(true)
			r.f.queueSearch(x)
			break
		}
		x.lookUp()
		r.keepRetained(x)
	}
	return retainedTopics{}, false
}

// searches queues the lookUp calls for wildcard filters, which may scan all retained messages. They run on a
// separate goroutine so that they do not delay readers that only need to resume. Principals are served
// round-robin.
type searches struct {
	mu      sync.Mutex
	pending map[quota.Principal][]retainedTopics // nil while the goroutine is not running
	turns   []quota.Principal                    // principals with pending searches; the first one is being served
}

// queueSearch queues a search for the next topics of x. The reader is resumed when the search completes.
func (f *Fanout) queueSearch(x retainedTopics) {
	s := &f.searches
	principal := x.sub.reader.principal
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pending == nil {
		s.pending = map[quota.Principal][]retainedTopics{}
		f.running.Go(s.run)
	}
	if len(s.pending[principal]) == 0 {
		s.turns = append(s.turns, principal)
	}
	s.pending[principal] = append(s.pending[principal], x)
}

func (s *searches) run() {
	for x, ok := s.next(false); ok; x, ok = s.next(true) {
		r := x.sub.reader
		x.lookUp()
		r.keepRetained(x)
		r.searching.Store(false)
		r.Resume()
	}
}

// next returns the next search. If none is pending, ok is false and run must exit. If done is set, next
// first removes the completed search and moves on to the next principal.
func (s *searches) next(done bool) (x retainedTopics, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if done {
		principal := s.turns[0]
		s.turns = s.turns[1:]
		s.pending[principal] = s.pending[principal][1:]
		if len(s.pending[principal]) > 0 {
			s.turns = append(s.turns, principal)
		}
	}
	if len(s.turns) == 0 {
		s.pending = nil
		s.turns = nil
		return x, false
	}
	return s.pending[s.turns[0]][0], true
}

// lookUp fetches the next page of topics.
func (r *retainedTopics) lookUp() {
	all := r.sub.reader.f.c.Retained.Match(r.sub.Filter)
	if r.after != "" || len(all) > maxTopics || len(r.selection.pending) > 0 {
		all = slices.AppendSeq(all, maps.Keys(r.selection.pending))
		slices.Sort(all)
		all = slices.Compact(all)
		all = all[sort.Search(len(all), func(i int) bool { return all[i] > r.after }):]
	}
	r.topics = slices.Clone(all[:min(len(all), maxTopics)])
	r.after = ""
	if len(all) > maxTopics {
		r.after = all[maxTopics-1]
	}
}

// keepRetained stores the remaining topics of x, unless its subscription has been removed.
func (r *Reader) keepRetained(x retainedTopics) {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	if len(r.retained) == 0 || r.retained[0].selection != x.selection {
		return
	}
	r.retained[0] = x
	if len(x.topics) == 0 && x.after == "" {
		r.retained = slices.Delete(r.retained, 0, 1)
	}
	if len(r.retained) == 0 {
		r.retained = nil
	}
	r.countTopics()
}

// countTopics reserves memory for a long list of topics, or releases it once the list is exhausted. If no
// memory is available, it shortens the list. Fanout.mu must be held.
func (r *Reader) countTopics() {
	n := 0
	if len(r.retained) > 0 {
		n = len(r.retained[0].topics)
	}
	switch {
	case r.hasLongList && n == 0:
		r.f.c.Lists.Release(listBytes)
		r.hasLongList = false
	case r.hasLongList || n <= minTopics:
	case r.f.c.Lists.Reserve(listBytes):
		r.hasLongList = true
	default:
		x := &r.retained[0]
		slices.Sort(x.topics)
		x.topics, x.after = slices.Clone(x.topics[:minTopics]), x.topics[minTopics-1]
	}
}
