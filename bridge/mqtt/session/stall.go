package session

import (
	"time"
)

// stallTime is how long a table write may take before it is considered stalled.
const stallTime = 500 * time.Millisecond

// markStalled records that the table is not accepting writes. d.mu must be held.
func (d *Durable) markStalled() {
	if d.stalledAt.IsZero() {
		d.stalledAt = time.Now()
	}
}

// watchWrite calls markStalled after stallTime, unless the returned function is called first.
func (d *Durable) watchWrite() (end func()) {
	done := false
	timer := time.AfterFunc(d.c.Table.Timeout(stallTime), func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		if !done {
			d.markStalled()
		}
	})
	return func() {
		timer.Stop()
		d.mu.Lock()
		defer d.mu.Unlock()
		done = true
	}
}
