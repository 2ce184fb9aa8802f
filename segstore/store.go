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

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/packed"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// Defaults and limits of a store.
const (
	SegmentBytesDefault = 4 << 20
	SegmentBytesMin     = 64 << 10
	SegmentBytesMax     = 64 << 20
	PartitionsMax       = 4096 // of all streams: each has its small facts in every snapshot
	SpareSegments       = 3    // at least, zeroed in advance: for the next segment, and for facts and repacking if the file system fills up
	maxBytesShare       = 0.8
)

// Config has the folder of a store, and its limits.
type Config struct {
	Dir          string
	MaxBytes     int64 // of all segments and packed files; 0: 80 % of the free room in the file system
	SegmentBytes int64 // of one segment; 0: SegmentBytesDefault
	Logger       *slog.Logger
	Version      string // of this program, for the FormatError of other versions; "" keeps the stored one

	// For tests: a file system and clocks that misbehave.
	FS    vfs.FS
	Clock Clock
}

// Clock has the store's clocks. The order of records never depends on them.
type Clock struct {
	Wall func() time.Time
	Mono func() time.Duration // since any fixed moment
	// Sleep makes the pauses while a spare segment is zeroed, and those of repacking.
	Sleep func(time.Duration)
}

// Store has the records and small facts of a gateway. Each lane has a journal, each partition a
// Log. The segments of all journals come from one pool.
//
// Each lane has a committer goroutine, started by Open and ended by Close. Run zeroes spare
// segments, repacks, applies retention and repairs failed lanes. All other methods run on the caller's
// goroutine.
type Store struct {
	cfg    Config
	fs     vfs.FS
	log    *slog.Logger
	lock   io.Closer
	id     segment.StoreID
	pool   *pool
	files  *fileCache
	state  *State
	lanes  []*lane
	opened OpenReport

	indexes     *lruCache[uint64, segment.Index] // of sealed segments, by ID
	packIndexes *lruCache[*pack, []packed.Block]
	codec       packed.Codec
	blocks      *lruCache[blockKey, []byte] // decompressed

	incarnation        uint64
	witness            *witness    // as Open found it
	witnessMissing     bool        // Open found segments and no witness
	lostLogs           []logEnd    // in the witness, but not in the journal: see claimLostLog
	lostBytesMax       int64       // upper limit for the size of these logs
	isCrowded          bool        // other files have taken so much space that the default limit is the size that Open found
	loaded             bool        // State is complete
	foundPacks         []foundPack // while the store is opened
	hasUnreadablePacks bool        // a later start may be able to read them, so no cut may be forgotten
	onLoaded           []func()    // store damage that was found before State was complete
	ageBase            int64       // ms, at monoBase
	monoBase           time.Duration

	changing   sync.Mutex  // one change of streams at a time
	witnessDue atomic.Bool // a stream, a leader epoch or a segment is newer than the witness

	writer         string     // see witness.Writer
	witnessMu      sync.Mutex // guards the following, and is held while the witness is written
	witnessHalf    int64      // size of each half of its file, 0 if there is no file yet
	witnessNumber  uint64     // of the last one written
	witnessedBytes int64      // stats.bytesWritten at that time

	mu            sync.RWMutex
	streams       map[string]metadata.StreamConfig
	logs          map[metadata.PartitionID]*Log
	refs          map[uint32]*Log // by number
	nextRef       uint32
	segments      map[uint64]*segmentInfo // sealed and active, by segment ID
	order         [][]uint64              // by lane, oldest first
	begunSegments map[uint64]uint32       // segment ID → slot, until the first commit is on flash
	newestID      uint64                  // of all segments

	reclaimMu   sync.Mutex   // held while segments and packs are freed
	reclaimLast atomic.Int64 // Clock.Mono of the last search for room

	beforeFree []func(*Log, int64) // see BeforeFree; reclaimMu guards it

	reclaim  chan struct{} // wakes Run, which may find segments to free
	closing  atomic.Bool
	openRoom atomic.Int64 // bytes behind the last commit, in its segment
	stats    counters
	repacker repacker
	inMemory memoryPatches
	usageMu  sync.Mutex // held by Usage
	added    float64    // see Usage.AddedBytes; usageMu guards it
	pacer    pacer

	readFailures readFailures

	alone     atomic.Bool       // see SetWithoutReplicas
	lossesMu  sync.Mutex        // held while Losses are changed
	lossesNew atomic.Bool       // some Losses are not durable yet
	limiter   *retry.LogLimiter // a disk that lost one range may have lost a thousand; the status lists them
}

// segmentInfo describes a live segment. It has a few dozen bytes, so
// that a large backlog takes little memory.
type segmentInfo struct {
	id       uint64
	slot     uint32
	lane     uint8
	size     int64 // of the file
	firstSeq uint64

	// Of the last commit. Until sealed is set, only the lane reads them.
	lastSeq uint64
	age     int64 // ms
	sealed  atomic.Bool

	need atomic.Pointer[need] // see isNeeded; nil if it is not known

	// Store.reclaimMu guards these: see markPacked.
	packedLogs  []uint32      // the logs whose records here were repacked
	packedAt    time.Duration // Clock.Mono, when the last of them was added
	isAllPacked bool          // the records of all other logs have expired

	repack repackState
}

func (c *Config) setDefaults() error {
	if c.Dir == "" {
		return errors.New("store: no folder was named")
	}
	c.SegmentBytes = cmp.Or(c.SegmentBytes, SegmentBytesDefault)
	if c.SegmentBytes < SegmentBytesMin || c.SegmentBytes > SegmentBytesMax || c.SegmentBytes%segment.PageSize != 0 {
		return fmt.Errorf("store: the size of segments is %d, allowed are multiples of %d from %d to %d",
			c.SegmentBytes, segment.PageSize, SegmentBytesMin, SegmentBytesMax)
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

// maxBytes returns the limit for the size of all segments. own is their present size. If no limit is
// configured, it is a share of the free space and of own, but at least own: the local reserve is a part of that.
func (s *Store) maxBytes(own int64) (int64, error) {
	if s.cfg.MaxBytes > 0 {
		return s.cfg.MaxBytes, nil
	}
	free, err := s.fs.Free(s.cfg.segmentDir())
	if err != nil {
		return 0, err
	}
	share := int64(float64(free+own) * maxBytesShare)
	s.isCrowded = share < own
	return max(share, own), nil
}

// age returns how long the store has been open in total, in ms. Retention
// uses it, so that no jump of the wall clock ever deletes a record.
func (s *Store) age() int64 {
	return s.ageBase + (s.cfg.Clock.Mono() - s.monoBase).Milliseconds()
}

// since returns how long the store has been open since it had that age.
func (s *Store) since(age int64) time.Duration { return time.Duration(s.age()-age) * time.Millisecond }

// ID returns the store's ID, which never changes. Incarnation returns a number that rises with every Open.
func (s *Store) ID() segment.StoreID { return s.id }
func (s *Store) Incarnation() uint64 { return s.incarnation }

// State returns the small facts.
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

// Streams returns all streams, by name.
func (s *Store) Streams() []metadata.StreamConfig {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.SortedFunc(maps.Values(s.streams), func(a, b metadata.StreamConfig) int { return cmp.Compare(a.Name, b.Name) })
}

// Logs returns the logs of all partitions, by stream and partition.
func (s *Store) Logs() []*Log {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.SortedFunc(maps.Values(s.logs), func(a, b *Log) int { return a.Partition().Compare(b.Partition()) })
}

// Run zeroes spare segments, repacks, applies retention and repairs failed lanes, until ctx
// ends.
func (s *Store) Run(ctx context.Context) error {
	var background sync.WaitGroup
	defer background.Wait()
	background.Go(func() { s.repackInBackground(ctx) })
	background.Go(func() { // not in the loop below, which a bad sector would hold up
		for retry.Sleep(ctx, retentionInterval) == nil {
			s.recheckUnreadable()
		}
	})
	tick := retry.NewTicker(retentionInterval)
	defer tick.Stop()
	failing := false // the last search for losses ended with an error
	for {
		s.updateWitness() // first: refill takes seconds on slow cards
		s.pool.refill(ctx, s.spareSlots())
		for _, l := range s.lanes {
			l.repair()
		}
		err := s.findLosses()
		if err != nil && !failing { // the search is repeated every few seconds, the warning is not
			s.log.Warn("the search for lost records failed; it is repeated", "error", err)
		}
		failing = err != nil
		s.retain()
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

// wake makes Run begin its next round at once.
func (s *Store) wake() { retry.Wake(s.reclaim) }

// Close commits the queued groups, saves the small facts and unlocks the
// folder. Appends after it fail with ErrClosed.
func (s *Store) Close() error {
	if s.closing.Swap(true) {
		return nil
	}
	for _, l := range s.lanes {
		l.stop()
	}
	s.repacker.acquire() // a pack that is being written is given up first
	s.repacker.release()
	err := errors.Join(s.SaveFacts(), s.writeWitness(true))
	s.closeFiles()
	return err
}

// factsLane returns the lane for facts that belong to no stream: if possible one that is in use
// and not latched.
func (s *Store) factsLane() *lane {
	home := s.lanes[factsLaneDefault]
	for _, l := range s.lanes {
		works, used := !l.isLatched.Load(), l.needed.Load() > 0
		if works && used && (home.needed.Load() == 0 || home.isLatched.Load()) {
			home = l
		}
	}
	return home
}

const factsLaneDefault = 1 // normal

// SaveFacts makes all small facts durable, with one commit.
func (s *Store) SaveFacts() error {
	changes := s.state.changed()
	if len(changes) == 0 {
		return nil
	}
	l := s.factsLane()
	l.work.Lock()
	defer l.work.Unlock()
	return l.commitFacts(changes...)
}

// closeFiles closes all open files.
func (s *Store) closeFiles() {
	for _, l := range s.lanes {
		if l.file != nil {
			l.file.Close()
			l.file = nil
		}
	}
	if s.files != nil {
		s.files.closeAll()
	}
	if s.lock != nil {
		s.lock.Close()
	}
}
