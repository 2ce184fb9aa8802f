package segstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/base/loglimit"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// Defaults and limits of a store.
const (
	DefaultSegmentBytes = 4 << 20
	MinSegmentBytes     = 64 << 10
	MaxSegmentBytes     = 64 << 20
	MaxPartitions       = 4096 // across all streams; each partition has state entries in every snapshot
	SpareSegments       = 3    // minimum zeroed in advance: for the next segment, and for state entries and repacking if the file system fills up
	defaultDiskFraction = 0.8
)

// Config specifies a store's directory and limits.
type Config struct {
	Dir          string
	MaxBytes     int64 // total size of segments and packed files; 0 means 80% of the file system's free space
	SegmentBytes int64 // size of one segment; 0 means DefaultSegmentBytes
	Logger       *slog.Logger
	OnLocked     func() // if set, Open calls it once it has locked Dir, before it waits for the disk
	Version      string // version of this binary, which other versions report in FormatError; "" keeps the stored one

	// FS and Clock let tests inject a faulty file system and clocks.
	FS    vfs.FS
	Clock Clock
}

// Clock provides the store's clocks. The order of records never depends on them.
type Clock struct {
	Wall func() time.Time
	Mono func() time.Duration // time since an arbitrary fixed point
	// Sleep implements the pauses taken while zeroing a spare segment and while repacking.
	Sleep func(time.Duration)

	// Boot returns the name of the host's current boot and the time since then. Without it and [Store.UseTime],
	// retention does not count the time during which the store was closed.
	Boot func() (name string, uptime time.Duration)
}

// storeClock adds the store's age to a Clock. Its fields do not change after Open.
type storeClock struct {
	Clock
	ageBase  int64         // store age at monoBase, in ms
	monoBase time.Duration // Clock.Mono time of Open
}

// age returns the total time the store has been open, in ms. Retention uses it instead of the wall clock so
// that a clock jump can never delete records. See downtime.go for the time in between.
func (c *storeClock) age() int64 {
	return c.ageBase + (c.Mono() - c.monoBase).Milliseconds()
}

// since returns how long the store has been open since it had the given age.
func (c *storeClock) since(age int64) time.Duration {
	return time.Duration(c.age()-age) * time.Millisecond
}

// Store holds a gateway's records and state entries. Each lane has a journal and each partition has a [Log].
// All journals draw their segments from one pool.
//
// Each lane has a committer goroutine, which is started by Open and stopped by Close. Run zeroes spare
// segments, repacks, applies retention and repairs failed lanes. All other methods run on the caller's
// goroutine.
type Store struct {
	cfg      Config
	fs       vfs.FS
	clock    storeClock
	log      *slog.Logger
	lock     io.Closer
	id       segment.StoreID
	pool     *pool
	files    *fileCache
	state    *State
	segments *segmentTable
	lanes    []*lane
	opened   OpenReport

	indexes    *lruCache[uint64, segment.Index] // indexes of sealed segments, by ID
	packReader *packReader
	repacker   *repacker

	incarnation        uint64
	manifest           *manifest   // as read by Open
	manifestMissing    bool        // Open found segments but no manifest
	lostLogs           []logEnd    // logs that are in the manifest but not in the journal; see claimLostLog
	maxLostBytes       int64       // upper bound on the size of those logs
	crowded            bool        // other files use so much space that the default limit is the size Open found
	loaded             bool        // State has been fully loaded
	foundPacks         []foundPack // only set during Open
	hasUnreadablePacks bool        // a later Open may be able to read them, so all cuts must be kept
	onLoaded           []func()    // callbacks that store damage found before State was loaded
	downtime           downtime

	streamsMu   sync.Mutex  // serializes changes to streams
	manifestDue atomic.Bool // a stream, leader epoch or segment is newer than the manifest

	writer          string     // see manifest.Writer
	manifestMu      sync.Mutex // guards the following fields; held while writing the manifest
	manifestHalf    int64      // size of each half of the file; 0 if there is no file yet
	manifestNumber  uint64     // number of the last manifest written
	bytesAtManifest int64      // stats.bytesWritten at that time

	mu      sync.RWMutex
	streams map[string]metadata.StreamConfig
	logs    map[metadata.PartitionID]*Log
	refs    map[uint32]*Log // by number
	nextRef uint32

	reclaimMu  sync.Mutex   // held while freeing segments and packs
	searchedAt atomic.Int64 // Clock.Mono time of the last search for space

	beforeFree []func(*Log, int64) // see BeforeFree; guarded by reclaimMu

	rotatedAge  atomic.Int64  // store age of the newest segment that counts as rotation; see trackRotation
	noSurplusAt time.Duration // Clock.Mono time when findSurplus last found none; used only by Run

	reclaim         chan struct{} // wakes Run to look for segments to free
	repackDue       chan struct{} // wakes repackInBackground
	closing         atomic.Bool
	activeRemaining atomic.Int64 // bytes remaining in the segment of the last commit
	stats           counters
	inMemory        memoryPatches
	usageMu         sync.Mutex // held by Usage
	added           float64    // see Usage.AddedBytes; guarded by usageMu
	pacer           pacer

	readFailures readFailures

	unreplicated  atomic.Bool      // see SetWithoutReplicas
	lossesMu      sync.Mutex       // held while modifying Losses
	lossesNew     atomic.Bool      // some Losses are not yet durable
	lossesFinal   atomic.Bool      // it is known that no read can withdraw a loss
	lossWithdrawn atomic.Bool      // see HasWithdrawnLoss
	limiter       *loglimit.Logger // a disk that lost one range may have lost a thousand; the status lists them all
}

func (c *Config) setDefaults() error {
	if c.Dir == "" {
		return errors.New("store: no directory specified")
	}
	c.SegmentBytes = cmp.Or(c.SegmentBytes, DefaultSegmentBytes)
	if c.SegmentBytes < MinSegmentBytes || c.SegmentBytes > MaxSegmentBytes || c.SegmentBytes%segment.PageSize != 0 {
		return fmt.Errorf("store: segment size is %d, but must be a multiple of %d from %d to %d",
			c.SegmentBytes, segment.PageSize, MinSegmentBytes, MaxSegmentBytes)
	}
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	c.FS = cmp.Or(c.FS, vfs.OS)
	if c.Clock.Wall == nil {
		c.Clock.Wall = time.Now
	}
	if c.Clock.Sleep == nil {
		c.Clock.Sleep = time.Sleep
	}
	if c.Clock.Mono == nil {
		start := time.Now()
		c.Clock.Mono = func() time.Duration { return time.Since(start) }
	}
	return nil
}

func (c *Config) segmentDir() string { return filepath.Join(c.Dir, "segments") }

// maxBytes returns the limit on the total size of the segments, given their current size own. If no limit is
// configured, it is a fraction of the free space plus own, but never less than own, which includes the local
// reserve.
func (s *Store) maxBytes(own int64) (int64, error) {
	if s.cfg.MaxBytes > 0 {
		return s.cfg.MaxBytes, nil
	}
	free, err := s.fs.Free(s.cfg.segmentDir())
	if err != nil {
		return 0, err
	}
	limit := int64(float64(free+own) * defaultDiskFraction)
	s.crowded = limit < own
	return max(limit, own), nil
}

// Age returns how long the store has been open, over all starts.
func (s *Store) Age() time.Duration { return s.clock.since(0) }

// ID returns the store's ID, which never changes.
func (s *Store) ID() segment.StoreID { return s.id }

// Incarnation returns a number that increases with every Open.
func (s *Store) Incarnation() uint64 { return s.incarnation }

// State returns the store's state entries.
func (s *Store) State() *State { return s.state }

// Log returns the log of a partition, or nil if the store has no such log.
func (s *Store) Log(p metadata.PartitionID) *Log {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.logs[p]
}

func (s *Store) logByRef(ref uint32) *Log {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.refs[ref]
}

// Stream returns the configuration of a stream.
func (s *Store) Stream(name string) (metadata.StreamConfig, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	c, ok := s.streams[name]
	return c, ok
}

// Streams returns all streams, sorted by name.
func (s *Store) Streams() []metadata.StreamConfig {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.SortedFunc(maps.Values(s.streams), func(a, b metadata.StreamConfig) int { return cmp.Compare(a.Name, b.Name) })
}

// Logs returns the logs of all partitions, sorted by stream and partition.
func (s *Store) Logs() []*Log {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.SortedFunc(maps.Values(s.logs), func(a, b *Log) int { return a.Partition().Compare(b.Partition()) })
}

// Run zeroes spare segments, repacks, applies retention and repairs failed lanes until ctx is canceled. It
// always returns nil; failures are logged and retried.
func (s *Store) Run(ctx context.Context) error {
	var background sync.WaitGroup
	defer background.Wait()
	background.Go(func() { s.expireInBackground(ctx) })
	background.Go(func() { s.repackInBackground(ctx) })
	background.Go(func() { // runs separately so that a bad sector cannot stall the loop below
		for retry.Sleep(ctx, retentionInterval) == nil {
			s.recheckUnreadable()
			s.recheckLosses()
			s.sampleSlowLanes()
			if s.repacker.lastFailure() != "" {
				chans.Wake(s.repackDue)
			}
		}
	})
	tick := retry.NewTicker(retentionInterval)
	defer tick.Stop()
	failing := false // the last search for losses failed
	for {
		s.updateManifest() // first, because refill takes seconds on slow SD cards
		s.pool.refill(ctx, s.spareSlots())
		for _, ln := range s.lanes {
			ln.repair()
		}
		err := s.findLosses()
		if err != nil && !failing { // the search is retried every few seconds, but warn only once
			s.log.Warn("the search for lost records failed and will be retried", "error", err)
		}
		failing = err != nil
		s.findSurplus() // before applyRetention, when the fewest slots are unused
		s.applyRetention()
		s.reopenLanes()
		s.pool.removeFreedPacks()
		select {
		case <-ctx.Done():
			return nil
		case <-s.reclaim:
		case <-tick.C:
		}
	}
}

// repackInBackground repacks and trims the journal until ctx is canceled.
func (s *Store) repackInBackground(ctx context.Context) {
	tick := retry.NewTicker(repackInterval)
	defer tick.Stop()
	for {
		for s.repacker.repack(ctx) {
			s.wake()
		}
		s.trimJournal(ctx)
		select {
		case <-ctx.Done():
			return
		case <-s.repackDue:
		case <-tick.C:
		}
	}
}

// wake makes Run start its next iteration immediately.
func (s *Store) wake() { chans.Wake(s.reclaim) }

// Close commits the queued groups, saves the state entries and unlocks the directory. Subsequent appends fail
// with [ErrClosed]. Close returns any error from [Store.SaveState] or from writing the manifest; the store is
// closed regardless.
func (s *Store) Close() error {
	if s.closing.Swap(true) {
		return nil
	}
	for _, ln := range s.lanes {
		ln.stop()
	}
	s.repacker.awaitIdle()
	err := errors.Join(s.SaveState(), s.writeManifest(true))
	s.closeFiles()
	return err
}

func (s *Store) isClosing() bool { return s.closing.Load() }

// stateLane returns the lane for state entries that belong to no stream, preferring one that is in use and
// has not failed.
func (s *Store) stateLane() *lane {
	best := s.lanes[defaultStateLane]
	for _, ln := range s.lanes {
		if ln.failed.Load() || !ln.isUsed() {
			continue
		}
		if best.failed.Load() || !best.isUsed() {
			best = ln
		}
	}
	return best
}

const defaultStateLane = 1 // the "normal" lane

// SaveState makes all state entries durable in one commit. It returns [ErrFull], [ErrFailed] or a file
// system error if the commit fails.
func (s *Store) SaveState() error {
	changes := s.state.changed()
	if len(changes) == 0 {
		return nil
	}
	ln := s.stateLane()
	ln.writeMu.Lock()
	defer ln.writeMu.Unlock()
	return ln.commitChanges(changes...)
}

// closeFiles closes all open files.
func (s *Store) closeFiles() {
	for _, ln := range s.lanes {
		if ln.file != nil {
			ln.file.Close()
			ln.file = nil
		}
	}
	if s.files != nil {
		s.files.closeAll()
	}
	if s.lock != nil {
		s.lock.Close()
	}
}
