package replay

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/drain/pace"
	"cistern/bridge/drain/rebatch"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

const (
	// bufferBytes limits a replay's read buffers, which are in addition to those of the live drain.
	bufferBytes = 4 << 20
	// pollInterval is how often a replay checks for paused partitions and retries a failed read during its
	// search.
	pollInterval = time.Second
)

// Log provides the committed records of a partition. *segstore.Log implements it and documents the methods.
type Log interface {
	Partition() metadata.PartitionID
	StartOffset() int64
	HighWatermark() int64
	OffsetForTime(from, unixMs int64) int64
	DeletedBefore() (t time.Time, ok bool)
	Read(offset int64, buf []byte, maxBytes int) ([]byte, error)
}

// Source is a partition to replay.
type Source struct {
	Log     Log
	IDs     rebatch.IDs    // nil if records are sent without them
	Begin   int64          // the first offset to consider
	End     int64          // the offset just past the last record to consider; at most the high watermark
	Backlog []drain.Range  // offsets below End that the live drain has yet to send, which a replay would only duplicate
	Skipped drain.Filters  // records of Backlog that the live drain will not send
	Stopped string         // why the live drain can't send its backlog until an operator acts; empty if it can
	Target  drain.Target   // the live drain's target; zero if it has none yet
	Codec   metadata.Codec // the stream's codec
}

// Limit reduces s to the records in r, which are none if r names another log.
func (s *Source) Limit(r record.LogRange) {
	s.Begin = min(r.From, s.End)
	s.End = min(r.To, s.End)
	if s.IDs == nil || !strings.HasPrefix(s.IDs(0), r.Log+"/") {
		s.End = 0
	}
}

// Selection selects records by topic and time.
type Selection struct {
	Topic string    // an MQTT topic filter; empty means all records
	Since time.Time // the earliest timestamp; zero means no limit
	Until time.Time // the exclusive upper bound on timestamps; zero means no limit

	BootAt func(boot string) (unixMs int64, ok bool) // see rebatch.Config; may be nil
}

// Validate returns an error if Topic is not a valid filter.
func (s Selection) Validate() error {
	if s.Topic != "" && !packet.ValidFilter(s.Topic) {
		return fault.Invalid.Errorf("%q is not an MQTT topic filter", s.Topic)
	}
	return nil
}

// Config configures a Replay.
type Config struct {
	ID string // the value of record.HeaderReplayed
	Selection
	Sources []Source

	// These are shared with the live drain; see drain.Config. The sink must be running.
	Sink     drain.Sink
	Limiter  *pace.Limiter
	Envelope bool
	TimeFor  func(stream string) string

	Paused func(metadata.PartitionID) bool // reports whether a partition is paused; may be nil
}

// Replay is one replay of a gateway's partitions.
type Replay struct {
	cfg        Config
	sink       *sharedSink
	drainer    *drain.Drainer
	cursors    cursors
	rejections rejections
	moved      chan struct{} // signaled when a cursor has moved
	inDoubt    atomic.Bool

	mu       sync.Mutex
	searched status.ReplayProgress // the results of the search
}

// New returns a replay. Call Run to start it.
func New(c Config) *Replay {
	r := &Replay{cfg: c, sink: &sharedSink{Sink: c.Sink, id: c.ID}, moved: make(chan struct{}, 1), searched: status.ReplayProgress{Searching: true}}
	codecs := map[string]metadata.Codec{}
	for _, s := range c.Sources {
		codecs[s.Log.Partition().Stream] = s.Codec
	}
	r.drainer = drain.New(drain.Config{
		Sink: r.sink, State: &r.cursors, DLQ: &r.rejections, BufferBytes: bufferBytes,
		Limiter: c.Limiter, Envelope: c.Envelope, TimeFor: c.TimeFor, IsReplay: true,
		LaneFor:              func(string) string { return pace.ReplayLane },
		CodecFor:             func(stream string) metadata.Codec { return codecs[stream] },
		OnCursor:             func(metadata.PartitionID, int64) { chans.Wake(r.moved) },
		OnPossibleDuplicates: func(status.InDoubtRange) { r.inDoubt.Store(true) },
		// The drainer's log messages would read like data loss in the live drain, at offsets that no log has.
		// Progress reports the same information.
		Logger: slog.New(slog.DiscardHandler),
	})
	return r
}

// Run returns nil once every record has been acknowledged, rejected or found to be missing; see [Progress].
// It keeps waiting while the uplink is down, the limiter is closed or a partition is paused. It returns
// ctx.Err() if ctx is canceled first. Run must only be called once.
func (r *Replay) Run(ctx context.Context) error {
	views, err := r.search(ctx)
	if err != nil || len(views) == 0 {
		return err
	}
	for _, v := range views {
		c := drain.NewCursor(0) // with a new producer ID, or Kafka would treat the records as duplicates
		c.Target = v.Target
		c.LogEpoch = viewEpoch
		r.cursors.Put(drain.StateKey(v.Partition()), drain.EncodeCursor(c))
		if err := r.drainer.Add(v, drain.ProducerSession{Epoch: viewEpoch, Private: true}); err != nil {
			return err
		}
	}
	paused := map[metadata.PartitionID]bool{}
	if err := r.followPauses(ctx, views, paused); err != nil {
		return err
	}
	draining, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { _ = r.drainer.Run(draining) }) // only a sink's Run can fail
	defer running.Wait()
	defer stop()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for !r.isDone(views) && err == nil {
		select {
		case <-ctx.Done():
			err = ctx.Err()
		case <-r.moved:
		case <-tick.C:
			err = r.followPauses(ctx, views, paused)
		}
	}
	return err
}

func (r *Replay) isDone(views []*view) bool {
	for _, v := range views {
		if at, _ := r.drainer.Cursor(v.Partition()); at < v.total {
			return false
		}
	}
	return true
}

// followPauses pauses and resumes partitions to match the live drain. paused holds their current state in the
// replay.
func (r *Replay) followPauses(ctx context.Context, views []*view, paused map[metadata.PartitionID]bool) error {
	for _, v := range views {
		p := v.Partition()
		if on := r.cfg.Paused != nil && r.cfg.Paused(p); on != paused[p] {
			if err := r.drainer.Pause(ctx, p, on); err != nil {
				return err
			}
			paused[p] = on
		}
	}
	return nil
}

// search returns a view of each source that has records to replay.
func (r *Replay) search(ctx context.Context) (views []*view, err error) {
	shared := newReader(ctx, r.cfg.Selection)
	shared.headers = [2]batch.RecordHeader{{Key: record.HeaderReplayed, Value: []byte(r.cfg.ID)}, {Key: record.HeaderID}}
	var done status.ReplayProgress
	publish := func(current status.ReplayProgress) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.searched = status.ReplayProgress{}
		r.searched.Add(done)
		r.searched.Add(current)
	}
	var searches []*search // all fix their start offset now, so that they notice what retention deletes before their turn
	for _, source := range r.cfg.Sources {
		v := &view{reader: shared, Source: source}
		searches = append(searches, v.newSearch())
	}
	for _, s := range searches {
		for s.next < s.end {
			err := s.advance()
			p := s.progress()
			p.Searching = true
			if err != nil {
				p.WaitReason = fmt.Sprintf("%s can't be read: %v", s.Partition(), err)
			}
			publish(p)
			if err != nil && retry.Sleep(ctx, pollInterval) != nil {
				return nil, ctx.Err()
			}
		}
		done.Add(s.progress())
		if s.total > 0 {
			views = append(views, s.view)
		}
	}
	publish(status.ReplayProgress{})
	return views, nil
}

func (s *search) progress() status.ReplayProgress {
	p := status.ReplayProgress{Records: s.total, Backlog: s.backlog, Undated: s.undated, Unreadable: s.unreadable}
	if metadata.IsOrphan(s.Partition().Stream) {
		p.Orphaned = s.total
	}
	if s.unreadable > 0 {
		p.Problems = []string{fmt.Sprintf("%s: %s that may be in the range can't be read: %v", s.Partition(), human.Plural(s.unreadable, "record"), s.cause)}
	}
	if s.backlog > 0 && s.Stopped != "" {
		p.Problems = append(p.Problems, fmt.Sprintf("%s: the drain has stopped, with %s of the range in its backlog: %s",
			s.Partition(), human.Plural(s.backlog, "record"), s.Stopped))
	}
	return p
}

func newReader(ctx context.Context, s Selection) *reader {
	shared := &reader{ctx: ctx, from: math.MinInt64, to: math.MaxInt64, topic: s.Topic}
	if !s.Since.IsZero() {
		shared.from = s.Since.UnixMilli()
	}
	if !s.Until.IsZero() {
		shared.to = s.Until.UnixMilli()
	}
	// Both passes must select the same records even if the clock is set in between, so the first result for
	// each boot is cached.
	boots := map[string]func() (int64, bool){}
	shared.shaper = rebatch.New(rebatch.Config{BootAt: func(boot string) (int64, bool) {
		if s.BootAt == nil {
			return 0, false
		}
		if boots[boot] == nil {
			boots[boot] = sync.OnceValues(func() (int64, bool) { return s.BootAt(boot) })
		}
		return boots[boot]()
	}})
	return shared
}

// Progress returns the state of the replay. It may be called at any time, from any goroutine.
func (r *Replay) Progress() (p status.ReplayProgress) {
	r.mu.Lock()
	p.Add(r.searched)
	r.mu.Unlock()
	s := r.drainer.Status()
	for i := range s.Partitions {
		p.Add(r.progressOf(&s.Partitions[i], &s.Uplink))
	}
	return p
}

func (r *Replay) progressOf(s *status.PartitionDrain, uplink *status.Uplink) status.ReplayProgress {
	p := status.ReplayProgress{
		Sent: max(0, s.Cursor-s.DeadLettered-s.Missed), Rejected: s.DeadLettered, Missing: s.Missed, Restamped: s.Restamped,
		PossibleDuplicates: r.inDoubt.Load() || (s.Resent > 0 && r.sink.atLeastOnce.Load()),
	}
	if s.Lag > 0 {
		p.WaitReason = waitReason(s, uplink)
	}
	if p.Rejected > 0 {
		reason, _ := r.rejections.first.Load(s.Partition)
		p.Problems = append(p.Problems, fmt.Sprintf("%s: the upstream rejected %s: %s", s.Partition, human.Plural(p.Rejected, "record"), reason))
	}
	if p.Missing > 0 {
		p.Problems = append(p.Problems, fmt.Sprintf("%s: retention deleted, or the disk lost, %s during the replay", s.Partition, human.Plural(p.Missing, "record")))
	}
	return p
}

// waitReason returns why a partition is not making progress, or "".
func waitReason(s *status.PartitionDrain, uplink *status.Uplink) string {
	switch {
	case s.Paused:
		return fmt.Sprintf("%s is paused; `cistern drain resume` resumes it", s.Partition)
	case uplink.State == status.UplinkDown:
		return "the uplink is down: " + uplink.LastError
	case uplink.Pacing != nil && !uplink.Pacing.Open:
		return uplink.Pacing.Reason
	case s.Reason != "":
		return fmt.Sprintf("%s: %s", s.Partition, s.Reason)
	}
	return ""
}

// sharedSink adapts the live drain's sink for use by a replay's drainer.
type sharedSink struct {
	drain.Sink
	id          string      // of the replay
	atLeastOnce atomic.Bool // the upstream does not recognize resent records
}

// Run just waits, because the live drain runs the sink.
func (s *sharedSink) Run(ctx context.Context) error {
	<-ctx.Done()
	return nil
}

// Open opens a sender that does not share its queue with live records.
func (s *sharedSink) Open(ctx context.Context, p metadata.PartitionID, c *drain.Cursor, opening drain.OpenOptions) (drain.Sender, error) {
	opening.Flow = drain.Replay
	opening.ReplayID = s.id
	sender, err := s.Sink.Open(ctx, p, c, opening)
	if err == nil && sender.Traits().Unnumbered {
		s.atLeastOnce.Store(true)
	}
	return sender, err
}

// cursors is an in-memory drain.State.
type cursors struct{ values sync.Map }

func (c *cursors) Get(key string) []byte {
	value, _ := c.values.Load(key)
	b, _ := value.([]byte)
	return b
}

func (c *cursors) Put(key string, value []byte) { c.values.Store(key, value) }

func (c *cursors) PutSync(key string, value []byte) error {
	c.Put(key, value)
	return nil
}

// rejections is a drain.DLQ that only keeps the reasons. The records are still in their log, and the
// dead-letter queue needs its space for the live drain, which stops when the queue is full.
type rejections struct {
	first sync.Map // maps a metadata.PartitionID to the error string of its first rejected record
}

func (r *rejections) Add(p drain.DeadLetter) error {
	r.first.LoadOrStore(p.Partition, p.Detail)
	return nil
}
