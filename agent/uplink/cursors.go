package uplink

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"cistern/bridge/drain"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// These control how often drain positions are written. After a crash, the next drainer searches the upstream for
// later positions, or resends the records if it can't. Each write covers all partitions. In the journal it costs a
// commit. In the site's metadata, because of bbolt, it costs 20 KB plus a few times its own size on every gateway's disk.
const (
	// cursorInterval is the longest that a position waits.
	cursorInterval = 5 * time.Minute
	// Positions are written once the drains have been idle for cursorQuiet. After quietBurst such writes in
	// quick succession, that time grows; see quietTime.
	cursorQuiet = 3 * time.Second
	quietBurst  = 4
	// Positions are also written early after cursorRecords records across all partitions, but at most once
	// per minCursorInterval. The change is tiny compared with that many records.
	cursorRecords     = 250_000
	minCursorInterval = 10 * time.Second
)

// drainer drains the logs that it is given. See [drain.Drainer].
type drainer interface {
	Add(drain.Log, drain.ProducerSession) error
	Remove(metadata.PartitionID) (ended <-chan struct{})
	Cursor(metadata.PartitionID) (next int64, ok bool)
}

// Cursors stores the drain's cursors in the site's metadata, so that a partition's next drainer resumes where
// this gateway stopped. It implements drain.State.
//
// PutSync proposes a change immediately, with both of the drainer's epochs, so if two gateways drain a
// partition, the site rejects the change from the previous one. Put defers the cursor to the next periodic
// write. Retention does not depend on these writes, because the replicas learn the released offset with each
// fetch.
//
// A log that no other gateway can ever drain keeps its cursor in the journal, where the next commit usually
// saves it for free; see isLocal.
type Cursors struct {
	cfg      Config
	drainer  drainer         // nil without an uplink
	stopping sync.WaitGroup  // drains that are being stopped
	stopped  chan struct{}   // signaled when one has stopped
	waits    context.Context // for PutSync; canceled by StopWaiting
	cancel   context.CancelFunc

	mu        sync.Mutex
	drains    map[metadata.PartitionID]*activeDrain // partitions that this gateway drains
	leaderAt  time.Time                             // when the raft leader was last known
	lastWrite time.Time                             // when positions were last written
	due       time.Time                             // deadline for the next write
	repaidAt  time.Time                             // each write by idle drains moves this ahead by cursorInterval; see quietTime
	lastPut   time.Time                             // when a drain last called Put
	drained   int64                                 // records since the last write
	hasLocal  bool                                  // a cursor was put into the journal's state since the last write
	commits   int64                                 // the journal's commit count at lastPut
	firstPut  time.Time                             // the first Put since the last commit or write; zero if there was none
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

// newCursors returns the cursors of a gateway. Nothing is drained until Run is called.
func newCursors(cfg Config) *Cursors {
	now := time.Now()
	c := &Cursors{cfg: cfg, stopped: make(chan struct{}, 1), drains: map[metadata.PartitionID]*activeDrain{}, leaderAt: now, lastWrite: now, due: now.Add(cursorInterval)}
	c.waits, c.cancel = context.WithCancel(context.Background())
	return c
}

// StopWaiting makes present and future calls of PutSync fail instead of waiting for the site. It is for a shutdown, which
// can't wait as long as a change may take.
func (c *Cursors) StopWaiting() { c.cancel() }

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
	return c.cfg.Site.IsStandalone() || metadata.IsGatewayLocal(p.Stream)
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
	c.mu.Lock()
	defer c.mu.Unlock()
	c.notePut(time.Now())
	if c.isLocal(p) {
		c.cfg.Store.State().Put(key, value)
		c.hasLocal = true
		return
	}
	if d := c.drains[p]; err == nil && d != nil {
		d.seq++
		d.latest = value
		d.latestSeq = d.seq
		if d.first {
			d.first = false
			c.due = c.lastPut // write it immediately: gateways that leave the site need it
		}
		if d.adopted != nil && (d.backlog(value) == 0) != (c.cfg.Quorum.Image().Drains[p].Backlog == 0) {
			c.due = c.lastPut // newer records are waiting for these, on other gateways too
		}
	}
}

// notePut makes a write due if positions keep moving while the journal is idle, as they do when a backlog drains
// with the devices off. c.mu must be held.
func (c *Cursors) notePut(now time.Time) {
	c.lastPut = now
	if commits := c.cfg.Store.Commits(); commits != c.commits || c.firstPut.IsZero() {
		c.commits = commits
		c.firstPut = now
	}
	if now.Sub(c.firstPut) >= minCursorInterval {
		c.due = now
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
	_, err = c.cfg.Site.Propose(c.waits, metadata.Change{PutDrain: &put})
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

// writePeriodically writes the positions whenever a write is due, until ctx is canceled.
func (c *Cursors) writePeriodically(ctx context.Context) {
	for retry.Sleep(ctx, retry.UntilNext(checkInterval)) == nil {
		c.countDrained()
		if c.shouldWrite(time.Now()) {
			c.writeLocal()
			c.writeAll(ctx, c.writeToSite)
		}
	}
}

// shouldWrite reports whether to write positions now. If so, it sets the next deadline.
func (c *Cursors) shouldWrite(now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case !c.hasUnwritten():
		c.due = now.Add(cursorInterval)
		c.firstPut = time.Time{}
		return false
	case now.Sub(c.lastPut) >= c.quietTime(now):
		c.repaidAt = now.Add(max(0, c.repaidAt.Sub(now)) + cursorInterval)
	case !now.Before(c.due):
	case c.drained >= cursorRecords && now.Sub(c.lastWrite) >= minCursorInterval:
	default:
		return false
	}
	c.due = now.Add(cursorInterval)
	c.firstPut = time.Time{}
	c.lastWrite = now
	c.drained = 0
	return true
}

// quietTime returns how long the drains must be idle before their positions are written. A trickle is idle after
// every record, and a write each time would multiply the flash wear. So the time doubles with each write beyond
// quietBurst, and halves every cursorInterval. It settles near the trickle's pause, at about one write per interval.
func (c *Cursors) quietTime(now time.Time) time.Duration {
	recentWrites := int(c.repaidAt.Sub(now)/cursorInterval) + 1
	return cursorQuiet << max(0, recentWrites+1-quietBurst)
}

func (c *Cursors) hasUnwritten() bool {
	for _, d := range c.drains {
		if d.latest != nil {
			return true
		}
	}
	return c.hasLocal
}

// writeLocal makes the cursors in the journal durable.
func (c *Cursors) writeLocal() {
	c.mu.Lock()
	hasLocal := c.hasLocal
	c.hasLocal = false
	c.mu.Unlock()
	if hasLocal && c.cfg.Store.SaveState() != nil { // the store reports its own failures
		c.mu.Lock()
		c.hasLocal = true
		c.mu.Unlock()
	}
}

// WriteLast writes the final positions on shutdown, after the drains have stopped. Without them, the next
// drainer would resend records to an upstream that can't be searched.
func (c *Cursors) WriteLast(ctx context.Context) { c.writeAll(ctx, c.writeToSite) }

func (c *Cursors) writeToSite(ctx context.Context, puts []metadata.PutDrain) error {
	_, err := c.cfg.Site.Propose(ctx, metadata.Change{PutDrains: &metadata.PutDrains{Drains: puts}})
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
			changes = append(changes, nil)
			size = n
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
