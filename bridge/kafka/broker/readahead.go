package broker

import (
	"context"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
)

// A client that is catching up will next ask for the records that follow the ones it just received. Those are
// read and verified while the previous response is being written and decoded, at the cost of a second buffer
// for that client.
const (
	readAheadTTL      = 250 * time.Millisecond // how long prefetched records are kept; slower clients get no read-ahead
	maxReadAheadBytes = maxRecordsBytes / 2    // read-ahead is disabled while responses use more memory than this
)

// next returns the fetch that the client is expected to send after f.
func (f *fetch) next() *fetch {
	a := &fetch{server: f.server, client: f.client, principal: f.principal, maxBytes: f.maxBytes, version: f.version}
	var served []*partitionResult // these go last, as in a fetch session
	for _, p := range f.partitions {
		x := &partitionResult{fetchPartition: &fetchPartition{id: p.id, offset: p.next, maxBytes: p.maxBytes}, log: p.log, next: p.next}
		if p.bytes > 0 {
			served = append(served, x)
		} else {
			a.partitions = append(a.partitions, x)
		}
	}
	a.partitions = append(a.partitions, served...)
	return a
}

// readAhead waits until start is closed, reads the records for f, and offers f to the client's next request.
// It closes offer before returning.
func (f *fetch) readAhead(ctx context.Context, start <-chan struct{}, offer chan<- *fetch) {
	defer close(offer)
	if chans.Await(ctx, start) != nil {
		return
	}
	if f.read(ctx); f.records == nil {
		return
	}
	select {
	case offer <- f:
		return
	case <-time.After(readAheadTTL):
	case <-ctx.Done():
	}
	f.server.memory.release(f.records, f.memory)
}

// adopt takes over the records that were read ahead into a, provided that the client asked for all of them
// and is allowed to read them. Otherwise it frees them and returns false. a may be nil.
func (f *fetch) adopt(a *fetch) bool {
	if a == nil {
		return false
	}
	ahead := make(map[metadata.PartitionID]*partitionResult, len(a.partitions))
	for _, x := range a.partitions {
		ahead[x.id] = x
	}
	hasRecords := !a.failed && a.bytes > 0
	enough := a.full || a.bytes >= f.minBytes
	sameRequest := a.version == f.version && a.maxBytes == f.maxBytes && len(a.partitions) == len(f.partitions)
	fits := hasRecords && enough && sameRequest
	for _, p := range f.partitions {
		x := ahead[p.id]
		sameRange := x != nil && x.offset == p.offset && x.maxBytes == p.maxBytes
		fits = fits && p.log != nil && sameRange
	}
	if !fits {
		f.server.memory.release(a.records, a.memory)
		return false
	}
	for _, p := range f.partitions {
		x := ahead[p.id]
		p.start = x.start
		p.highWatermark = x.highWatermark
		p.next = x.next
		p.records = x.records
		p.bytes = x.bytes
	}
	f.records = a.records
	f.memory = a.memory
	f.bytes = a.bytes
	f.full = a.full
	return true
}
