package drain

import "cistern/gossip/base/invariant"

// ackedRange is the most recent range of records that the upstream has acknowledged. It is stored alongside the
// cursors but never influences a decision, which makes it an independent check on them (see package
// invariant).
type ackedRange struct {
	_msgpack struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	From     int64    `msgpack:"from"`
	To       int64    `msgpack:"to"`
	Epoch    int32    `msgpack:"epoch"` // the highest leader epoch of the records
	Producer int64    `msgpack:"producer"`
}

// IsZero lets msgpack omit an empty range.
func (r ackedRange) IsZero() bool { return r == ackedRange{} }

// covers reports whether log contains any of the acknowledged records at an offset in [from, to). Two logs
// that have a record of the same epoch at the same offset are identical up to that offset.
func (r ackedRange) covers(log Log, from, to int64) bool {
	from, to = max(from, r.From), min(to, r.To)
	if from >= to {
		return false
	}
	epoch, end := log.EndOffsetForEpoch(r.Epoch)
	return epoch == r.Epoch && from < end
}

// store copies the flow's cursor into the checkpoint and updates the partition's last acknowledged range from
// it. The caller holds f.mu.
func (f *flow) store() {
	c := &f.cursor
	f.stored.Cursor = *c
	if c.Position > f.end { // see checkPosition
		f.stored.Position = f.end
		f.fork = f.fork.withCursor(f.asRange()) // in the same write, because the anchor is already past the missing records
	}
	newer := c.LogEpoch > f.lastAcked.Epoch || (c.LogEpoch == f.lastAcked.Epoch && c.Position > f.lastAcked.To)
	if newer && c.IsOpened() && !c.IsUnacknowledged() {
		f.lastAcked = ackedRange{From: max(f.from, c.Base, c.First), To: c.Position, Epoch: c.LogEpoch, Producer: c.Producer}
	}
}

// clearLastAcked forgets the last acknowledged range. It is called when the upstream has lost records or has been
// replaced.
func (p *partition) clearLastAcked() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastAcked = ackedRange{}
}

// assertCursor checks that a flow does not start before the end of the last acknowledged range. The exception
// is a flow in doubt that sent those records itself, since it looks up its position first.
func (f *flow) assertCursor() {
	c := &f.cursor
	k := f.lastAcked
	if !(c.InDoubt && c.Producer == k.Producer) && k.covers(f.log, c.reached(), f.end) {
		invariant.Cursor.Violated("%s: a cursor is at offset %d, but the upstream has acknowledged offsets %d to %d", f.id, c.Position, k.From, k.To-1)
	}
}

// assertProducer checks that the upstream does not already have any of the records [first, next) under a
// different producer ID.
func (f *flow) assertProducer(first, next int64) {
	f.mu.Lock()
	k := f.lastAcked
	f.mu.Unlock()
	if f.cursor.Producer != k.Producer && k.covers(f.log, first, next) {
		invariant.OneProducer.Violated("%s: offsets %d to %d are sent with producer ID %d, but the upstream has offsets %d to %d with %d",
			f.id, first, next-1, f.cursor.Producer, k.From, k.To-1, k.Producer)
	}
}

// assertValid checks that the next drainer will accept the checkpoint. The caller must not hold p.mu, because
// the partition acquires it while unwinding from a panic.
func (p *partition) assertValid(r *checkpoint) {
	if err := r.validate(); err != nil {
		invariant.Cursor.Violated("%s: %v", p.id, err)
	}
}
