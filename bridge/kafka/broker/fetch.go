package broker

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"cistern/bridge/drain/rebatch"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// Limits on Fetch requests.
const (
	maxFetchPartitions = 4096
	maxFetchRequest    = maxFetchPartitions*(metadata.MaxStreamNameBytes+64) + 1<<10 // bytes
	maxFetchWait       = 30 * time.Second
	logEndTimeout      = time.Second // timeout for asking other gateways where a log ends
)

// fetch responds with committed records from the local replica or another gateway, waiting until enough are
// available.
func (s *Server) fetch(ctx context.Context, c *client, req *kmsg.FetchRequest, respond func(kmsg.Response)) {
	earlier := c.fetched
	written := make(chan struct{})
	c.fetched = written
	c.Go(func() {
		if earlier != nil { // keep at most one response per client in memory
			<-earlier
		}
		resp := s.buildFetchResponse(ctx, c, s.principalFor(c), req, func() { c.fetchedAt = time.Now(); close(written) })
		s.metrics.fetchedBytes.Add(len(resp.records))
		s.charge(c, true, int64(len(resp.records)))
		resp.ThrottleMillis = c.throttle.millis()
		respond(resp)
	})
}

// buildFetchResponse builds the response to req. written is called once the response has been sent or the
// connection has closed.
func (s *Server) buildFetchResponse(ctx context.Context, c *client, h quota.Principal, req *kmsg.FetchRequest, written func()) *fetchResponse {
	resp := &fetchResponse{FetchResponse: kmsg.NewFetchResponse(), committed: req.IsolationLevel == 1, release: written}
	partitions, code := c.fetchSession.update(req)
	if code != 0 {
		resp.ErrorCode = code
		return resp
	}
	resp.SessionID = c.fetchSession.id
	f := &fetch{server: s, client: c, principal: h, minBytes: int(req.MinBytes), maxBytes: int(req.MaxBytes), version: req.Version}
	f.open(partitions)
	keepingUp := time.Since(c.fetchedAt) < readAheadTTL
	if c.ahead == nil || !f.adopt(<-c.ahead) {
		f.run(ctx, min(time.Duration(req.MaxWaitMillis)*time.Millisecond, maxFetchWait))
	}
	writing := make(chan struct{}) // closed when this response gets its turn to write, so that read-ahead doesn't delay it
	hasMore := f.full && !f.failed
	if hasMore && keepingUp && s.memory.pool.Used() <= maxReadAheadBytes {
		next := f.next()
		offer := make(chan *fetch)
		c.ahead = offer
		c.Go(func() { next.readAhead(ctx, writing, offer) })
	}
	for _, p := range f.partitions {
		if req.SessionEpoch <= epochFirst || p.hasChanged() {
			resp.partitions = append(resp.partitions, p)
		}
		p.sentStart = p.start
		p.sentHighWatermark = p.highWatermark
		p.gotRecords = p.bytes > 0
		if p.code != 0 {
			p.sentHighWatermark = -1
		}
	}
	if f.full {
		c.fetchSession.rotate()
	}
	if slices.ContainsFunc(f.partitions, func(p *partitionResult) bool { return p.code == kerr.UnknownTopicOrPartition.Code }) {
		c.fetchSession = fetchSession{} // don't let a client fill a session with made-up names
		resp.SessionID = 0
	}
	resp.records = f.records
	if f.records != nil {
		resp.startWrite = func() (end func()) { defer close(writing); return s.turns.take(f.principal) }
		resp.release = func() { s.memory.release(f.records, f.memory); written() }
	}
	return resp
}

// fetch holds the state of a Fetch request in progress.
type fetch struct {
	server             *Server
	client             *client
	principal          quota.Principal
	partitions         []*partitionResult
	minBytes, maxBytes int
	version            int16 // request version

	records   []byte       // for all partitions; nil before the first read
	memory    *quota.Lease // lease for records
	remaining int          // space remaining in records
	bytes     int          // total size of the records read
	full      bool         // some partition has more records than fit
	failed    bool         // some partition has an error
}

// partitionResult is one partition's part of a Fetch response.
type partitionResult struct {
	*fetchPartition
	log                  Log // nil after an error
	code                 int16
	start, highWatermark int64

	next    int64 // offset of the next record to read
	records []span
	bytes   int // total size of records
}

// span is a byte range in fetch.records.
type span struct{ from, to int }

// hasChanged reports whether the partition must be included in an incremental response.
func (r *partitionResult) hasChanged() bool {
	boundsMoved := r.start != r.sentStart || r.highWatermark != r.sentHighWatermark
	return r.bytes > 0 || r.code != 0 || boundsMoved
}

// maxConcurrentOpens is the number of logs that one request opens concurrently. Opening a log on another gateway can
// take seconds.
const maxConcurrentOpens = 64

func newOpenGroup() *errgroup.Group {
	g := new(errgroup.Group)
	g.SetLimit(maxConcurrentOpens)
	return g
}

// open opens the log of each partition.
func (f *fetch) open(partitions []*fetchPartition) {
	image := f.server.cfg.Image()
	opens := newOpenGroup()
	for _, p := range partitions {
		x := &partitionResult{fetchPartition: p, next: p.offset, start: -1, highWatermark: -1}
		f.partitions = append(f.partitions, x)
		if x.code = checkEpoch(image, p.id, p.epoch); x.code == 0 {
			opens.Go(func() error {
				x.log, x.code = f.server.openLog(f.client, p.id)
				return nil
			})
		}
	}
	_ = opens.Wait()
}

// checkEpoch returns an error code if the stream does not exist or the client's leader epoch differs from
// this gateway's (KIP-320). epoch is -1 if the client does not know it.
func checkEpoch(image *metadata.Image, id metadata.PartitionID, epoch int32) int16 {
	state := image.Partition(id)
	switch {
	case state == nil || metadata.IsReserved(id.Stream):
		return kerr.UnknownTopicOrPartition.Code
	case epoch >= 0 && epoch < state.LeaderEpoch:
		return kerr.FencedLeaderEpoch.Code
	case epoch > state.LeaderEpoch:
		return kerr.UnknownLeaderEpoch.Code
	}
	return 0
}

// openLog returns a partition's log or an error code. Transient failures are reported as
// NOT_LEADER_OR_FOLLOWER, which all clients retry. That is not true of other codes.
func (s *Server) openLog(c *client, id metadata.PartitionID) (Log, int16) {
	if !s.mayRead(c, id.Stream) {
		return nil, kerr.TopicAuthorizationFailed.Code
	}
	log, err := s.cfg.Logs(id)
	switch {
	case errors.Is(err, segstore.ErrUnknownStream):
		return nil, kerr.UnknownTopicOrPartition.Code
	case err != nil:
		s.cfg.Logger.Debug("kafka: the log is not available on any gateway", "partition", id, "error", err)
		return nil, kerr.NotLeaderForPartition.Code
	}
	return log, 0
}

// run reads records until there are enough or wait has elapsed.
func (f *fetch) run(ctx context.Context, wait time.Duration) {
	if f.read(ctx); f.isDone() {
		return
	}
	moved := make(chan struct{}, 1)
	for _, p := range f.partitions {
		if p.log != nil {
			defer p.log.Notify(moved)()
		}
	}
	expired := time.NewTimer(wait)
	defer expired.Stop()
	for {
		if f.read(ctx); f.isDone() {
			return
		}
		select {
		case <-moved:
		case <-expired.C:
			f.checkEnds(ctx)
			return
		case <-ctx.Done():
			return
		}
	}
}

func (f *fetch) isDone() bool { return f.failed || f.full || f.bytes >= f.minBytes }

func (f *fetch) read(ctx context.Context) {
	defer f.server.turns.take(f.principal)()
	for _, p := range f.partitions {
		for p.log != nil && f.readNext(ctx, p) {
		}
		f.failed = f.failed || p.code != 0
	}
}

// readNext reads the next records of a partition. It returns true if it should be called again.
func (f *fetch) readNext(ctx context.Context, p *partitionResult) bool {
	p.highWatermark = p.log.HighWatermark()
	p.start = p.log.StartOffset()
	// A client may know about records that this gateway does not yet know are committed. It receives them
	// once the local high watermark catches up.
	if p.next >= p.highWatermark && p.next >= p.start {
		return false
	}
	if !f.server.mayRead(f.client, p.id.Stream) { // the ACL may have changed while the request was waiting
		p.fail(kerr.TopicAuthorizationFailed)
		return false
	}
	if f.records == nil {
		size := 0
		for _, x := range f.partitions {
			size = min(size+min(x.maxBytes, maxResponseBytes), f.maxBytes, maxResponseBytes)
		}
		f.records, f.memory = f.server.memory.acquire(ctx, f.principal, size/3*4, f.client.Close) // Read needs extra space for other partitions' batches
		if f.records == nil {
			return false
		}
		f.remaining = min(f.maxBytes, cap(f.records)/4*3)
	}
	space := min(f.remaining, p.maxBytes-p.bytes)
	if f.bytes > 0 && space <= 0 {
		f.full = true
		return false
	}
	from := len(f.records)
	var err error
	f.records, err = p.log.Read(p.next, f.records, space)
	f.memory.Resize(int64(cap(f.records)))
	lost, corrupt := errors.AsType[*segstore.CorruptError](err)
	switch {
	case corrupt: // other gateways have already searched for the records and logged the loss
		f.records = batch.AppendEmpty(f.records, p.next, max(p.next, min(lost.LastOffset, p.highWatermark-1)))
	case errors.Is(err, segstore.ErrOffsetOutOfRange):
		if p.start = p.log.StartOffset(); p.next < p.start {
			p.fail(kerr.OffsetOutOfRange)
		}
		return false
	case err != nil:
		f.server.cfg.Logger.Debug("kafka: records are temporarily unreadable", "partition", p.id, "offset", p.next, "error", err)
		p.fail(kerr.NotLeaderForPartition)
		return false
	}
	n := len(f.records) - from
	if n == 0 {
		return false
	}
	if !f.convert(p, from, space) {
		return false
	}
	n = len(f.records) - from
	p.records = append(p.records, span{from, from + n})
	p.bytes += n
	f.remaining -= n
	f.bytes += n
	if corrupt || 2*n < space { // Read may stop at the end of a segment
		return true
	}
	f.full = f.full || p.next < p.highWatermark
	return false
}

// convert rewrites the batches in f.records[from:] in a format that the client understands, and advances
// p.next past them. It returns false if a batch can't be decoded.
func (f *fetch) convert(p *partitionResult, from, space int) bool {
	first := p.next
	batches := f.records[from:]
	p.next = f.server.fixHeaders(batches, first)
	switch {
	case f.version < fetchBatchVersion:
		set, next, err := messageSet(batches, first, space)
		f.records = append(f.records[:from], set...)
		p.next = next
		if err != nil && len(set) == 0 {
			p.fail(kerr.CorruptMessage)
			return false
		}
	case f.version < fetchZstdVersion:
		f.records = append(f.records[:from], f.server.replaceZstd(batches)...)
	}
	f.memory.Resize(int64(cap(f.records)))
	return true
}

func (r *partitionResult) fail(err *kerr.Error) {
	r.code = err.Code
	r.log = nil
}

// fixHeaders prepares stored batches for a client, just as the drain does for the upstream. It fixes the timestamps
// of records that were stored before the clock was set, and clears the attributes that only the site knows.
// It returns the offset that follows the batches.
func (s *Server) fixHeaders(batches []byte, next int64) int64 {
	s.cfg.Shaper.Correct(batches)
	for h, one := range batch.All(batches) { // the client will notice a bad header
		if h.NoneRetained() || h.Late() {
			plain := batch.Rewrite{BaseOffset: h.BaseOffset, LeaderEpoch: h.LeaderEpoch, Producer: h.Producer, KeepClockUnset: true}
			header, _ := plain.AppendHeader(nil, one)
			copy(one, header)
		}
		next = h.NextOffset()
	}
	return next
}

// fetchZstdVersion is the first version of Fetch that supports zstd (KIP-110). kafka-python uses an older
// one.
const fetchZstdVersion = 10

// replaceZstd recompresses zstd batches with gzip. Batches that can't be decoded are passed through for the
// client to detect.
func (s *Server) replaceZstd(batches []byte) (out []byte) {
	for len(batches) > 0 {
		h, one, rest, err := batch.Cut(batches)
		if err != nil {
			return append(out, batches...)
		}
		if h.Codec() == metadata.CodecZstd {
			if p, err := s.cfg.Shaper.Next(one, nil, rebatch.Options{Codecs: []metadata.Codec{metadata.CodecGzip}}); err == nil {
				one = p.Bytes
				batch.Stamp(one, h.BaseOffset, h.LeaderEpoch)
			}
		}
		out = append(out, one...)
		batches = rest
	}
	return out
}

// checkEnds rejects offsets beyond the end of a log, so that the client notices when an unclean election has
// lost records. A client may simply be ahead of this gateway, so it is left waiting unless it is certain that
// no replica has the records.
func (f *fetch) checkEnds(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, logEndTimeout)
	defer cancel()
	for _, p := range f.partitions {
		if p.log != nil && p.next > p.highWatermark && p.log.EndsBefore(ctx, p.next) {
			p.fail(kerr.OffsetOutOfRange)
		}
	}
}
