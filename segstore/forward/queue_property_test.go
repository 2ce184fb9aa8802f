package forward

import (
	"fmt"
	"testing"
	"time"
)

// Under random leader, network and disk failures, the leader gets each record at most once and in order, and
// it gets every acknowledged record.
func TestExactlyOnceInOrder(t *testing.T) {
	var all Counts
	rejected := 0
	for seed := range uint64(150) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			m := newModel(t, seed)
			var events []func() // events are repeated in the list to weight them
			for i, event := range m.events() {
				for range []int{1, 2, 4}[m.rng.IntN(3)] * eventWeights[i] {
					events = append(events, event)
				}
			}
			for range 500 {
				events[m.rng.IntN(len(events))]()
			}
			m.finish()
			m.check()
			rejected += m.rejected
			all = add(all, add(m.counts, m.q.Counts()))
		})
	}
	if all.Resent == 0 || all.Unproven == 0 || rejected == 0 {
		t.Errorf("a count is 0, so the test has not covered everything: %+v, %d rejected", all, rejected)
	}
	t.Logf("%+v", all)
}

// eventWeights holds the relative frequency of each event in model.events.
var eventWeights = [...]int{8, 12, 8, 4, 2, 2, 1, 1}

// events returns the events to choose from at random.
func (m *model) events() []func() {
	return []func(){
		m.submit,
		m.deliver,
		m.respond,
		func() {
			m.now = m.now.Add(time.Duration(m.rng.IntN(120)) * time.Millisecond)
			m.apply(m.q.Tick(m.now))
		},
		m.elect,
		func() { m.apply(m.q.Changed(m.now, false)) },
		m.forget,
		func() {
			if m.rng.IntN(4) == 0 {
				m.restart()
			}
		},
	}
}
