package sinktest

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"cistern/bridge/drain"
)

// State is an in-memory drain.State.
type State struct {
	// Step is called before and after each write. If the first call returns an error, nothing is written.
	Step func() error

	mu      sync.Mutex
	durable map[string][]byte
	latest  map[string][]byte
}

// NewState returns an empty state.
func NewState() *State {
	return &State{durable: map[string][]byte{}, latest: map[string][]byte{}, Step: func() error { return nil }}
}

// Get implements drain.State.
func (s *State) Get(key string) []byte { s.mu.Lock(); defer s.mu.Unlock(); return s.latest[key] }

// Put implements drain.State.
func (s *State) Put(key string, value []byte) {
	if s.Step() != nil {
		return
	}
	s.mu.Lock()
	s.latest[key] = value
	s.mu.Unlock()
	_ = s.Step()
}

// PutSync implements drain.State.
func (s *State) PutSync(key string, value []byte) error {
	if err := s.Step(); err != nil {
		return err
	}
	s.mu.Lock()
	s.latest[key] = value
	s.durable[key] = value
	s.mu.Unlock()
	return s.Step()
}

// Survive returns the state as it would be after a crash. It contains the values written by PutSync and, if
// keepPuts is set, those written by Put.
func (s *State) Survive(keepPuts bool) *State {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := NewState()
	n.durable = maps.Clone(s.durable)
	n.latest = maps.Clone(s.durable)
	if keepPuts {
		n.latest = maps.Clone(s.latest)
	}
	return n
}

// DLQ is an in-memory drain.DLQ.
type DLQ struct {
	mu      sync.Mutex
	batches map[string]drain.DeadLetter // by name; see Names
}

// Add implements drain.DLQ.
func (d *DLQ) Add(p drain.DeadLetter) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.batches == nil {
		d.batches = map[string]drain.DeadLetter{}
	}
	p.Batch = slices.Clone(p.Batch)
	d.batches[fmt.Sprintf("%s@%d-%d %s", p.Partition, p.FirstOffset, p.LastOffset, p.Reason)] = p
	return nil
}

// Names returns the partition, offsets and reason of each dead-lettered batch, such as "s/0@10-19 REASON".
func (d *DLQ) Names() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Sorted(maps.Keys(d.batches))
}

// Get returns the batch with the given name; see Names.
func (d *DLQ) Get(name string) drain.DeadLetter {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.batches[name]
}
