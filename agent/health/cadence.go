package health

import (
	"sync"
	"time"

	"cistern/agent/api"
)

// CadenceMeter determines the Cadence of a counter. The zero value is ready to use. It is safe for
// concurrent use.
type CadenceMeter struct {
	mu       sync.Mutex
	last     int64
	set      bool
	arrivals []time.Time // the most recent times at which the counter increased, oldest first
}

const (
	steadyArrivals = 4 // so that someone sending a few test messages does not count as steady
	minArrivalGap  = 4 * time.Second
	maxArrivalGap  = time.Minute
	sporadicFor    = 2 * time.Minute
)

// Update records the counter's value and returns its cadence. It should be called every few seconds.
func (m *CadenceMeter) Update(now time.Time, count int64) api.Cadence {
	m.mu.Lock()
	defer m.mu.Unlock()
	hasGrown := m.set && count > m.last
	m.last = count
	m.set = true
	if n := len(m.arrivals); hasGrown && (n == 0 || now.Sub(m.arrivals[n-1]) >= minArrivalGap) {
		m.arrivals = append(m.arrivals[max(0, n+1-steadyArrivals):], now)
	}
	if len(m.arrivals) == 0 {
		return api.Silent
	}
	latest := m.arrivals[len(m.arrivals)-1]
	silence := now.Sub(latest)
	gap := latest.Sub(m.arrivals[0]) / (steadyArrivals - 1)
	switch {
	case len(m.arrivals) == steadyArrivals && gap <= maxArrivalGap && silence <= 2*gap:
		return api.Steady
	case silence <= sporadicFor:
		return api.Sporadic
	}
	return api.Silent
}
