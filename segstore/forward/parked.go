package forward

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
)

// ParkedPrefix is the name prefix of the streams that hold parked batches. Every stream can have one such
// companion, in the same lane and with the same partitions.
const ParkedPrefix = metadata.ParkedPrefix

func parkedID(p metadata.PartitionID) metadata.PartitionID {
	return metadata.PartitionID{Stream: ParkedPrefix + p.Stream, Partition: p.Partition}
}

// findParked creates a route for each partition that has a parked log.
func (f *Forwarder) findParked() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, log := range f.cfg.Store.Logs() {
		id := log.Partition()
		var parked bool
		if id.Stream, parked = strings.CutPrefix(id.Stream, ParkedPrefix); parked {
			f.addRoute(id)
		}
	}
}

// park appends items to the parked log.
func (r *route) park(items []*Item) {
	results := make([]Parked, len(items))
	report := func() { r.step(func(q *Queue, now time.Time) *Effects { return q.Parked(now, results) }) }
	log, err := r.f.openParked(r.id)
	if err != nil {
		r.f.log.Error("forward: the parked log can't be created", "partition", r.id, "error", err)
		for i := range results {
			results[i].Err = err
		}
		report()
		return
	}
	r.mu.Lock()
	r.log = log
	closed := r.closed
	r.mu.Unlock()
	if closed { // all items have already been completed
		return
	}
	g := &segstore.Group{Entries: make([]segstore.Entry, len(items))}
	for i, it := range items {
		g.Entries[i] = segstore.Entry{Log: log, Batch: it.Data}
	}
	g.Done = func(g *segstore.Group) {
		for i, e := range g.Entries {
			results[i] = Parked{Base: e.BaseOffset, Err: e.Err}
		}
		report()
	}
	r.f.cfg.Store.Submit(g)
}

// openParked returns a partition's parked log, creating it if necessary.
func (f *Forwarder) openParked(id metadata.PartitionID) (*segstore.Log, error) {
	p := parkedID(id)
	if log := f.cfg.Store.Log(p); log != nil {
		return log, nil
	}
	stream, known := f.Stream(id.Stream)
	if !known {
		return nil, fmt.Errorf("%s: %w", id, segstore.ErrUnknownStream)
	}
	c := metadata.DefaultStreamConfig(p.Stream)
	c.Partitions, c.Lane, c.FirstTarget, c.SiteOnly = stream.Partitions, stream.Lane, stream.FirstTarget, stream.SiteOnly
	c.RetentionTime, c.RetentionBytes, c.WhenFull = 0, 0, metadata.Reject // records stay until they are handed over
	if err := f.cfg.Store.PutStream(c); err != nil {
		return nil, err
	}
	if log := f.cfg.Store.Log(p); log != nil {
		return log, nil
	}
	return nil, fmt.Errorf("%s: %w", p, segstore.ErrUnknownStream)
}

// readBack reads the next batches from the parked log into buf and returns it.
func (r *route) readBack(buf []byte) []byte {
	r.mu.Lock()
	from, log := r.readFrom, r.log
	r.mu.Unlock()
	if r.f.mustWaitForOlder(from < r.inheritedEnd) {
		r.step(func(q *Queue, now time.Time) *Effects { return q.ReadBack(now, nil, errOlderFirst) })
		return buf
	}
	batches, err := log.Read(from, buf[:0], MaxReadBytes)
	var corrupt *segstore.CorruptError
	switch {
	case errors.As(err, &corrupt):
		r.f.log.Error("forward: the parked log is damaged", "partition", r.id, "error", err)
		r.f.cfg.Store.AddLoss(log.Partition(), corrupt.FirstOffset, corrupt.LastOffset)
		r.step(func(q *Queue, now time.Time) *Effects { return q.Lost(now, corrupt.LastOffset+1) })
	case errors.Is(err, segstore.ErrOffsetOutOfRange):
		r.step(func(q *Queue, now time.Time) *Effects { return q.Lost(now, log.StartOffset()) })
	default:
		r.step(func(q *Queue, now time.Time) *Effects { return q.ReadBack(now, batches, err) })
	}
	return batches
}

// storePosition stores the position in the parked log. It is normally enough for it to become durable with a
// later commit, since the leader deduplicates resent batches. Once all batches have been handed over, it is
// synced immediately, because the leader may later forget the producer ID.
func (r *route) storePosition() {
	pos, end := r.q.Position()
	r.log.Release(pos)
	r.f.cfg.Store.State().Put(positionKey(r.id), encodePosition(pos, r.q.Remap()))
	if pos == end {
		r.f.jobs.add(func() {
			if err := r.syncPosition(); err != nil {
				r.f.log.Warn("forward: the position in the parked log is not durable yet", "partition", r.id, "error", err)
			}
		})
	}
}

// syncPosition makes the position in the parked log and the Remap durable.
func (r *route) syncPosition() error {
	r.mu.Lock()
	pos, _ := r.q.Position()
	value := encodePosition(pos, r.q.Remap())
	r.mu.Unlock()
	return r.f.cfg.Store.State().PutSync(positionKey(r.id), value)
}

// PositionKeys is the prefix of the keys in [segstore.State] that hold the positions in parked logs.
const PositionKeys = "parked/"

func positionKey(p metadata.PartitionID) string { return PositionKeys + p.String() }

const positionLen = 32

func encodePosition(pos int64, r Remap) (b []byte) {
	for _, v := range []int64{pos, r.From, r.To, r.Producer} {
		b = binary.BigEndian.AppendUint64(b, uint64(v))
	}
	return b
}

// loadPosition returns the position in a parked log and its Remap. If none is stored, the position is the
// start of the log, and the leader deduplicates the batches it already has.
func loadPosition(state *segstore.State, log *segstore.Log) (pos int64, r Remap) {
	id := log.Partition()
	id.Stream = strings.TrimPrefix(id.Stream, ParkedPrefix)
	if b := state.Get(positionKey(id)); len(b) == positionLen {
		at := func(i int) int64 { return int64(binary.BigEndian.Uint64(b[8*i:])) }
		pos, r = at(0), Remap{From: at(1), To: at(2), Producer: at(3)}
	}
	return min(max(pos, log.StartOffset()), log.EndOffset()), r
}
