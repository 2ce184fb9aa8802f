package drain

import "cistern/gossip/base/invariant"

// proof is the newest range of records that the centre has acknowledged. It is stored beside the cursors, and no decision
// depends on it. So it can check them: see package invariant.
type proof struct {
	_msgpack struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	From, To int64
	Epoch    int32 // the highest leader epoch of the records
	Producer int64
}

// IsZero lets msgpack leave an empty proof out.
func (p proof) IsZero() bool { return p == proof{} }

// covers reports whether the log has one of the proven records at an offset in [from, to). A log with a record of the same
// epoch has the same records up to there.
func (p proof) covers(log Log, from, to int64) bool {
	from, to = max(from, p.From), min(to, p.To)
	if from >= to {
		return false
	}
	epoch, end := log.EndOffsetForEpoch(p.Epoch)
	return epoch == p.Epoch && from < end
}

// store copies the flow's cursor to the stored record, with the proof that it gives. The caller holds f.mu.
func (f *flow) store() {
	c := &f.cursor
	f.stored.Cursor = *c
	f.stored.Position = min(c.Position, f.end) // the centre may have more: see checkPosition
	isNewer := c.LogEpoch > f.proof.Epoch || c.LogEpoch == f.proof.Epoch && c.Position > f.proof.To
	if isNewer && c.IsOpened() && !c.IsUnacknowledged() {
		f.proof = proof{From: max(f.from, c.Base, c.First), To: c.Position, Epoch: c.LogEpoch, Producer: c.Producer}
	}
}

// dropProof is called if the centre has lost records, or is another one.
func (p *partition) dropProof() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.proof = proof{}
}

// assertCursor checks that a flow does not begin behind the proof. A flow in doubt may, if it has sent these records itself:
// it looks its position up first.
func (f *flow) assertCursor() {
	c, k := &f.cursor, f.proof
	if !(c.InDoubt && c.Producer == k.Producer) && k.covers(f.log, c.reached(), f.end) {
		invariant.Cursor.Violated("%s: a cursor is at offset %d, but the centre has acknowledged offsets %d to %d", f.id, c.Position, k.From, k.To-1)
	}
}

// assertProducer checks that the centre does not have records of a piece under another producer id.
func (f *flow) assertProducer(first, next int64) {
	f.mu.Lock()
	k := f.proof
	f.mu.Unlock()
	if f.cursor.Producer != k.Producer && k.covers(f.log, first, next) {
		invariant.OneProducer.Violated("%s: offsets %d to %d are sent with producer id %d, but the centre has offsets %d to %d with %d",
			f.id, first, next-1, f.cursor.Producer, k.From, k.To-1, k.Producer)
	}
}

// assertValid checks that the next drainer will accept a record. p.mu is not held: the partition takes it while it panics.
func (p *partition) assertValid(r *checkpoint) {
	if err := r.validate(); err != nil {
		invariant.Cursor.Violated("%s: %v", p.id, err)
	}
}
