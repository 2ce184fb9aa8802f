package health

import (
	"sync"
	"time"
)

const (
	rateWindow  = 30 * time.Second // the period over which a rate is averaged
	rateSpacing = 2 * time.Second  // minimum time between samples
)

// rateMeter computes a counter's rate from samples of its value. The zero value is ready to use.
type rateMeter struct {
	mu      sync.Mutex
	samples []rateSample // oldest first
}

type rateSample struct {
	at    time.Time
	count int64
}

// update records the counter's current value and returns the average rate over the last rateWindow.
func (m *rateMeter) update(now time.Time, count int64) (perSecond float64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for len(m.samples) > 1 && now.Sub(m.samples[1].at) >= rateWindow {
		m.samples = m.samples[1:]
	}
	if n := len(m.samples); n == 0 || now.Sub(m.samples[n-1].at) >= rateSpacing {
		m.samples = append(m.samples, rateSample{now, count})
	}
	first := m.samples[0]
	if took := now.Sub(first.at).Seconds(); took > 0 {
		return float64(max(0, count-first.count)) / took // the count drops when a source moves to another gateway
	}
	return 0
}
