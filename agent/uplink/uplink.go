package uplink

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/kept"
	"cistern/agent/part"
	"cistern/bridge/auth/certs"
	"cistern/bridge/drain"
	"cistern/bridge/drain/pace"
	"cistern/bridge/drain/rebatch"
	"cistern/bridge/netutil/dialer"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica"
)

// Config configures an Upstream.
type Config struct {
	File        *config.Config        // the gateway's configuration
	Live        func() *config.Config // File with the current routes and streams; nil if they never change
	InstanceID  string                // identifies this data directory on this host
	Credentials *certs.CredentialSet
	Logger      *slog.Logger

	Store    *segstore.Store
	Kept     *kept.Queues
	Site     Site
	Replicas *replica.Manager
	Quorum   metadata.Quorum
	Retained Retained
	Time     Timekeeper
	Now      func() time.Time // for the uplink's schedule and daily budget; nil means time.Now
}

// live returns the config with the current routes and streams.
func (c *Config) live() *config.Config {
	if c.Live == nil {
		return c.File
	}
	return c.Live()
}

// Retained holds the site's retained messages.
type Retained interface {
	// IsCurrent implements mqttsink.Config.Current.
	IsCurrent(topic string, payload []byte) bool
}

// Timekeeper dates the records that arrived before the clock was set. It is implemented by clock.Timekeeper.
type Timekeeper interface {
	BootAt(boot string) (unixMilli int64, ok bool)
	ExpectsTime() bool
	Now() (now time.Time, isKnown bool)
	Shaper() *rebatch.Shaper
}

// Site is the gateway's site. It is implemented by site.Site, where the methods are documented.
type Site interface {
	api.Gateways
	ID() string
	Origin() string
	IsStandalone() bool
	Image() *metadata.Image
	SharedImage() *metadata.Image
	Stream(name string) (metadata.StreamConfig, bool)
	Streams() []metadata.StreamConfig
	EffectiveConfig(metadata.StreamConfig) metadata.StreamConfig
	IsOutside() bool
	PeersWithDeadLetters() []string
	PeerSends(n metadata.NodeID, orphaned string) bool
	PeersWithUplink(state string) int
	CheckMajority() error
	Propose(context.Context, metadata.Change) (metadata.Result, error)
}

// Upstream sends a gateway's records upstream. If no uplink is configured, it only tracks their positions.
type Upstream struct {
	Drain   *drain.Drainer // nil without an uplink
	Cursors *Cursors
	Orphans *Orphans
	Retirer *Retirer

	cfg          Config
	config       *config.Config
	store        *segstore.Store
	site         Site
	log          *slog.Logger
	sink         drain.Sink    // nil without an uplink
	limiter      *pace.Limiter // also for bridges
	network      dialer.Dialer // opens all connections of the uplink
	shared       sharedLinks
	testDial     dialFunc // replaces network.Dial; nil outside tests
	load         linkLoad
	silence      silence
	peersDown    int                       // see hasPeerFailed; used only by Poll
	peerFailedAt atomic.Pointer[time.Time] // when it last returned true
	retries      *retries                  // nil without an uplink
	ages         timeCache                 // of the first undrained records
	oldestStored timeCache                 // when those were stored; see recordAge
	lastDrained  timeCache                 // of the last drained records
	replaying    chan struct{}             // holds a value while a replay runs here
}

// Open creates the drain if an uplink is configured, and releases the records that were already drained. It does not
// connect yet.
func Open(c Config) (*Upstream, error) {
	o := newUpstream(c)
	return o, o.open()
}

func newUpstream(c Config) *Upstream {
	o := &Upstream{cfg: c, config: c.File, store: c.Store, site: c.Site, log: c.Logger, replaying: make(chan struct{}, 1)}
	o.Cursors = newCursors(c)
	o.Orphans = newOrphans(c, o.Cursors, o)
	o.Retirer = newRetirer(c, o.Cursors, o.awaitsReplay)
	return o
}

func (u *Upstream) open() error {
	if err := u.startSessions(u.store.Logs()); err != nil {
		return err
	}
	if err := u.releaseDrained(); err != nil {
		return err
	}
	return u.openDrain()
}

func (u *Upstream) openDrain() error {
	sink, err := u.newSink()
	if err != nil {
		return err
	}
	u.sink = sink
	u.limiter = u.newLimiter(sink)
	if sink == nil {
		return nil
	}
	u.retries = newRetries(u)
	u.Drain = drain.New(u.drainConfig())
	u.Cursors.drainer = logDrainer{u.Drain, u}    // a cycle: the drain keeps its state in the cursors, which give it its logs
	u.Cursors.update()                            // a standalone gateway has already assigned its partitions
	return u.Orphans.Update(context.Background()) // before newer logs are drained
}

// Start calls start for each component of the uplink. Each runs until its context is canceled.
func (u *Upstream) Start(start part.StartFunc) {
	start(part.OrphanedLogs, u.Orphans.Run)
	if u.Drain == nil {
		return
	}
	start(part.Drain, u.Drain.Run)
	start(part.Retries, u.retries.run)
	start(part.DrainAssignments, u.Cursors.Run)
}

// Poll must be called every few seconds. It lets the limiter notice a new hour or day, and monitors the link
// and the backlog.
func (u *Upstream) Poll() {
	if u.Drain != nil {
		u.pollLink()
	}
	u.limiter.Poll()
}

// SetLimits applies the live options of [uplink].
func (u *Upstream) SetLimits(c *config.Uplink) {
	u.limiter.SetLimits(c.BytesPerSecond, c.DailyBytes, c.Schedule)
	if u.Drain != nil {
		u.Drain.SetLinger(c.Linger)
	}
}

// flushTimeout leaves time for the last report within the limit for a stage of the shutdown.
const flushTimeout = 5 * time.Second

// Flush sends the records that are lingering, and waits up to flushTimeout until they have arrived. Call it once, when
// the gateway stops.
func (u *Upstream) Flush() {
	if u.Drain == nil {
		return
	}
	var d api.Document
	_, d.Streams = u.uplinkStatus()
	u.Drain.EndLinger()
	deadline := time.Now().Add(flushTimeout)
	for s, p := range d.Partitions() {
		for p.Backlog.Lingering > 0 {
			if next, isHere := u.Drain.Cursor(s.ID(p)); !isHere || next >= p.HighWatermark {
				break
			}
			if time.Now().After(deadline) {
				u.log.Warn("the upstream has not acknowledged the last records in time: they stay in the backlog", "partition", s.ID(p))
				break
			}
			time.Sleep(10 * time.Millisecond)
		}
	}
}

// SaveCounts saves the uplink's byte counts in the journal. Call it before the journal is closed.
func (u *Upstream) SaveCounts() { u.limiter.Close() }

// AddStream starts the producer sessions of a stream that was created after Open, unless there is a drain to
// do that.
func (u *Upstream) AddStream(name string) error {
	if u.Drain != nil {
		return nil
	}
	return u.startSessions(slices.DeleteFunc(u.store.Logs(), func(log *segstore.Log) bool { return log.Partition().Stream != name }))
}

// isForUpstream reports whether a log's records go upstream.
func (u *Upstream) isForUpstream(log *segstore.Log) bool {
	c, _ := u.store.Stream(log.Partition().Stream)
	return c.Drains()
}

// addDrain adds a log to the drain, once it is known which of its records the previous drainer has dead-lettered.
func (u *Upstream) addDrain(log drain.Log, session drain.ProducerSession) error {
	if !u.Cursors.isLocal(log.Partition()) || metadata.IsRetry(log.Partition().Stream) { // others may be added before the replicas run
		u.cfg.Kept.Letters.AwaitCommitted(u.Cursors.waits)
	}
	return u.Drain.Add(log, session)
}

// logDrainer is the drain, with addDrain in place of its Add.
type logDrainer struct {
	*drain.Drainer
	upstream *Upstream
}

func (d logDrainer) Add(log drain.Log, session drain.ProducerSession) error {
	return d.upstream.addDrain(log, session)
}

// stream returns the config in effect for a stream, or the zero value if there is no such stream.
func (u *Upstream) stream(name string) metadata.StreamConfig {
	c, _ := u.site.Stream(name)
	return c
}

// startSessions starts a producer session for each log of a standalone gateway, before the log accepts
// records. The disk may be a copy, and its new records must not get the same producer IDs as those of another
// copy. This is done even without an uplink, which may be configured after the disk was copied. All copies
// then send the records that they share under the same producer IDs.
func (u *Upstream) startSessions(logs []*segstore.Log) error {
	if !u.site.IsStandalone() {
		return nil
	}
	for _, log := range logs {
		if stream := log.Partition().Stream; metadata.IsTable(stream) || metadata.IsGatewayLocal(stream) {
			continue
		}
		// The new session moves the cursor back to the end of the log, which erases the proof that records lost
		// beyond it were drained. Releasing them first would reset the log, and subscribers may need its other records.
		stored, err := storedDrainer(log, u.Cursors, drain.ProducerSession{Epoch: drain.EpochStored})
		if err != nil {
			return err
		}
		drained, _ := stored.Cursor(log.Partition())
		log.MarkDrained(max(drained, drain.DrainedAhead(u.Cursors.Get(drain.StateKey(log.Partition())), log.EndOffset())))
		session := drain.ProducerSession{Epoch: log.Epoch(), Standalone: true, StoreID: fmt.Sprintf("%x", u.store.ID())}
		if _, err := storedDrainer(log, u.Cursors, session); err != nil {
			return err
		}
	}
	return nil
}

// codecFor returns the codec of a stream. An orphaned stream uses the codec of its origin.
func (u *Upstream) codecFor(stream string) metadata.Codec {
	return u.stream(metadata.Origin(stream)).Codec
}

// addPossibleDuplicates stores a range of records for the POSSIBLE_DUPLICATES warning. A failed write does not stop the
// drain; the status still shows the range until the next restart.
func (u *Upstream) addPossibleDuplicates(uplink status.InDoubtRange) {
	if err := drain.AddPossibleDuplicates(notes{u.store}, uplink); err != nil {
		u.log.Warn("possible duplicates can't be stored", "stream", uplink.Stream, "partition", uplink.Partition, "first", uplink.First, "last", uplink.Last, "error", err)
	}
}

// addRestamped counts records for the warning TIMESTAMPS_REPLACED. As in addPossibleDuplicates, a failed write
// does not stop the drain.
func (u *Upstream) addRestamped(p metadata.PartitionID, records int64) {
	if err := drain.AddRestamped(notes{u.store}, p, records); err != nil {
		u.log.Warn("the count of replaced timestamps can't be stored", "partition", p, "records", records, "error", err)
	}
}

func (u *Upstream) drainConfig() drain.Config {
	c := drain.Config{
		Sink: u.sink, State: u.retries, DLQ: u.retries, NextDeadLetter: u.cfg.Kept.Letters.Next, Limiter: u.limiter,
		Shaper: u.cfg.Time.Shaper(), ExpectsTime: u.cfg.Time.ExpectsTime,
		Linger: u.config.Uplink.Linger, Envelope: u.config.Uplink.Envelope, AddsIDs: u.config.MQTT.HasHeader(record.HeaderID), Logger: u.log,
		CutOff: u.Cursors.IsCutOff, AwaitsOlder: u.Orphans.AwaitsOlder, IsStalled: u.Orphans.IsStalled, Repairer: u.cfg.Replicas.Repairer(),
		LaneFor:              func(stream string) string { return u.stream(metadata.Origin(stream)).Lane },
		IsUndeclared:         u.Retirer.IsUndeclaredHere,
		Address:              u.clusterAddress(),
		OnRestamped:          u.addRestamped,
		CodecFor:             u.codecFor,
		TimeFor:              u.timeFor,
		OnPossibleDuplicates: u.addPossibleDuplicates,
		OnCursor: func(p metadata.PartitionID, offset int64) {
			if metadata.IsRetry(p.Stream) {
				chans.Wake(u.cfg.Kept.Letters.Changed)
				return
			}
			u.cfg.Replicas.SetCursor(u.store.Log(p), offset)
		},
	}
	if u.config.Uplink.Order == config.OrderLiveFirst {
		c.Order = drain.OrderLiveFirst
	}
	c.IsOptional = u.isInternal
	return c
}

// newLimiter returns the limiter that enforces the uplink's rate, schedule and daily budget. It reads the
// sink's state to ramp up after an outage.
func (u *Upstream) newLimiter(sink drain.Sink) *pace.Limiter {
	uplink := &u.config.Uplink
	counts := paceStore{u.store.State(), u.log}
	return pace.New(pace.Config{
		BytesPerSecond: uplink.BytesPerSecond, LiveFirst: uplink.Order == config.OrderLiveFirst,
		Schedule: uplink.Schedule, DailyBytes: uplink.DailyBytes, RampUp: u.config.Internal.RampUp,
		Load: counts.load, Save: counts.save, Wire: u.traffic, Now: u.cfg.Now,
		Uplink: func() (time.Time, bool) {
			if sink == nil {
				return time.Time{}, false
			}
			s := sink.Uplink()
			return s.Since, s.State == status.UplinkUp
		},
	})
}

// releaseDrained sets each log's released offset at startup, so that retention can delete drained
// records. It runs before the drain and the replicas, which own that offset afterward.
func (u *Upstream) releaseDrained() error {
	for _, log := range u.store.Logs() {
		if !u.isForUpstream(log) {
			continue
		}
		if !u.Cursors.isLocal(log.Partition()) && !u.site.IsOutside() {
			if err := restoreReleased(u.store, log); err != nil {
				return err
			}
			continue
		}
		d, err := storedDrainer(log, u.store.State(), drain.ProducerSession{Epoch: drain.EpochStored})
		if err != nil {
			return err
		}
		next, _ := d.Cursor(log.Partition())
		log.Release(next)
	}
	if !u.site.IsStandalone() {
		return nil
	}
	return u.store.SetWithoutReplicas()
}

// drainsHere reports whether this gateway drains a partition.
func (u *Upstream) drainsHere(p metadata.PartitionID) bool {
	if u.Drain == nil {
		return false
	}
	_, ok := u.Drain.Cursor(p)
	return ok
}

// storedDrainer returns a drainer that loads the log's cursor from state. The drainer sends nothing.
func storedDrainer(log *segstore.Log, state drain.State, session drain.ProducerSession) (*drain.Drainer, error) {
	d := drain.New(drain.Config{State: state, Logger: slog.New(slog.DiscardHandler),
		OnCursor: func(_ metadata.PartitionID, offset int64) { log.SetCursor(offset) }})
	return d, d.Add(log, session)
}
