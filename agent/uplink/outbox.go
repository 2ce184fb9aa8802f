package uplink

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/part"
	"cistern/bridge/auth/certs"
	"cistern/bridge/drain"
	"cistern/bridge/drain/pace"
	"cistern/bridge/drain/rebatch"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/netutil/dialer"
	"cistern/bridge/status"
	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica"
)

// Config of an Outbox.
type Config struct {
	File       *config.Config // the gateway's configuration
	Store      *segstore.Store
	Journal    segstore.Config                         // of Store; the quarantine's is made from it
	Stream     func(name string) metadata.StreamConfig // the configuration in effect; zero if there is no such stream
	BootAt     func(boot string) (int64, bool)         // see shape.Config
	Origin     func() string                           // see message.Origin
	InstanceID string                                  // of this data folder on this computer
	Retained   Retained                                // not used before Start
	Logins     *certs.CredentialSet
	Now        func() time.Time // for the uplink's hours and daily bytes; nil: time.Now
	Logger     *slog.Logger

	Alone bool // on a site of one

	// These are nil for an Outbox that is not opened.
	Site     Site
	Replicas *replica.Manager
	Quorum   metadata.Quorum
}

// Site is the site of a gateway. site.Site implements it, and has the documentation.
type Site interface {
	api.Gateways
	Image() *metadata.Image
	Streams() []metadata.StreamConfig
	SettingsHere(metadata.StreamConfig) metadata.StreamConfig
	IsOutside() bool
	WithDLQ() []string
	DrainOf(metadata.NodeID) (uplink string, stopped bool)
	CheckMajority() error
	Propose(context.Context, metadata.Change) (metadata.Result, error)
}

// Upstream sends the records of a gateway to the centre. Without an uplink it only keeps their positions.
type Upstream struct {
	Drain   *drain.Drainer // nil without an uplink, and before Open
	Cursors *Cursors
	Orphans *Orphans

	cfg        Config
	config     *config.Config
	store      *segstore.Store
	site       Site
	log        *slog.Logger
	sink       drain.Sink    // nil without an uplink
	limiter    *pace.Limiter // nil without an uplink
	network    dialer.Dialer // opens all connections of the uplink
	testDial   dialFunc      // replaces network.Dial; nil outside tests
	load       linkLoad
	dlq        *dlq                              // nil before Open
	ages       sync.Map                          // metadata.PartitionID → age of its backlog
	subscriber atomic.Pointer[client.Subscriber] // see StartBridge; nil before it
	replaying  chan struct{}                     // holds a value while a replay runs here
}

// New returns an Outbox. Before Open it can only export records, and check the uplink's configuration.
func New(c Config) *Upstream {
	o := &Upstream{cfg: c, config: c.File, store: c.Store, site: c.Site, log: c.Logger, replaying: make(chan struct{}, 1)}
	cursors := CursorsConfig{
		Store: c.Store, Replicas: c.Replicas, Quorum: c.Quorum, Alone: c.Alone, Logger: c.Logger,
		Add: o.addDrain, Remove: func(p metadata.PartitionID) <-chan struct{} { return o.Drain.Remove(p) },
		LiveFirst: c.File.Uplink.Order == config.OrderLiveFirst,
	}
	if c.Site != nil {
		cursors.Propose, cursors.Settings = c.Site.Propose, c.Site.SettingsHere
	}
	o.Cursors = NewCursors(cursors)
	o.Orphans = NewOrphans(OrphansConfig{CursorsConfig: cursors, Cursors: o.Cursors,
		DrainOf: func(n metadata.NodeID) (string, bool) { return c.Site.DrainOf(n) }})
	return o
}

// Open opens the quarantine, makes the drain if an uplink is configured, and releases the records that were drained before. It does
// not connect yet. The caller has to call Close, also after an error.
func (o *Upstream) Open() error {
	journal := o.cfg.Journal
	journal.SegmentBytes = segstore.DefaultSegmentBytes // it holds any batch; three of the largest would take 192 MiB for one record
	o.dlq = openDLQ(journal)
	if err := o.beginSessions(o.store.Logs()); err != nil {
		return err
	}
	if err := o.releaseDrained(); err != nil || o.config.Uplink.Upstream() == config.UpstreamNone {
		return err
	}
	return o.openDrain()
}

func (o *Upstream) openDrain() error {
	sink, err := o.newSink()
	if err != nil {
		return err
	}
	o.sink, o.limiter = sink, o.newLimiter(sink)
	o.Drain = drain.New(o.drainConfig())
	o.advanceRetries() // before other logs can add to the quarantine: see removeUnpassed
	o.Cursors.update() // a site of one has assigned its partitions already
	o.Orphans.cfg.Drain = o.Drain
	return o.Orphans.Update(context.Background()) // before newer logs are drained
}

// Start calls start for each part of the outbox. Each runs until its context ends.
func (o *Upstream) Start(start part.StartFunc) {
	start(part.OrphanedLogs, o.Orphans.Run)
	if o.Drain == nil {
		return
	}
	start(part.Drain, o.Drain.Run)
	start(part.Retries, o.retryDeadLettered)
	start(part.DrainAssignments, o.Cursors.Run)
}

// Poll has to be called every few seconds. It lets the limiter notice a new hour or day, and watches the link and the backlog.
func (o *Upstream) Poll() {
	if o.Drain != nil {
		o.pollLink()
	}
	o.limiter.Poll()
}

// SaveCounts saves the uplink's byte counts in the journal, before that is closed.
func (o *Upstream) SaveCounts() { o.limiter.Close() }

// Close closes the quarantine.
func (o *Upstream) Close() error { return o.dlq.close() }

// AddStream begins the tenures of a stream that was created after Open, if no drain does that.
func (o *Upstream) AddStream(name string) error {
	if o.Drain != nil {
		return nil
	}
	return o.beginSessions(slices.DeleteFunc(o.store.Logs(), func(log *segstore.Log) bool { return log.Partition().Stream != name }))
}

// isForUpstream reports whether a log's records go to the centre.
func (o *Upstream) isForUpstream(log *segstore.Log) bool {
	c, _ := o.store.Stream(log.Partition().Stream)
	return c.Drains()
}

// addDrain adds a log to the drain. Before, it removes batches from the quarantine that the drain will send again.
func (o *Upstream) addDrain(log drain.Log, session drain.ProducerSession) error {
	if err := o.dlq.removeUnpassed(log, o.Cursors); err != nil {
		o.log.Warn("a quarantined record may be sent twice", incident.Duplicates.Attr(), "partition", log.Partition(), "error", err)
	}
	return o.Drain.Add(log, session)
}

// beginSessions begins a tenure for each log of a site of one, before it takes records. The card may be a copy, whose new
// records must not get the producer ids of another one. It does so without an uplink too: that may be configured after the card
// was copied. Then all copies send the records that they share with the same producer ids.
func (o *Upstream) beginSessions(logs []*segstore.Log) error {
	if !o.cfg.Alone {
		return nil
	}
	for _, log := range logs {
		if stream := log.Partition().Stream; metadata.IsTable(stream) || metadata.IsGatewayLocal(stream) {
			continue
		}
		session := drain.ProducerSession{Epoch: log.Epoch(), Standalone: true, StoreID: fmt.Sprintf("%x", o.store.ID())}
		if _, err := storedDrainer(log, o.Cursors, session); err != nil {
			return err
		}
	}
	return nil
}

// codecOf returns the codec of a stream. An orphaned stream has that of its origin.
func (o *Upstream) codecOf(stream string) metadata.Codec {
	return o.cfg.Stream(metadata.Origin(stream)).Codec
}

// addUnproven stores records for the warning POSSIBLE_DUPLICATES. A failed write does not stop the drain: the status has them
// until the next restart.
func (o *Upstream) addUnproven(u status.InDoubtRange) {
	if err := drain.AddPossibleDuplicates(o.store.State(), u); err != nil {
		o.log.Warn("possible duplicates can't be stored", "stream", u.Stream, "partition", u.Partition, "first", u.First, "last", u.Last, "error", err)
	}
}

// addRestamped counts records for the warning TIMESTAMPS_REPLACED. As in addUnproven, a failed write does not stop the drain.
func (o *Upstream) addRestamped(p metadata.PartitionID, records int64) {
	if err := drain.AddRestamped(o.store.State(), p, records); err != nil {
		o.log.Warn("the count of replaced timestamps can't be stored", "partition", p, "records", records, "error", err)
	}
}

func (o *Upstream) drainConfig() drain.Config {
	c := drain.Config{
		Sink: o.sink, State: o.Cursors, DLQ: o.dlq, Limiter: o.limiter,
		Shaper: rebatch.New(rebatch.Config{BootAt: o.cfg.BootAt, Logger: o.log}),
		Linger: o.config.Uplink.Linger, Envelope: o.config.Uplink.Envelope, Site: o.config.Gateway.Site, Logger: o.log,
		CutOff: o.Cursors.IsCutOff, AwaitsOlder: o.Orphans.AwaitsOlder, Repairer: o.cfg.Replicas.Repairer(),
		LaneFor:              func(stream string) string { return o.cfg.Stream(metadata.Origin(stream)).Lane },
		OnRestamped:          o.addRestamped,
		CodecFor:             o.codecOf,
		OnPossibleDuplicates: o.addUnproven,
		OnCursor: func(p metadata.PartitionID, offset int64) {
			if metadata.IsRetry(p.Stream) {
				o.dlq.wake()
				return
			}
			o.cfg.Replicas.SetCursor(o.store.Log(p), offset)
		},
	}
	if o.config.Uplink.Order == config.OrderLiveFirst {
		c.Order = drain.OrderLiveFirst
	}
	return c
}

// newLimiter returns the limiter of the uplink's rate, hours and daily bytes. It reads the sink's state for the
// ramp-up after an outage.
func (o *Upstream) newLimiter(sink drain.Sink) *pace.Limiter {
	u := &o.config.Uplink
	memory := paceMemory{o.store.State(), o.log}
	return pace.New(pace.Config{
		BytesPerSecond: u.BytesPerSecond, Weights: u.Weights, LiveFirst: u.Order == config.OrderLiveFirst,
		Schedule: u.Schedule, DailyBytes: u.DailyBytes, RampUp: o.config.Internal.RampUp,
		Load: memory.load, Save: memory.save, Wire: o.network.Traffic, Now: o.cfg.Now,
		Uplink: func() (time.Time, bool) {
			s := sink.Uplink()
			return s.Since, s.State == status.UplinkUp
		},
	})
}

// releaseDrained sets the released offset of each log after a start, so that retention can delete drained and exported
// records. It runs before the drain and the replicas, which own that offset afterwards.
func (o *Upstream) releaseDrained() error {
	for _, log := range o.store.Logs() {
		if !o.isForUpstream(log) {
			continue
		}
		if !o.Cursors.isOwn(log.Partition()) && !o.site.IsOutside() {
			if err := RestoreReleased(o.store, log); err != nil {
				return err
			}
			continue
		}
		d, err := storedDrainer(log, o.store.State(), drain.ProducerSession{Epoch: drain.EpochStored})
		if err != nil {
			return err
		}
		next, _ := d.Cursor(log.Partition())
		log.Release(next)
	}
	if !o.cfg.Alone {
		return nil
	}
	return o.store.SetWithoutReplicas()
}

// drainsHere reports whether this gateway drains a partition.
func (o *Upstream) drainsHere(p metadata.PartitionID) bool {
	if o.Drain == nil {
		return false
	}
	_, ok := o.Drain.Cursor(p)
	return ok
}

// storedDrainer returns a drainer with the cursor of a partition in state. It sends nothing.
func storedDrainer(log *segstore.Log, state drain.State, session drain.ProducerSession) (*drain.Drainer, error) {
	d := drain.New(drain.Config{State: state, Logger: slog.New(slog.DiscardHandler),
		OnCursor: func(_ metadata.PartitionID, offset int64) { log.SetCursor(offset) }})
	return d, d.Add(log, session)
}
