package downlink

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/fanout"
	"cistern/gossip/base/loglimit"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica"
	"cistern/segstore/table"
)

var (
	commandsPartition = metadata.PartitionID{Stream: metadata.CommandsStream}
	receiptsPartition = metadata.PartitionID{Stream: metadata.ReceiptsStream}
)

// Config configures a [Downlink].
type Config struct {
	Site    string                  // the site's name
	Gateway string                  // this gateway's name; "" for a standalone gateway
	Allows  func(topic string) bool // reports whether commands are allowed on an MQTT topic

	Source Source // nil if no commands are read; stored ones are still delivered
	// Shared means that other sites read the same upstream topic, so every command must name its site.
	Shared bool
	// MayRead reports whether this gateway is the one that should read commands and is allowed to use its
	// uplink.
	MayRead func() bool

	Store *segstore.Store // this gateway's replicas
	Logs  func(metadata.PartitionID) (fanout.Log, error)
	// Partitions returns the partitions that may hold local messages on a topic, most likely first.
	Partitions func(topic string) []metadata.PartitionID
	Leader     interface{ Deliver([]*replica.Append) } // appends commands
	Records    table.Records                           // appends receipts
	Table      *table.Table                            // see TableName

	// PinBytes is how many bytes of commands may follow a pending command before the store may delete it.
	PinBytes int64

	// Now returns the time according to this gateway's own sources. It must not block.
	Now func() (time.Time, TimeSource)
	// RequestTime asks the upstream for its time, which Now returns shortly afterward. It must not block, and may
	// be nil.
	RequestTime func()
	// ClockMark appends the value of a receipt's cistern.clock header to dst; see [batch.AppendClockMark].
	ClockMark func(dst []byte, now time.Time) []byte

	// HandleRequest executes an admin request, which is a command whose topic starts with RequestPrefix. It must
	// authenticate the sender, because Allows does not apply. The response is JSON and is included in the
	// receipt. It is called again for the same request after a crash and after [ErrNotNow], and anyone who can write to
	// the upstream can replay a request, so it must recognize old ones. If it is nil, admin requests are rejected.
	HandleRequest func(ctx context.Context, topic string, payload []byte) (response []byte, err error)
	// RequestsSince is the time from which a site with a new disk needs the admin requests, even if they are old. It may be zero.
	RequestsSince time.Time

	Logger *slog.Logger
}

// ErrNotNow is returned by Config.HandleRequest if the site can't execute a request at the moment. The request stays
// pending, ahead of later ones on its topic.
var ErrNotNow = errors.New("the request is deferred")

// replicatedLog is a log from Config.Logs that has replicas on other gateways. *sitelog.Log implements it and
// documents the methods.
type replicatedLog interface {
	AckedBelow() (offset int64, ok bool)
	EndsBefore(ctx context.Context, offset int64) bool
	Refresh() <-chan struct{}
	Verify() <-chan struct{}
}

// Subscribers finds the addressees of commands. [*mqtt.Server] implements it.
type Subscribers interface {
	IsAwaitedHere(*mqtt.PendingCommand) bool
	FindSessions(context.Context) (func(*mqtt.PendingCommand) mqtt.SessionMatch, error)
}

// Downlink is one gateway's part of the downlink. It implements [mqtt.Commands].
type Downlink struct {
	c           Config
	started     time.Time
	index       index
	claims      *claims
	clock       clock
	stalls      stalls
	ledgerWork  chan struct{} // signaled when the ledger has work to do
	limiter     *loglimit.Logger
	timeWaited  time.Duration         // see Inbox.AwaitTime
	diskChecked atomic.Pointer[int64] // end of the commands stream when the source first found its position; nil until then

	mu              sync.Mutex
	reading         bool
	err             error     // why reading is failing while this gateway is the reader
	failingSince    time.Time // zero if err is nil
	waitedForTimeAt time.Time // when a command last had to wait for the time
	duplicateSiteAt time.Time // see Inbox.ReportDuplicateSite
}

// New returns a Downlink and pins the pending commands in the store. The caller must run both [Downlink.Run]
// and [Downlink.Read].
func New(c Config) *Downlink {
	d := &Downlink{c: c, started: time.Now(), claims: newClaims(), ledgerWork: make(chan struct{}, 1), limiter: loglimit.New(c.Logger)}
	d.index.topics = map[int64]string{}
	d.index.byTopic = map[string][]*entry{}
	d.clock.work = make(chan struct{}, 1)
	d.stalls.all = map[string]stalledWrite{}
	d.followCheckpoint()
	return d
}

// Run tracks command deliveries, and runs the ledger whenever this gateway leads the table. It returns nil
// when ctx is canceled, which should happen only after the subscribers have disconnected.
func (d *Downlink) Run(ctx context.Context, s Subscribers) error {
	var running sync.WaitGroup
	running.Go(func() { d.followTable(ctx) })
	running.Go(func() { d.runLedger(ctx, s) })
	if d.c.Source != nil {
		running.Go(func() {
			for retry.Sleep(ctx, retry.UntilNext(pinInterval)) == nil {
				d.pin()
			}
		})
	}
	if d.c.Source != nil && d.c.Gateway != "" {
		running.Go(func() { d.shareTime(ctx) })
	}
	writing, stopWriting := context.WithCancel(context.WithoutCancel(ctx))
	running.Go(func() { d.writeNotices(writing) })
	d.reportAwaited(ctx, s)
	stopWriting()
	running.Wait()
	return nil
}

// diskCheckTimeout is the longest that commands wait for the disk check; see awaitsDiskCheck. It is shorter than
// stallTimeout, so that no local message overtakes a command in the meantime.
const diskCheckTimeout = 4 * time.Second

// awaitsDiskCheck reports whether a standalone gateway has just started and has not yet learned from the
// upstream whether its disk was restored from an old image. Devices reconnect before that check completes. In
// a multi-node site, the other replicas correct a restored disk.
func (d *Downlink) awaitsDiskCheck() bool {
	isStandaloneReader := d.c.Gateway == "" && d.c.Source != nil
	if !isStandaloneReader || time.Since(d.started) >= diskCheckTimeout {
		return false
	}
	end := d.diskChecked.Load()
	return end == nil || d.index.end() < *end
}

// pinInterval is the longest that a new replica of the commands stream stays unpinned.
const pinInterval = 5 * time.Second

// checkInterval is how often the downlink checks Config.MayRead and whether the time is known.
const checkInterval = time.Second

// Read reads commands whenever Config.MayRead allows it. It retries after errors and returns nil when ctx is
// canceled.
func (d *Downlink) Read(ctx context.Context) error {
	if d.c.Source == nil {
		<-ctx.Done()
	}
	for ctx.Err() == nil {
		if d.c.MayRead() {
			d.readWhileAllowed(ctx)
		}
		_ = retry.Sleep(ctx, retry.UntilNext(checkInterval)) // fails only if ctx is canceled
	}
	return nil
}

// readWhileAllowed reads until ctx is canceled or this gateway is no longer allowed to read.
func (d *Downlink) readWhileAllowed(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	var reader sync.WaitGroup
	reader.Go(func() { d.readWithRetry(ctx) })
	for retry.Sleep(ctx, retry.UntilNext(checkInterval)) == nil && d.c.MayRead() {
	}
	cancel()
	reader.Wait()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.reading = false
	d.err = nil
	d.failingSince = time.Time{}
}

// Bounds of the retry backoff. Every attempt to read opens a new connection, so a persistent failure must not
// be retried often.
const (
	minBackoff = 100 * time.Millisecond
	maxBackoff = time.Minute
)

func (d *Downlink) readWithRetry(ctx context.Context) {
	backoff := retry.Backoff{Min: minBackoff, Max: maxBackoff}
	for {
		start := time.Now()
		resetBackoff, err := d.readOnce(ctx)
		if ctx.Err() != nil {
			return
		}
		if resetBackoff || time.Since(start) > maxBackoff {
			backoff.Reset()
		}
		d.setReading(err)
		if backoff.Sleep(ctx) != nil {
			return
		}
	}
}

// readOnce reads until an error occurs. The first result is true if the site received commands in the
// meantime or the upstream was never contacted, in which case there is no need to back off further.
func (d *Downlink) readOnce(ctx context.Context) (resetBackoff bool, err error) {
	if err := d.c.Table.Create(ctx); err != nil {
		return true, err
	}
	in, err := d.newInbox()
	if err != nil {
		return true, err
	}
	end := in.end
	err = d.c.Source.Read(ctx, in)
	return in.end > end || errors.Is(err, replica.ErrOffsetOutOfRange), err
}

// setReading records that the source is polling for commands or, if err is not nil, that it has failed.
func (d *Downlink) setReading(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case err == nil && !d.reading:
		d.failingSince = time.Time{}
		d.c.Logger.Info("downlink: this gateway reads the commands")
	case err != nil && (d.err == nil || d.err.Error() != err.Error()):
		d.c.Logger.Info("downlink: can't read commands, retrying", "error", err)
	}
	if err != nil && d.failingSince.IsZero() {
		d.failingSince = time.Now()
	}
	d.reading = err == nil
	d.err = err
}
