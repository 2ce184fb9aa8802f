package sitelog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
)

// Limits for reading from other gateways.
const (
	openTimeout       = 5 * time.Second  // how long Open waits for the first remote response, once per log
	readTimeout       = 10 * time.Second // how long a read from other gateways may take
	logIdleTimeout    = 30 * time.Second // how long a log without watchers is kept up to date
	sourceBackoff     = 10 * time.Second // how long an unresponsive gateway is skipped, unless the metadata changes
	maxPrefetch       = 1 << 20          // prefetched bytes across all logs; a single batch may exceed it
	maxPrefetchPerLog = 64 << 10         // prefetched bytes per log
)

var errBehind = errors.New("its replica is behind")

// Replicas provides the local replicas and this gateway's view of the site. It is implemented by
// [replica.Manager].
type Replicas interface {
	Image() *metadata.Image
	Self() (metadata.NodeID, uint64)
	OtherReplicas(p metadata.PartitionID) (nodes []metadata.NodeID, known bool)
	Readable(p metadata.PartitionID) (log *segstore.Log, inSync bool)
	ReadCommitted(log *segstore.Log, offset int64, buf []byte, maxSize int) ([]byte, error)
	LastLate(p metadata.PartitionID) replica.OffsetRange
	IsThawing() bool
	LastLapse() (noticedAt time.Time, isRecent bool)
	ReadIndex(context.Context, metadata.PartitionID, func(metadata.NodeID, *replica.ReadResult)) (replica.ReadIndex, error)
	SetReaders(replica.Readers)
	Go(func(context.Context)) bool
}

// Peers is the subset of [replica.Peers] that is needed for reading.
type Peers interface {
	Read(ctx context.Context, to metadata.Member, r *replica.ReadRequest) (*replica.ReadResponse, error)
	RepairFetch(ctx context.Context, to metadata.Member, r *replica.RepairFetchRequest) (*replica.RepairFetchResponse, error)
}

// Config configures [Logs]. All fields are required.
type Config struct {
	Replicas Replicas
	Peers    Peers
	Logger   *slog.Logger
}

// Logs manages the logs that subscribers on this gateway read. For each log that has no in-sync local
// replica, it polls another gateway. It uses one session per remote gateway for all partitions.
type Logs struct {
	cfg     Config
	started time.Time
	waits   context.Context // canceled by StopWaiting
	cancel  context.CancelFunc

	mu          sync.Mutex // acquired before Log.mu
	logs        map[metadata.PartitionID]*Log
	polls       map[metadata.NodeID]*sourcePoll
	prefetching map[*Log]struct{} // logs that may have prefetched records
}

// sourcePoll is the state of the session with one remote gateway.
type sourcePoll struct {
	session  replica.FetchSessionHandler
	toRejoin []*Log // logs that the last response removed from the session

	// The following fields are guarded by Logs.mu.
	logs   map[metadata.PartitionID]requestedLog
	cancel context.CancelFunc // cancels the request in flight
	stale  bool               // a log is missing from the session
}

// requestedLog is a log and the offset in its last request.
type requestedLog struct {
	*Log
	offset int64
	epoch  int32 // Log.leaderEpoch at that time
}

// New creates a gateway's Logs and registers them as the readers of cfg.Replicas. They are kept up to date as
// long as cfg.Replicas is running.
func New(cfg Config) *Logs {
	r := &Logs{cfg: cfg, started: time.Now(), logs: map[metadata.PartitionID]*Log{}, polls: map[metadata.NodeID]*sourcePoll{},
		prefetching: map[*Log]struct{}{}}
	r.waits, r.cancel = context.WithCancel(context.Background())
	cfg.Replicas.SetReaders(r)
	return r
}

// StopWaiting ends all present and future waits for other gateways, as if those were unreachable. It is for a
// shutdown: each wait is short, but a subscriber may have many of them ahead.
func (l *Logs) StopWaiting() { l.cancel() }

func (l *Logs) log(id metadata.PartitionID) (*Log, error) {
	switch image := l.cfg.Replicas.Image(); {
	case image.Index == 0:
		return nil, fmt.Errorf("%s: %w: this gateway has no site metadata yet", id, replica.ErrUnreachable)
	case image.Partition(id) == nil:
		return nil, fmt.Errorf("%s: %w", id, segstore.ErrUnknownStream)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	log := l.logs[id]
	if log == nil {
		log = &Log{cfg: &l.cfg, id: id, waits: l.waits, created: time.Now(), hwKnown: make(chan struct{}),
			watchers: map[chan struct{}]func(){}, avoided: map[metadata.NodeID]time.Time{}}
		l.logs[id] = log
		log.update()
	}
	log.mu.Lock()
	defer log.mu.Unlock()
	log.lastUsed = time.Now()
	return log, nil
}

// HasWatchers reports whether any subscriber on this gateway is reading the partition.
func (l *Logs) HasWatchers(id metadata.PartitionID) bool {
	l.mu.Lock()
	log := l.logs[id]
	l.mu.Unlock()
	if log == nil {
		return false
	}
	log.mu.Lock()
	defer log.mu.Unlock()
	return len(log.watchers) > 0
}

// MetadataChanged clears the backoff of all unresponsive gateways and calls Update.
func (l *Logs) MetadataChanged() {
	l.mu.Lock()
	for _, log := range l.logs {
		log.mu.Lock()
		clear(log.avoided)
		log.mu.Unlock()
	}
	l.mu.Unlock()
	l.Update()
}

// Update removes logs that have not been used for a while, and ensures that each remaining log is polled from
// the right gateway.
func (l *Logs) Update() {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.logs, func(_ metadata.PartitionID, log *Log) bool { return log.isUnused() })
	for _, log := range l.logs {
		log.update()
		log.HighWatermark() // unblocks Open if the local replica is now in sync
		n := log.source()
		if n == metadata.NoNode {
			continue
		}
		p := l.polls[n]
		switch {
		case p == nil:
			p = &sourcePoll{}
			if l.cfg.Replicas.Go(func(ctx context.Context) { l.poll(ctx, n, p) }) {
				l.polls[n] = p
			}
		case p.cancel != nil && p.logs[log.id].Log != log:
			p.stale = true
			p.cancel()
		}
	}
}

func (l *Log) isUnused() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.watchers) == 0 && time.Since(l.lastUsed) > logIdleTimeout
}

// source returns the gateway to poll, or NoNode if the local replica is in sync or no gateway is responding.
func (l *Log) source() metadata.NodeID {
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

// sources returns the gateways that have the records, in order of preference: the leader first, then the
// other in-sync replicas.
func (l *Log) sources() []metadata.NodeID {
	image := l.cfg.Replicas.Image()
	all, _ := l.cfg.Replicas.OtherReplicas(l.id)
	if state := image.Partition(l.id); state != nil {
		if i := slices.Index(all, state.Leader); i > 0 {
			all = slices.Insert(slices.Delete(all, i, i+1), 0, state.Leader)
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	return slices.DeleteFunc(all, func(n metadata.NodeID) bool { return l.avoided[n].After(now) })
}

func (l *Log) avoid(n metadata.NodeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.avoided[n] = time.Now().Add(sourceBackoff)
}

// poll requests changes from a gateway until no log needs them anymore.
func (l *Logs) poll(ctx context.Context, n metadata.NodeID, p *sourcePoll) {
	for {
		polling, cancel := context.WithCancel(ctx)
		request := l.request(n, p, cancel)
		if request == nil || ctx.Err() != nil {
			cancel()
			return
		}
		resp, err := l.cfg.Peers.Read(polling, l.cfg.Replicas.Image().Members[n], request)
		interrupted := polling.Err() != nil
		cancel()
		switch {
		case err == nil:
			l.handleResponse(n, p, resp)
		case interrupted:
			p.session.Reset()
		default:
			p.session.Reset()
			l.cfg.Logger.Debug("cannot read records for local subscribers from a gateway; trying others", "gateway", l.cfg.Replicas.Image().NameOf(n), "error", err)
			for _, log := range p.logs {
				log.avoid(n)
			}
			l.Update()
		}
	}
}

// request returns the next request for a gateway, or nil if there is nothing left to poll.
func (l *Logs) request(n metadata.NodeID, p *sourcePoll, cancel context.CancelFunc) *replica.ReadRequest {
	self, _ := l.cfg.Replicas.Self()
	l.mu.Lock()
	defer l.mu.Unlock()
	if p.stale {
		p.session.Reset()
	}
	for _, log := range p.toRejoin {
		l.prefetching[log] = struct{}{}
	}
	request := &replica.ReadRequest{Node: self, MaxBytes: l.prefetchBudget()}
	request.Session, request.MaxWait = p.session.Begin(time.Since(l.started))
	if self == metadata.NoNode { // the other gateway identifies sessions by node ID
		request.Session = replica.NoFetchSession
	}
	due := p.toRejoin
	p.toRejoin = nil
	p.cancel = cancel
	p.stale = false
	if request.Session.ID == 0 {
		due = slices.Collect(maps.Values(l.logs))
		p.logs = map[metadata.PartitionID]requestedLog{}
	}
	for _, log := range due {
		if log.source() != n {
			delete(p.logs, log.id)
			continue
		}
		next, epoch := log.next()
		p.logs[log.id] = requestedLog{log, next.Offset, epoch}
		request.Partitions = append(request.Partitions, next)
	}
	if len(p.logs) == 0 {
		delete(l.polls, n)
		return nil
	}
	return request
}

// prefetchBudget returns how many more bytes may be prefetched. l.mu must be held.
func (l *Logs) prefetchBudget() int {
	budget := maxPrefetch
	for log := range l.prefetching {
		bytes := log.prefetchedBytes()
		if bytes == 0 || l.logs[log.id] != log {
			delete(l.prefetching, log)
		}
		budget -= bytes
	}
	return budget
}

func (l *Log) prefetchedBytes() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.prefetched)
}

// next returns the log's part of the next request. The response arrives once the high watermark has moved,
// and contains the new records.
func (l *Log) next() (f replica.ReadPartition, leaderEpoch int32) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f = replica.ReadPartition{Partition: l.id, Offset: l.hw, HighWatermark: l.hw, MaxBytes: max(0, maxPrefetchPerLog-len(l.prefetched))}
	if !chans.IsReady(l.hwKnown) {
		f.HighWatermark = -1
		f.MaxBytes = 0 // get the bounds immediately
	}
	return f, l.leaderEpoch
}

func (l *Logs) handleResponse(n metadata.NodeID, p *sourcePoll, resp *replica.ReadResponse) {
	p.session.Responded(resp.SessionID)
	failed := false
	for i := range resp.Partitions {
		result := &resp.Partitions[i]
		log, ok := p.logs[result.Partition]
		if !ok {
			continue
		}
		p.toRejoin = append(p.toRejoin, log.Log)
		if result.Err == nil || errors.Is(result.Err, replica.ErrOffsetOutOfRange) || errors.Is(result.Err, replica.ErrCorrupt) { // readers skip lost records
			log.handleResult(result, log.offset, log.epoch)
			continue
		}
		failed = true
		log.avoid(n)
	}
	if failed {
		l.Update()
	}
}

// handleResult applies the bounds and records received from another gateway. offset and epoch are those of
// the request.
func (l *Log) handleResult(result *replica.ReadResult, offset int64, epoch int32) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.useLocal {
		return
	}
	if end := batch.EndOffset(result.Records); end > offset && epoch == l.leaderEpoch {
		if l.prefetchedEnd != offset {
			l.prefetched = nil
		}
		l.prefetched = append(l.prefetched, result.Records...)
		l.prefetchedEnd = end
	}
	l.setRemoteBounds(result)
	l.notify()
}

// readRemote reads records from the first gateway that has them.
func (l *Log) readRemote(offset int64, buf []byte, maxSize int) ([]byte, error) {
	ctx, cancel := context.WithTimeout(l.waits, readTimeout)
	defer cancel()
	failed := fmt.Errorf("%s: %w from a gateway with a replica", l.id, replica.ErrUnreachable)
	maxSize = max(1, maxSize)
	request := &replica.ReadRequest{Session: replica.NoFetchSession, MaxBytes: maxSize, Partitions: []replica.ReadPartition{{Partition: l.id, Offset: offset, HighWatermark: -1, MaxBytes: maxSize}}}
	for _, n := range l.sources() {
		resp, err := l.cfg.Peers.Read(ctx, l.cfg.Replicas.Image().Members[n], request)
		if err == nil && len(resp.Partitions) != 1 {
			err = errors.New("the partition is missing from its response")
		}
		if err != nil {
			l.avoid(n)
			failed = fmt.Errorf("gateway %s: %w", l.cfg.Replicas.Image().NameOf(n), err)
			continue
		}
		result := &resp.Partitions[0]
		switch {
		case result.Err == nil && len(result.Records) > 0:
			l.mu.Lock()
			l.setRemoteBounds(result)
			l.mu.Unlock()
			return append(buf, result.Records...), nil
		case errors.Is(result.Err, replica.ErrCorrupt) && result.Resume > offset:
			return buf, &segstore.CorruptError{Stream: l.id.Stream, Partition: l.id.Partition, FirstOffset: offset, LastOffset: result.Resume - 1, Cause: result.Err}
		case errors.Is(result.Err, replica.ErrOffsetOutOfRange) && result.LogStart > offset:
			l.mu.Lock()
			l.setRemoteBounds(result)
			l.mu.Unlock()
			return buf, fmt.Errorf("%s, offset %d: %w", l.id, offset, segstore.ErrOffsetOutOfRange)
		case errors.Is(result.Err, replica.ErrUnknownPartition):
			l.avoid(n)
		}
		failed = fmt.Errorf("gateway %s does not have the records right now: %w", l.cfg.Replicas.Image().NameOf(n), cmp.Or(result.Err, errBehind))
	}
	return buf, failed
}
