package replica

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

const (
	// MaxProducers is the maximum number of gateway producers in a partition's table. Each gateway process is
	// one producer, and a site has at most 64 gateways. Clients never evict gateways, because that could
	// cause a batch of MQTT records to be stored twice.
	MaxProducers = 64
	// MaxClientProducers is the maximum number of Kafka client producers in a partition's table. See byRank
	// for the eviction order.
	MaxClientProducers = 256
	// producersPerRank is how many of a user's producers share the same rank. Producers never expire, so
	// without it a user's second producer would be evicted in favor of any user that wrote once, long ago.
	producersPerRank = 4
	// ProducerWindow is the number of batches that the table remembers per producer. A gateway has at most
	// five unacknowledged batches, so at least one of the six is committed and cannot be truncated.
	ProducerWindow = 6

	// AfterGap, in the leader epoch field of a gateway's batch, says that the gateway will not send any earlier batch
	// again. The leader accepts the batch even if it lacks some of those, and treats them as duplicates from then on.
	AfterGap = -2

	sequenceMask = 1<<31 - 1 // sequences wrap to 0 after 2^31-1
)

// Producers is the table that detects duplicate batches from idempotent producers (KIP-98). It remembers the
// last few batches of each producer, so that it can be rolled back when batches are truncated.
type Producers struct {
	byID            map[int64]*producer
	end             int64 // all batches below this offset have been observed
	epoch           int32 // in a stored table, the epoch of the last record before end
	maybeIncomplete bool  // some producer may have no known batches; see IsIncomplete
}

// producer is the state for one gateway process, or for one epoch of a Kafka client.
type producer struct {
	window   [ProducerWindow]batchInfo // oldest first
	n        int
	hasOlder bool // it may have batches older than those in window
}

// batchInfo describes one batch by its record count, its last sequence number and its end offset.
type batchInfo struct {
	records int32
	last    int32
	end     int64
}

// DuplicateError means that the log already contains a batch. The batch is committed once the high watermark
// has reached End.
type DuplicateError struct {
	Base int64 // the batch's base offset, or -1 if it is no longer known
	End  int64
}

func (e *DuplicateError) Error() string {
	return fmt.Sprintf("the batch was already appended and ends at offset %d", e.End)
}

func isDuplicate(err error) bool {
	_, ok := errors.AsType[*DuplicateError](err)
	return ok
}

// NewProducers returns an empty table.
func NewProducers() *Producers { return &Producers{byID: map[int64]*producer{}} }

// End returns the offset below which all batches have been observed. After a restart, the log is replayed
// from this offset.
func (ps *Producers) End() int64 { return ps.end }

// checkSequence returns an error if a batch must not be appended, for example because it is a duplicate,
// leaves a gap in the sequence, or comes from an unknown producer (but see AfterGap).
// Batches without a producer ID always pass.
func (ps *Producers) checkSequence(h *batch.Header) error {
	if h.Producer.ID < 0 {
		return nil
	}
	p := ps.byID[h.Producer.ID]
	first, last := h.Producer.Sequence, lastSequence(h)
	maySkip := h.LeaderEpoch == AfterGap && !isClient(h.Producer.ID)
	switch {
	case isClient(h.Producer.ID) && ps.hasNewerEpoch(h.Producer.ID):
		return fmt.Errorf("producer %d: %w", h.Producer.ID, ErrProducerFenced)
	case p == nil && (first == 0 || maySkip):
		return nil
	case p != nil && p.n == 0:
		return fmt.Errorf("producer %d: its earlier batches are being read from the log: %w", h.Producer.ID, ErrNoLeader)
	case p == nil:
		return fmt.Errorf("producer %d starts at sequence %d: %w", h.Producer.ID, first, ErrUnknownProducer)
	}
	next := nextSequence(p.window[p.n-1].last)
	switch {
	case first == next, maySkip && first > next: // a gateway's sequence numbers never wrap
		return nil
	case sequenceBefore(last, next):
		return p.duplicate(first, last)
	}
	return fmt.Errorf("producer %d: got sequence %d, expected %d: %w", h.Producer.ID, first, next, ErrOutOfOrderSequence)
}

// checkBase returns ErrOffsetOutOfRange if h is a batch.Conditional batch that expects an offset other than
// base.
func checkBase(h *batch.Header, base int64) error {
	if h.Producer == batch.Conditional && h.BaseOffset != base {
		return fmt.Errorf("the batch is for offset %d, but the log ends at %d: %w", h.BaseOffset, base, ErrOffsetOutOfRange)
	}
	return nil
}

// hasNewerEpoch reports whether the Kafka client with this producer ID has started a newer epoch.
func (ps *Producers) hasNewerEpoch(id int64) bool {
	for other := range ps.byID {
		if isNewerEpoch(id, other) {
			return true
		}
	}
	return false
}

// duplicate returns a DuplicateError for the batch with the given sequence range. If that exact batch is not
// in the window, the error refers to the first known batch that ends at or after it. Once that one is
// committed, so is everything before it.
func (p *producer) duplicate(first, last int32) error {
	for _, s := range p.window[:p.n] {
		switch {
		case s.last == last && nextSequence(last-s.records) == first:
			return &DuplicateError{Base: s.end - int64(s.records), End: s.end}
		case !sequenceBefore(s.last, last):
			return &DuplicateError{Base: -1, End: s.end}
		}
	}
	return nil // unreachable, because last is never beyond the window
}

// Observe records a batch that is appended at offset base. Batches below End are ignored.
func (ps *Producers) Observe(h *batch.Header, base int64) {
	end := base + int64(h.LastOffsetDelta) + 1
	if end <= ps.end {
		return
	}
	ps.end = end
	if h.Producer.ID < 0 {
		return
	}
	p := ps.byID[h.Producer.ID]
	if p == nil {
		defer ps.evict(isClient(h.Producer.ID))
		p = &producer{hasOlder: h.Producer.Sequence != 0}
		ps.byID[h.Producer.ID] = p
	}
	if p.n == ProducerWindow {
		copy(p.window[:], p.window[1:])
		p.n--
		p.hasOlder = true
	}
	p.window[p.n] = batchInfo{records: h.LastOffsetDelta + 1, last: lastSequence(h), end: end}
	p.n++
}

// Insert records a batch at offset base that was unreadable when later batches were observed. The batch is
// inserted among its producer's known batches in offset order, so the producer's last sequence number never
// decreases.
func (ps *Producers) Insert(h *batch.Header, base int64) {
	if h.Producer.ID < 0 {
		ps.end = max(ps.end, base+int64(h.LastOffsetDelta)+1)
		return
	}
	s := batchInfo{records: h.LastOffsetDelta + 1, last: lastSequence(h), end: base + int64(h.LastOffsetDelta) + 1}
	p := ps.byID[h.Producer.ID]
	if p == nil {
		defer ps.evict(isClient(h.Producer.ID))
		p = &producer{}
		ps.byID[h.Producer.ID] = p
	} else if p.n == 0 {
		return // the producer's later batches are unknown
	}
	ps.end = max(ps.end, s.end)
	p.insert(s)
	p.hasOlder = p.hasOlder || (h.Producer.Sequence != 0 && p.window[0] == s)
}

func (p *producer) insert(s batchInfo) {
	i := p.n
	for i > 0 && p.window[i-1].end > s.end {
		i--
	}
	switch {
	case i > 0 && p.window[i-1].end == s.end:
		return // already known
	case p.n < ProducerWindow:
		copy(p.window[i+1:p.n+1], p.window[i:p.n])
		p.window[i] = s
		p.n++
		return
	case i > 0:
		copy(p.window[:i-1], p.window[1:i])
		p.window[i-1] = s
	}
	p.hasOlder = true
}

// evict removes the lowest-ranked client or gateway producers until their number is within the limit.
func (ps *Producers) evict(clients bool) {
	limit := MaxProducers
	if clients {
		limit = MaxClientProducers
	}
	if len(ps.byID) <= limit {
		return
	}
	ids := ps.byRank(clients)
	for _, id := range ids[min(limit, len(ids)):] {
		delete(ps.byID, id)
	}
}

// byRank returns the IDs of either the client or the gateway producers, starting with those most worth
// keeping. Every user's latest producers rank above any user's older ones, so the user with the most
// producers is evicted first. The order depends only on IDs and offsets, because all replicas must evict the
// same producers, even after a restart.
func (ps *Producers) byRank(clients bool) []int64 {
	ids := ps.byRecency(clients)
	if !clients {
		return ids
	}
	rank := make(map[int64]int, len(ids))
	perUser := map[int64]int{}
	for _, id := range ids {
		rank[id] = perUser[id>>clientUserShift] / producersPerRank
		perUser[id>>clientUserShift]++
	}
	slices.SortStableFunc(ids, func(a, b int64) int { return cmp.Compare(rank[a], rank[b]) })
	return ids
}

// byRecency returns the IDs of either the client or the gateway producers, starting with the one that
// appended most recently.
func (ps *Producers) byRecency(clients bool) []int64 {
	ids := make([]int64, 0, len(ps.byID))
	for id := range ps.byID {
		if isClient(id) == clients {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, func(a, b int64) int {
		return cmp.Or(cmp.Compare(ps.byID[b].lastEnd(), ps.byID[a].lastEnd()), cmp.Compare(a, b))
	})
	return ids
}

func (p *producer) lastEnd() int64 {
	if p.n == 0 {
		return 0
	}
	return p.window[p.n-1].end
}

// Rollback removes the batches at or after offset to. If that removes all known batches of a producer that
// has older ones in the log, the table becomes incomplete, because a retry from that producer would look like
// a new batch.
func (ps *Producers) Rollback(to int64) {
	ps.end = min(ps.end, to)
	for id, p := range ps.byID {
		for p.n > 0 && p.window[p.n-1].end > to {
			p.n--
		}
		if p.n == 0 && !p.hasOlder {
			delete(ps.byID, id)
		}
		ps.maybeIncomplete = ps.maybeIncomplete || p.n == 0
	}
}

// IsIncomplete reports whether some producer has had all of its known batches truncated but has older ones in
// the log. That producer's batches are rejected until [Producers.Restore] is called.
func (ps *Producers) IsIncomplete() bool {
	if !ps.maybeIncomplete { // fast path: the leader calls this on every event
		return false
	}
	for _, p := range ps.byID {
		if p.n == 0 {
			return true
		}
	}
	return false
}

// Restore completes an incomplete table from whole, which must have been built from the whole log.
func (ps *Producers) Restore(whole *Producers) {
	for id, p := range ps.byID {
		if p.n > 0 {
			continue
		}
		if found := whole.byID[id]; found != nil && found.n > 0 {
			*p = *found
		} else {
			delete(ps.byID, id)
		}
	}
	ps.maybeIncomplete = false
}

// upTo returns a copy of the table as it was when the log ended at offset.
func (ps *Producers) upTo(offset int64) *Producers {
	c := &Producers{byID: make(map[int64]*producer, len(ps.byID)), end: ps.end, maybeIncomplete: ps.maybeIncomplete}
	for id, p := range ps.byID {
		one := *p
		c.byID[id] = &one
	}
	c.Rollback(offset)
	return c
}

// below is like upTo, but omits producers that have no known batches below offset.
func (ps *Producers) below(offset int64) *Producers {
	c := ps.upTo(offset)
	c.Restore(NewProducers())
	return c
}

// ClearIfStale clears a stored table that does not match the log. After an unclean election the log may contain
// different records, in which case all of them must be observed again.
func (ps *Producers) ClearIfStale(log Log) {
	if !ps.Matches(log) {
		*ps = *NewProducers()
	}
}

// Matches reports whether a stored table was built from the records that are now in the log.
func (ps *Producers) Matches(log Log) bool {
	epoch, end := log.EndOffsetForEpoch(ps.epoch)
	return ps.end <= log.StartOffset() || (epoch == ps.epoch && end >= ps.end)
}

func lastSequence(h *batch.Header) int32 {
	return int32((int64(h.Producer.Sequence) + int64(h.LastOffsetDelta)) & sequenceMask)
}

func nextSequence(sequence int32) int32 { return int32((int64(sequence) + 1) & sequenceMask) }

// sequenceBefore reports whether sequence number a precedes b, allowing for wraparound.
func sequenceBefore(a, b int32) bool {
	d := (int64(b) - int64(a)) & sequenceMask
	return d != 0 && d < 1<<30
}

// ActiveProducer describes a producer whose duplicates a partition can detect.
type ActiveProducer struct {
	ID           int64
	Epoch        int16
	LastSequence int32
}

// active returns the producers in the table, sorted by stored ID.
func (ps *Producers) active() (all []ActiveProducer) {
	for _, id := range slices.Sorted(maps.Keys(ps.byID)) {
		p := ps.byID[id]
		if p.n == 0 {
			continue
		}
		a := ActiveProducer{ID: id, LastSequence: p.window[p.n-1].last}
		if isClient(id) {
			a.ID, a.Epoch = decodeClientID(id)
		}
		all = append(all, a)
	}
	return all
}

// Producers returns the active producers of a partition. ok is false if this gateway has no replica of it.
func (m *Manager) Producers(p metadata.PartitionID) (all []ActiveProducer, ok bool) {
	l := m.local(p)
	if l == nil {
		return nil, false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.p.producers.active(), true
}
