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
	// MaxProducers is the number of gateways' producers in the table of a partition. Each
	// process of a gateway is one, and a site has 64 gateways at most. Clients never evict gateways: a batch
	// of MQTT records could be stored twice.
	MaxProducers = 64
	// MaxClientProducers is the number of Kafka clients' producers in the table of a partition. See byRank.
	MaxClientProducers = 256
	// producersPerRank is the number of a user's producers that have the same rank. Producers never expire, so without it
	// a user's second producer would give way to each user that wrote once, long ago.
	producersPerRank = 4
	// ProducerWindow is the number of batches in the table for each producer. A gateway has at most
	// five unconfirmed ones, so at least one of six is confirmed and can't be cut off.
	ProducerWindow = 6

	sequenceMask = 1<<31 - 1 // sequences wrap to 0 after 2^31-1
)

// Producers detects batches that were appended before. It has the last few batches of each
// producer, so that truncated batches can be removed from it.
type Producers struct {
	byID  map[int64]*producer
	end   int64 // all batches below were observed
	epoch int32 // of a stored table: the epoch of the log's last record before end
	empty bool  // some producer may have no known batches: see IsIncomplete
}

// producer is one process of one gateway, or one epoch of a Kafka client.
type producer struct {
	window [ProducerWindow]sent // oldest first
	n      int
	more   bool // it had older batches
}

// sent is one batch: its last record's sequence, and the offset after it.
type sent struct {
	records int32
	last    int32
	end     int64
}

// DuplicateError means that the log has a batch already. The batch is confirmed once the high
// watermark has reached End.
type DuplicateError struct {
	Base int64 // the batch's offset, -1 if it is not known any more
	End  int64
}

func (e *DuplicateError) Error() string {
	return fmt.Sprintf("the batch was appended before, it ends at %d", e.End)
}

func isDuplicate(err error) bool {
	_, ok := errors.AsType[*DuplicateError](err)
	return ok
}

// NewProducers returns an empty table.
func NewProducers() *Producers { return &Producers{byID: map[int64]*producer{}} }

// End returns the offset below which all batches were observed. After a restart the log is read
// from there on.
func (ps *Producers) End() int64 { return ps.end }

// checkSequence returns an error if a batch must not be appended: a *DuplicateError, a gap in the sequence
// or an unknown producer. Batches without a producer pass.
func (ps *Producers) checkSequence(h *batch.Header) error {
	if h.Producer.ID < 0 {
		return nil
	}
	p := ps.byID[h.Producer.ID]
	first, last := h.Producer.Sequence, lastSequence(h)
	switch {
	case isClient(h.Producer.ID) && ps.hasNewerEpoch(h.Producer.ID):
		return fmt.Errorf("producer %d: %w", h.Producer.ID, ErrProducerFenced)
	case p == nil && first == 0:
		return nil
	case p != nil && p.n == 0:
		return fmt.Errorf("producer %d: its earlier batches are being read from the log: %w", h.Producer.ID, ErrNoLeader)
	case p == nil:
		return fmt.Errorf("producer %d begins with sequence %d: %w", h.Producer.ID, first, ErrUnknownProducer)
	}
	next := after(p.window[p.n-1].last)
	switch {
	case first == next:
		return nil
	case before(last, next):
		return p.duplicate(first, last)
	}
	return fmt.Errorf("producer %d: sequence %d, %d expected: %w", h.Producer.ID, first, next, ErrOutOfOrderSequence)
}

// checkBase returns ErrOffsetOutOfRange for a batch of batch.Conditional that is not meant for the offset base.
func checkBase(h *batch.Header, base int64) error {
	if h.Producer == batch.Conditional && h.BaseOffset != base {
		return fmt.Errorf("the batch is for offset %d, the log ends at %d: %w", h.BaseOffset, base, ErrOffsetOutOfRange)
	}
	return nil
}

// hasNewerEpoch reports whether a Kafka client has begun a newer epoch.
func (ps *Producers) hasNewerEpoch(id int64) bool {
	for other := range ps.byID {
		if isNewerEpoch(id, other) {
			return true
		}
	}
	return false
}

// duplicate returns the batch that ends with last, or the first known one after it: once that is
// confirmed, so are all before it.
func (p *producer) duplicate(first, last int32) error {
	for _, s := range p.window[:p.n] {
		switch {
		case s.last == last && after(last-s.records) == first:
			return &DuplicateError{Base: s.end - int64(s.records), End: s.end}
		case !before(s.last, last):
			return &DuplicateError{Base: -1, End: s.end}
		}
	}
	return nil // not reached: last is before the window's end
}

// Observe adds a batch that is placed at base. It ignores batches below End.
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
		p = &producer{more: h.Producer.Sequence != 0}
		ps.byID[h.Producer.ID] = p
	}
	if p.n == ProducerWindow {
		copy(p.window[:], p.window[1:])
		p.n, p.more = p.n-1, true
	}
	p.window[p.n] = sent{records: h.LastOffsetDelta + 1, last: lastSequence(h), end: end}
	p.n++
}

// Insert adds a batch at base that could not be read when later ones were observed. It is sorted by
// offset among the known batches of its producer, so the producer's last sequence never goes back.
func (ps *Producers) Insert(h *batch.Header, base int64) {
	if h.Producer.ID < 0 {
		ps.end = max(ps.end, base+int64(h.LastOffsetDelta)+1)
		return
	}
	s := sent{records: h.LastOffsetDelta + 1, last: lastSequence(h), end: base + int64(h.LastOffsetDelta) + 1}
	p := ps.byID[h.Producer.ID]
	if p == nil {
		defer ps.evict(isClient(h.Producer.ID))
		p = &producer{}
		ps.byID[h.Producer.ID] = p
	} else if p.n == 0 {
		return // its later batches are not known
	}
	ps.end = max(ps.end, s.end)
	p.insert(s)
	p.more = p.more || h.Producer.Sequence != 0 && p.window[0] == s
}

func (p *producer) insert(s sent) {
	i := p.n
	for i > 0 && p.window[i-1].end > s.end {
		i--
	}
	switch {
	case i > 0 && p.window[i-1].end == s.end:
		return // known
	case p.n < ProducerWindow:
		copy(p.window[i+1:p.n+1], p.window[i:p.n])
		p.window[i] = s
		p.n++
		return
	case i > 0:
		copy(p.window[:i-1], p.window[1:i])
		p.window[i-1] = s
	}
	p.more = true
}

// evict removes the producers of the last rank that exceed the limit of clients, or that of gateways.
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

// byRank returns the ids of clients or of gateways, those to keep first. The latest producers of each user come before the
// older ones of any user, so the user with the most gives way. All replicas have to evict the same producers, also after
// a restart: the order follows from the ids and offsets alone.
func (ps *Producers) byRank(clients bool) []int64 {
	ids := ps.byRecency(clients)
	if !clients {
		return ids
	}
	rank, ofUser := make(map[int64]int, len(ids)), map[int64]int{}
	for _, id := range ids {
		rank[id] = ofUser[id>>clientUserShift] / producersPerRank
		ofUser[id>>clientUserShift]++
	}
	slices.SortStableFunc(ids, func(a, b int64) int { return cmp.Compare(rank[a], rank[b]) })
	return ids
}

// byRecency returns the ids of clients or of gateways, the one that appended last first.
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

// Rollback removes batches from offset to on. The table becomes incomplete if it then has no batch of a
// producer, but the log has older ones: a retry of that producer looks like a new batch.
func (ps *Producers) Rollback(to int64) {
	ps.end = min(ps.end, to)
	for id, p := range ps.byID {
		for p.n > 0 && p.window[p.n-1].end > to {
			p.n--
		}
		if p.n == 0 && !p.more {
			delete(ps.byID, id)
		}
		ps.empty = ps.empty || p.n == 0
	}
}

// IsIncomplete reports whether all known batches of a producer were truncated, and it had older ones. Its
// batches are refused until Restore gets a table made from the whole log.
func (ps *Producers) IsIncomplete() bool {
	if !ps.empty { // a fast path: a leader calls this at every step
		return false
	}
	for _, p := range ps.byID {
		if p.n == 0 {
			return true
		}
	}
	return false
}

// Restore ends IsIncomplete: whole is a table made from the whole log.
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
	ps.empty = false
}

// upTo returns the table as it was when the log ended at offset.
func (ps *Producers) upTo(offset int64) *Producers {
	c := &Producers{byID: make(map[int64]*producer, len(ps.byID)), end: ps.end, empty: ps.empty}
	for id, p := range ps.byID {
		one := *p
		c.byID[id] = &one
	}
	c.Rollback(offset)
	return c
}

// below returns a table of the producers that have known batches below offset.
func (ps *Producers) below(offset int64) *Producers {
	c := ps.upTo(offset)
	c.Restore(NewProducers())
	return c
}

// Align empties a stored table that does not match the log. After an unclean election the log may
// have other records, and all have to be observed again.
func (ps *Producers) Align(log Log) {
	if !ps.Matches(log) {
		*ps = *NewProducers()
	}
}

// Matches reports whether a stored table was made from the records that the log has now.
func (ps *Producers) Matches(log Log) bool {
	epoch, end := log.EndOffsetForEpoch(ps.epoch)
	return ps.end <= log.StartOffset() || epoch == ps.epoch && end >= ps.end
}

func lastSequence(h *batch.Header) int32 {
	return int32((int64(h.Producer.Sequence) + int64(h.LastOffsetDelta)) & sequenceMask)
}

func after(sequence int32) int32 { return int32((int64(sequence) + 1) & sequenceMask) }

// before compares two sequences that may have wrapped.
func before(a, b int32) bool {
	d := (int64(b) - int64(a)) & sequenceMask
	return d != 0 && d < 1<<30
}

// ActiveProducer is a producer whose repeated batches a partition recognises.
type ActiveProducer struct {
	ID           int64
	Epoch        int16
	LastSequence int32
}

// active returns the producers in the table, sorted.
func (ps *Producers) active() (all []ActiveProducer) {
	for _, id := range slices.Sorted(maps.Keys(ps.byID)) {
		p := ps.byID[id]
		if p.n == 0 {
			continue
		}
		a := ActiveProducer{ID: id, LastSequence: p.window[p.n-1].last}
		if isClient(id) {
			a.ID, a.Epoch = clientOf(id)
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
