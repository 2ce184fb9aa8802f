package uplink

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"cistern/bridge/drain"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica"
)

// These control how often drain positions are written to the site's metadata. After a crash, the next drainer
// searches the upstream for later positions. Each write is a single change for all partitions. Because of
// bbolt, it costs 20 KB plus a few times its own size on every gateway's disk.
const (
	cursorInterval = 5 * time.Minute
	// Once the drains have been idle for cursorQuiet, the latest positions are written before the interval is
	// over. The next write is then pushed back by an interval, so this causes no additional writes.
	cursorQuiet = 10 * time.Second
	// Positions are also written early after cursorRecords records across all partitions, but at most once
	// per minCursorInterval. The change is tiny compared with that many records.
	cursorRecords     = 250_000
	minCursorInterval = 10 * time.Second
)

// CursorsConfig is the configuration of Cursors.
type CursorsConfig struct {
	Store    *segstore.Store
	Replicas *replica.Manager
	Quorum   metadata.Quorum
	// Propose changes the site's metadata. It returns an error if the change was rejected, or may not have
	// been applied.
	Propose func(context.Context, metadata.Change) (metadata.Result, error)
	// EffectiveConfig returns the config with which this gateway stores one of the site's streams.
	EffectiveConfig func(metadata.StreamConfig) metadata.StreamConfig
	// Add and Remove are the methods of the drain.Drainer. Only Run calls them.
	Add        func(drain.Log, drain.ProducerSession) error
	Remove     func(metadata.PartitionID) (ended <-chan struct{})
	LiveFirst  bool // the drain uses drain.OrderLiveFirst
	Standalone bool // the gateway is standalone
	Logger     *slog.Logger
}

// Cursors stores the drain's cursors in the site's metadata, so that a partition's next drainer resumes where
// this gateway stopped. It implements drain.State.
//
// PutSync proposes a change immediately, with both of the drainer's epochs, so if two gateways drain a
// partition, the site rejects the change from the previous one. Put defers the cursor to the next periodic
// write. Retention does not depend on these writes, because the replicas learn the released offset with each
// fetch.
//
// A log that no other gateway can ever drain keeps its cursor in the journal, where a write costs nothing;
// see isLocal.
type Cursors struct {
	cfg      CursorsConfig
	stopping sync.WaitGroup // drains that are being stopped
	stopped  chan struct{}  // signaled when one has stopped

	mu        sync.Mutex
	drains    map[metadata.PartitionID]*activeDrain // partitions that this gateway drains
	leaderAt  time.Time                             // when the raft leader was last known
	lastWrite time.Time                             // when positions were last written to the site
	due       time.Time                             // deadline for the next write
	early     bool                                  // this interval's write was made early, while the drains were idle
	lastPut   time.Time                             // when a drain last called Put
	drained   int64                                 // records since the last write
}

// activeDrain is the state of one partition that this gateway drains.
type activeDrain struct {
	drainEpochs
	from     time.Time // when the drain may start
	started  bool
	stopping bool

	seq       int64  // sequence number of the last cursor
	latest    []byte // the newest cursor; nil once the site has it
	latestSeq int64
	counted   int64 // drained offset at the last count

	adopted *segstore.Log // the log, if its stream is adopted and the drain has started

	first bool // the site has no cursor for the partition, or one from an earlier generation
}

// NewCursors returns the cursors of a gateway. Nothing is drained until Run is called.
func NewCursors(cfg CursorsConfig) *Cursors {
	now := time.Now()
	return &Cursors{cfg: cfg, stopped: make(chan struct{}, 1), drains: map[metadata.PartitionID]*activeDrain{}, leaderAt: now, lastWrite: now, due: now.Add(cursorInterval)}
}

// parseStateKey is the inverse of drain.StateKey.
func parseStateKey(key string) (metadata.PartitionID, error) {
	stream, number, ok := strings.Cut(strings.TrimPrefix(key, "drain/"), "/")
	n, err := strconv.ParseInt(number, 10, 32)
	if !ok || err != nil {
		return metadata.PartitionID{}, fmt.Errorf("%q is not the key of a drain", key)
	}
	return metadata.PartitionID{Stream: stream, Partition: int32(n)}, nil
}

// isLocal reports whether only this gateway can drain p: its log is orphaned and not adopted, or the gateway is
// standalone.
func (c *Cursors) isLocal(p metadata.PartitionID) bool {
	return c.cfg.Standalone || metadata.IsGatewayLocal(p.Stream)
}

// Get implements drain.State.
func (c *Cursors) Get(key string) []byte {
	p, err := parseStateKey(key)
	switch {
	case err != nil:
		return nil
	case c.isLocal(p):
		return c.cfg.Store.State().Get(key)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if d := c.drains[p]; d != nil && d.latest != nil {
		return d.latest
	}
	start := int64(0)
	if log := c.cfg.Store.Log(p); log != nil {
		start = log.StartOffset()
	}
	return siteCursor(c.cfg.Store, c.cfg.Quorum.Image(), p, start)
}

// Put implements drain.State.
func (c *Cursors) Put(key string, value []byte) {
	p, err := parseStateKey(key)
	if c.isLocal(p) {
		c.cfg.Store.State().Put(key, value)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if d := c.drains[p]; err == nil && d != nil {
		d.seq++
		d.latest, d.latestSeq, c.lastPut = value, d.seq, time.Now()
		if d.first {
			d.first, c.due = false, c.lastPut // write it immediately: gateways that leave the site need it
		}
		if d.adopted != nil && (d.backlog(value) == 0) != (c.cfg.Quorum.Image().Drains[p].Backlog == 0) {
			c.due = c.lastPut // newer records are waiting for these, on other gateways too
		}
	}
}

// PutSync implements drain.State. Cursors carry sequence numbers, so the site rejects an older one that
// arrives late.
func (c *Cursors) PutSync(key string, value []byte) error {
	p, err := parseStateKey(key)
	if err != nil {
		return err
	}
	if c.isLocal(p) {
		return c.cfg.Store.State().PutSync(key, value)
	}
	c.mu.Lock()
	d := c.drains[p]
	if d == nil {
		c.mu.Unlock()
		return fmt.Errorf("%s: %w", p, metadata.ErrFencedLeaderEpoch)
	}
	d.seq++
	d.latest = nil // it is older than value
	put := d.change(p, value, d.seq)
	c.mu.Unlock()
	_, err = c.cfg.Propose(context.Background(), metadata.Change{PutDrain: &put})
	return err
}

func (d *activeDrain) change(p metadata.PartitionID, value []byte, seq int64) metadata.PutDrain {
	return metadata.PutDrain{Partition: p, LeaderEpoch: d.leader, Epoch: d.epoch, Cursor: value, Seq: seq, Backlog: d.backlog(value)}
}

// backlog returns the value of metadata.Drain.Backlog for a cursor.
func (d *activeDrain) backlog(cursor []byte) int64 {
	if d.adopted == nil {
		return 0
	}
	n, _ := drain.Backlog(cursor, d.adopted.EndOffset()) // can't fail: the drain has just encoded it
	return n
}

// writeSoon brings the next periodic write forward if the site lacks the latest cursor of p.
func (c *Cursors) writeSoon(p metadata.PartitionID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if d := c.drains[p]; d != nil && d.latest != nil {
		c.due = time.Now()
	}
}

// forget drops the state of a partition that another gateway now drains.
func (c *Cursors) forget(p metadata.PartitionID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.drains, p)
}

// writePeriodically writes the positions to the site whenever a write is due, until ctx is canceled.
func (c *Cursors) writePeriodically(ctx context.Context) {
	for retry.Sleep(ctx, retry.UntilNext(checkInterval)) == nil {
		c.countDrained()
		if c.shouldWrite(time.Now()) {
			c.writeAll(ctx, c.writeToSite)
		}
	}
}

// shouldWrite reports whether to write positions now. If so, it sets the next deadline.
func (c *Cursors) shouldWrite(now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case !now.Before(c.due), c.drained >= cursorRecords && now.Sub(c.lastWrite) >= minCursorInterval:
		c.due, c.early = now.Add(cursorInterval), false
	case !c.early && c.isQuiet(now):
		c.due, c.early = c.due.Add(cursorInterval), true
	default:
		return false
	}
	c.lastWrite, c.drained = now, 0
	return true
}

// isQuiet reports whether there are positions to write, and none has changed for a while.
func (c *Cursors) isQuiet(now time.Time) bool {
	for _, d := range c.drains {
		if d.latest != nil {
			return now.Sub(c.lastPut) >= cursorQuiet
		}
	}
	return false
}

// WriteLast writes the final positions on shutdown, after the drains have stopped. Without them, the next
// drainer would resend records to an upstream that can't be searched.
func (c *Cursors) WriteLast(ctx context.Context) { c.writeAll(ctx, c.writeToSite) }

func (c *Cursors) writeToSite(ctx context.Context, puts []metadata.PutDrain) error {
	_, err := c.cfg.Propose(ctx, metadata.Change{PutDrains: &metadata.PutDrains{Drains: puts}})
	if err != nil {
		c.cfg.Logger.Debug("drain positions were not written to the site", "error", err)
		if slices.ContainsFunc(puts, func(p metadata.PutDrain) bool { return metadata.IsAdopted(p.Partition.Stream) }) {
			c.mu.Lock()
			c.due = time.Now() // see Put
			c.mu.Unlock()
		}
	}
	return err
}

func (c *Cursors) writeAll(ctx context.Context, write func(context.Context, []metadata.PutDrain) error) {
	for _, puts := range c.unwritten() {
		if write(ctx, puts) != nil {
			return
		}
		c.markWritten(puts)
	}
}

// countDrained adds the records that were drained since the last count.
func (c *Cursors) countDrained() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for p, d := range c.drains {
		log := c.cfg.Store.Log(p)
		if log == nil || d.latest == nil {
			continue
		}
		at := log.Released()
		if d.counted > 0 {
			c.drained += max(0, at-d.counted)
		}
		d.counted = at
	}
}

// maxPutBytes bounds the total size of the cursors in one change, well below the limit for a change. Each
// cursor counts an additional putBytesExtra for its encoding.
const (
	maxPutBytes   = 128 << 10
	putBytesExtra = 128
)

// unwritten returns the positions that the site does not have yet, split into changes.
func (c *Cursors) unwritten() (changes [][]metadata.PutDrain) {
	c.mu.Lock()
	defer c.mu.Unlock()
	size := maxPutBytes
	for p, d := range c.drains {
		if d.latest == nil {
			continue
		}
		n := len(d.latest) + len(p.Stream) + putBytesExtra
		if size += n; size > maxPutBytes || len(changes[len(changes)-1]) == metadata.MaxDrains {
			changes, size = append(changes, nil), n
		}
		last := &changes[len(changes)-1]
		*last = append(*last, d.change(p, d.latest, d.latestSeq))
	}
	return changes
}

// markWritten clears the positions that were written, unless newer ones have replaced them.
func (c *Cursors) markWritten(puts []metadata.PutDrain) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range puts {
		d := c.drains[puts[i].Partition]
		sameDrain := d != nil && d.leader == puts[i].LeaderEpoch && d.epoch == puts[i].Epoch
		if sameDrain && d.latestSeq == puts[i].Seq {
			d.latest = nil
		}
	}
}

var _ drain.State = (*Cursors)(nil)
