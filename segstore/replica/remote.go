package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// Limits of reading from other gateways.
const (
	openWait       = 5 * time.Second  // how long SiteLog waits for the first answer of another gateway, once for each log
	readWait       = 10 * time.Second // how long a read from other gateways may take
	logKept        = 30 * time.Second // how long a log without watchers is kept up to date
	sourceAvoid    = 10 * time.Second // how long a gateway that did not answer gets no requests, unless metadata changes
	prefetchMax    = 1 << 20          // bytes of prefetched records of all logs; one batch may exceed it
	prefetchLogMax = 64 << 10         // of one log
)

var errBehind = errors.New("its replica is behind")

// remote has the logs that subscribers here read. It polls another gateway for each log without an in-sync replica here.
// Each of these gateways gets one session for all partitions.
type remote struct {
	m *Manager

	mu          sync.Mutex
	logs        map[metadata.PartitionID]*SiteLog
	polls       map[metadata.NodeID]*sourcePoll
	prefetching map[*SiteLog]struct{} // logs that may have prefetched records
}

// sourcePoll is the session with one gateway.
type sourcePoll struct {
	session requester
	outside []*SiteLog // logs that the last answer has taken out of the session

	// remote.mu guards these fields:
	logs   map[metadata.PartitionID]requestedLog
	cancel context.CancelFunc // ends the open request
	isOld  bool               // a log is missing in the session
}

// requestedLog is a log with the offset of its last request.
type requestedLog struct {
	*SiteLog
	offset int64
}

func newRemote(m *Manager) *remote {
	return &remote{m: m, logs: map[metadata.PartitionID]*SiteLog{}, polls: map[metadata.NodeID]*sourcePoll{},
		prefetching: map[*SiteLog]struct{}{}}
}

func (r *remote) log(id metadata.PartitionID) (*SiteLog, error) {
	switch image := r.m.Image(); {
	case image.Index == 0:
		return nil, fmt.Errorf("%s: %w: this gateway has no metadata of its site yet", id, ErrUnreachable)
	case image.Partition(id) == nil:
		return nil, fmt.Errorf("%s: %w", id, segstore.ErrUnknownStream)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	l := r.logs[id]
	if l == nil {
		l = &SiteLog{m: r.m, id: id, created: r.m.now(), known: make(chan struct{}), watchers: map[chan struct{}]func(){}, avoided: map[metadata.NodeID]time.Duration{}}
		r.logs[id] = l
		l.update()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.used = r.m.now()
	return l, nil
}

// hasWatchers reports whether subscribers here read a partition.
func (r *remote) hasWatchers(id metadata.PartitionID) bool {
	r.mu.Lock()
	l := r.logs[id]
	r.mu.Unlock()
	if l == nil {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.watchers) > 0
}

// changed is called when metadata has changed. All gateways get requests again.
func (r *remote) changed() {
	r.mu.Lock()
	for _, l := range r.logs {
		l.mu.Lock()
		clear(l.avoided)
		l.mu.Unlock()
	}
	r.mu.Unlock()
	r.update()
}

// update removes logs that have not been used for a while. For each of the others it makes sure that the right gateway
// is polled.
func (r *remote) update() {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.logs, func(_ metadata.PartitionID, l *SiteLog) bool { return l.isUnused() })
	for _, l := range r.logs {
		l.update()
		n := l.source()
		if n == metadata.NoNode {
			continue
		}
		p := r.polls[n]
		switch {
		case p == nil:
			p = &sourcePoll{}
			if r.m.background(func(ctx context.Context) { r.poll(ctx, n, p) }) {
				r.polls[n] = p
			}
		case p.cancel != nil && p.logs[l.id].SiteLog != l:
			p.isOld = true
			p.cancel()
		}
	}
}

func (l *SiteLog) isUnused() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.watchers) == 0 && l.m.now()-l.used > logKept
}

// source returns the gateway to poll, or NoNode if the replica here is in sync or no gateway answers.
func (l *SiteLog) source() metadata.NodeID {
	l.mu.Lock()
	inSync := l.inSync
	l.mu.Unlock()
	if inSync {
		return metadata.NoNode
	}
	if all := l.sources(); len(all) > 0 {
		return all[0]
	}
	return metadata.NoNode
}

// sources returns the gateways that have the records, the best first: the leader, then others in sync.
func (l *SiteLog) sources() []metadata.NodeID {
	image := l.m.Image()
	all, _ := l.m.others(l.id)
	if state := image.Partition(l.id); state != nil {
		if i := slices.Index(all, state.Leader); i > 0 {
			all = slices.Insert(slices.Delete(all, i, i+1), 0, state.Leader)
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.m.now()
	return slices.DeleteFunc(all, func(n metadata.NodeID) bool { return l.avoided[n] > now })
}

func (l *SiteLog) avoid(n metadata.NodeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.avoided[n] = l.m.now() + sourceAvoid
}

// poll requests changes from a gateway, until no log needs them.
func (r *remote) poll(ctx context.Context, n metadata.NodeID, p *sourcePoll) {
	for {
		polling, cancel := context.WithCancel(ctx)
		request := r.request(n, p, cancel)
		if request == nil || ctx.Err() != nil {
			cancel()
			return
		}
		a, err := r.m.cfg.Peers.Read(polling, r.m.Image().Members[n], request)
		isInterrupted := polling.Err() != nil
		cancel()
		switch {
		case err == nil:
			r.handleAnswer(n, p, a)
		case isInterrupted:
			p.session.reset()
		default:
			p.session.reset()
			r.m.log.Debug("a gateway does not send records to subscribers here; trying others", "gateway", r.m.Image().NameOf(n), "error", err)
			for _, l := range p.logs {
				l.avoid(n)
			}
			r.update()
		}
	}
}

// request returns the next request to a gateway. If there is none, the poll has ended.
func (r *remote) request(n metadata.NodeID, p *sourcePoll, cancel context.CancelFunc) *ReadRequest {
	self, _ := r.m.Self()
	r.mu.Lock()
	defer r.mu.Unlock()
	if p.isOld {
		p.session.reset()
	}
	for _, l := range p.outside {
		r.prefetching[l] = struct{}{}
	}
	request := &ReadRequest{Node: self, MaxBytes: r.prefetchRoom()}
	request.Session, request.MaxWait = p.session.begin(r.m.now())
	if self == metadata.NoNode { // the other gateway keeps sessions by node
		request.Session = NoFetchSession
	}
	due := p.outside
	p.outside, p.cancel, p.isOld = nil, cancel, false
	if request.Session.ID == 0 {
		due, p.logs = slices.Collect(maps.Values(r.logs)), map[metadata.PartitionID]requestedLog{}
	}
	for _, l := range due {
		if l.source() != n {
			delete(p.logs, l.id)
			continue
		}
		next := l.next()
		p.logs[l.id] = requestedLog{l, next.Offset}
		request.Partitions = append(request.Partitions, next)
	}
	if len(p.logs) == 0 {
		delete(r.polls, n)
		return nil
	}
	return request
}

// prefetchRoom returns the bytes that may still be prefetched. r.mu is held.
func (r *remote) prefetchRoom() int {
	room := prefetchMax
	for l := range r.prefetching {
		bytes := l.prefetchedBytes()
		if bytes == 0 || r.logs[l.id] != l {
			delete(r.prefetching, l)
		}
		room -= bytes
	}
	return room
}

func (l *SiteLog) prefetchedBytes() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.prefetched)
}

// next returns the log's part of the next request. The answer comes when the high watermark has moved, and has the
// new records.
func (l *SiteLog) next() ReadFrom {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := ReadFrom{Partition: l.id, Offset: l.hw, HighWatermark: l.hw, MaxBytes: max(0, prefetchLogMax-len(l.prefetched))}
	select {
	case <-l.known:
	default:
		f.HighWatermark, f.MaxBytes = -1, 0 // request the bounds at once
	}
	return f
}

func (r *remote) handleAnswer(n metadata.NodeID, p *sourcePoll, a *ReadAnswer) {
	p.session.answered(a.SessionID)
	failed := false
	for i := range a.Partitions {
		x := &a.Partitions[i]
		l, ok := p.logs[x.Partition]
		if !ok {
			continue
		}
		p.outside = append(p.outside, l.SiteLog)
		if x.Err == nil || errors.Is(x.Err, ErrOffsetOutOfRange) || errors.Is(x.Err, ErrCorrupt) { // readers continue behind lost records
			l.handleResult(x, l.offset)
			continue
		}
		failed = true
		l.avoid(n)
	}
	if failed {
		r.update()
	}
}

// handleResult takes bounds and records from another gateway. offset is the requested one.
func (l *SiteLog) handleResult(x *ReadResult, offset int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isHere {
		return
	}
	if end := endOffset(x.Records); end > offset {
		if l.prefetchedEnd != offset {
			l.prefetched = nil
		}
		l.prefetched, l.prefetchedEnd = append(l.prefetched, x.Records...), end
	}
	l.setBounds(x.LogStart, x.HighWatermark)
	l.notify()
}

// endOffset returns the offset behind the last of some batches, 0 without batches.
func endOffset(batches []byte) (end int64) {
	for len(batches) > 0 {
		h, err := batch.ParseHeader(batches)
		if err != nil || h.Size() > len(batches) {
			return 0
		}
		end, batches = h.NextOffset(), batches[h.Size():]
	}
	return end
}

// readRemote reads records from the first gateway that has them.
func (l *SiteLog) readRemote(offset int64, buf []byte, sizeMax int) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), readWait)
	defer cancel()
	failed := fmt.Errorf("%s: %w from a gateway with a replica", l.id, ErrUnreachable)
	sizeMax = max(1, sizeMax)
	request := &ReadRequest{Session: NoFetchSession, MaxBytes: sizeMax, Partitions: []ReadFrom{{Partition: l.id, Offset: offset, HighWatermark: -1, MaxBytes: sizeMax}}}
	for _, n := range l.sources() {
		a, err := l.m.cfg.Peers.Read(ctx, l.m.Image().Members[n], request)
		if err == nil && len(a.Partitions) != 1 {
			err = errors.New("its answer lacks the partition")
		}
		if err != nil {
			l.avoid(n)
			failed = fmt.Errorf("gateway %s: %w", l.m.Image().NameOf(n), err)
			continue
		}
		x := &a.Partitions[0]
		switch {
		case x.Err == nil && len(x.Records) > 0:
			l.mu.Lock()
			l.setBounds(x.LogStart, x.HighWatermark)
			l.mu.Unlock()
			return append(buf, x.Records...), nil
		case errors.Is(x.Err, ErrCorrupt) && x.Resume > offset:
			return buf, &segstore.CorruptError{Stream: l.id.Stream, Partition: l.id.Partition, FirstOffset: offset, LastOffset: x.Resume - 1, Cause: x.Err}
		case errors.Is(x.Err, ErrOffsetOutOfRange) && x.LogStart > offset:
			l.mu.Lock()
			l.setBounds(x.LogStart, x.HighWatermark)
			l.mu.Unlock()
			return buf, fmt.Errorf("%s, offset %d: %w", l.id, offset, segstore.ErrOffsetOutOfRange)
		case errors.Is(x.Err, ErrUnknownPartition):
			l.avoid(n)
		}
		failed = fmt.Errorf("gateway %s does not have the records now: %w", l.m.Image().NameOf(n), cmp.Or(x.Err, errBehind))
	}
	return buf, failed
}
