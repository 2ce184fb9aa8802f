package broker

import (
	"context"
	"time"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// A client that catches up asks for the records behind those that it has just got. They are read and checked while the
// response before them is written, and while the client decodes it. Price: a second buffer for such a client.
const (
	aheadTime     = 250 * time.Millisecond // records wait this long for their request; slower clients get none
	maxAheadBytes = maxRecordsBytes / 2    // nothing is read ahead while responses use more memory
)

// next returns the fetch that the client is expected to send after f.
func (f *fetch) next() *fetch {
	a := &fetch{server: f.server, client: f.client, holder: f.holder, maxBytes: f.maxBytes, version: f.version}
	var served []*fetched // come last, as in a session
	for _, p := range f.all {
		x := &fetched{fetchPartition: &fetchPartition{id: p.id, offset: p.next, maxBytes: p.maxBytes}, log: p.log, next: p.next}
		if p.bytes > 0 {
			served = append(served, x)
		} else {
			a.all = append(a.all, x)
		}
	}
	a.all = append(a.all, served...)
	return a
}

// readAhead reads the records of f when start is closed, and offers f to the client's next request. It closes offer at the end.
func (f *fetch) readAhead(ctx context.Context, start <-chan struct{}, offer chan<- *fetch) {
	defer close(offer)
	if retry.Await(ctx, start) != nil {
		return
	}
	if f.read(ctx); f.records == nil {
		return
	}
	select {
	case offer <- f:
		return
	case <-time.After(aheadTime):
	case <-ctx.Done():
	}
	f.server.memory.give(f.records, f.memory)
}

// adopt makes the records that were read ahead those of f, if the client has asked for all of them, and may have them.
// Otherwise it frees them, and returns false. a may be nil.
func (f *fetch) adopt(a *fetch) bool {
	if a == nil {
		return false
	}
	ahead := make(map[metadata.PartitionID]*fetched, len(a.all))
	for _, x := range a.all {
		ahead[x.id] = x
	}
	fits := !a.failed && a.bytes > 0 && (a.full || a.bytes >= f.minBytes) &&
		a.version == f.version && a.maxBytes == f.maxBytes && len(a.all) == len(f.all)
	for _, p := range f.all {
		x := ahead[p.id]
		fits = fits && p.log != nil && x != nil && x.offset == p.offset && x.maxBytes == p.maxBytes
	}
	if !fits {
		f.server.memory.give(a.records, a.memory)
		return false
	}
	for _, p := range f.all {
		x := ahead[p.id]
		p.start, p.highWatermark, p.next, p.records, p.bytes = x.start, x.highWatermark, x.next, x.records, x.bytes
	}
	f.records, f.memory, f.bytes, f.full = a.records, a.memory, a.bytes, a.full
	return true
}
