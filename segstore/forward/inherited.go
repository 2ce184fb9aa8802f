package forward

import (
	"errors"
	"sync"
	"time"

	"cistern/segstore"
	"cistern/segstore/batch"
)

// A device moves to another gateway when its own goes down. The records that a gateway parked before going
// down are therefore older than any that the device has parked elsewhere since, and they are handed over
// first. This rule does not depend on clocks. Timestamps are only used to decide between two gateways that
// both have such records.

// Inherited describes the records that a gateway parked before its last restart and has not handed over yet.
type Inherited struct {
	Records int64
	LastAt  int64 // timestamp of the newest record, in Unix ms on that gateway's clock
}

// errOlderFirst pauses the handover of a parked log.
var errOlderFirst = errors.New("another gateway is handing over its older parked records first")

// inheritedTimeout is how long parked records wait for another gateway that is making no progress.
const inheritedTimeout = time.Minute

// lastTimestamp returns the timestamp of a log's last batch, or 0 if it can't be read.
func lastTimestamp(log *segstore.Log) int64 {
	raw, _ := log.Read(log.EndOffset()-1, nil, 1)
	h, err := batch.ParseHeader(raw)
	if err != nil {
		return 0
	}
	return h.MaxTimestamp
}

// Inherited returns this gateway's inherited records. Other gateways see the result through
// Config.InheritedElsewhere.
func (f *Forwarder) Inherited() (sum Inherited) {
	for _, r := range f.all() {
		r.mu.Lock()
		pos, _ := r.q.Position()
		if pos < r.inheritedEnd {
			sum = Inherited{sum.Records + r.inheritedEnd - pos, max(sum.LastAt, r.inheritedAt)}
		}
		r.mu.Unlock()
	}
	return sum
}

// handoverProgress detects when other gateways stop handing over their inherited records.
type handoverProgress struct {
	mu      sync.Mutex
	records int64
	since   time.Time
}

// isMoving reports whether the number of records has changed within inheritedTimeout.
func (p *handoverProgress) isMoving(records int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if records != p.records {
		p.records, p.since = records, time.Now()
	}
	return time.Since(p.since) < inheritedTimeout
}

// mustWaitForOlder reports whether a parked record has to wait for older ones on another gateway.
func (f *Forwarder) mustWaitForOlder(inherited bool) bool {
	if f.cfg.InheritedElsewhere == nil {
		return false
	}
	var own Inherited
	if inherited {
		own = f.Inherited()
	}
	records, hasOlder := int64(0), false
	for _, other := range f.cfg.InheritedElsewhere() {
		records += other.Records
		isOlder := !inherited || other.LastAt < own.LastAt
		hasOlder = hasOlder || other.Records > 0 && isOlder
	}
	return f.others.isMoving(records) && hasOlder
}
