package drain

import (
	"sync"
	"time"

	"cistern/bridge/status"
)

// Rates are averaged over the last rateSpans complete spans, so they stay steady even if a slow link sends
// only one large batch every few seconds.
const (
	rateSpan  = 3 // seconds
	rateSpans = 10
)

// meter counts the records and bytes sent, both in total and per time span.
type meter struct {
	mu    sync.Mutex
	total status.Throughput
	spans [rateSpans + 1]span // includes the current, incomplete span
}

type span struct{ at, records, bytes int64 }

func (m *meter) add(now time.Time, records, bytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.total.Records += records
	m.total.Bytes += bytes
	at := now.Unix() / rateSpan
	s := &m.spans[at%int64(len(m.spans))]
	if s.at != at {
		*s = span{at: at}
	}
	s.records += records
	s.bytes += bytes
}

func (m *meter) read(now time.Time) status.Throughput {
	m.mu.Lock()
	defer m.mu.Unlock()
	var records, bytes, oldest int64
	for _, s := range m.spans {
		if age := now.Unix()/rateSpan - s.at; age >= 1 && age <= rateSpans {
			records += s.records
			bytes += s.bytes
			oldest = max(oldest, age)
		}
	}
	t := m.total
	if oldest > 0 {
		t.RecordsPerSecond = float64(records) / float64(oldest*rateSpan)
		t.BytesPerSecond = float64(bytes) / float64(oldest*rateSpan)
	}
	return t
}
