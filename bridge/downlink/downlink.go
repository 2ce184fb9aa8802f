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

// Config of a Downlink.
type Config struct {
	Site    string                  // its name
	Gateway string                  // the name of this one; "" for a standalone gateway
	Allows  func(topic string) bool // reports whether commands may have an MQTT topic

	Source Source // nil if no commands are read; those on site are still delivered
	// Shared means that other sites read the same topic upstream, so that each command has to name its site.
	Shared bool
	// MayRead reports whether it is this gateway's turn to read, and its uplink may be used.
	MayRead func() bool

	Store *segstore.Store // this gateway's replicas
	Logs  func(metadata.PartitionID) (fanout.Log, error)
	// Partitions returns the partitions in which local messages on a topic may be, the likeliest first.
	Partitions func(topic string) []metadata.PartitionID
	Leader     interface{ Deliver([]*replica.Append) } // appends commands
	Records    table.Records                           // appends receipts
	Table      *table.Table                            // see TableName

	// PinBytes is how many bytes of commands may follow a pending one before the store is free to delete it.
	PinBytes int64

	// Now returns the time as this gateway knows it by itself. It must not block.
	Now func() (time.Time, TimeSource)
	// AskTime asks the upstream for its time, which Now then has soon. It must not block, and may be nil.
	AskTime func()
	// ClockMark appends the header cistern.clock of a receipt: see message.Form.
	ClockMark func(dst []byte, now time.Time) []byte

	// Response carries out a command whose topic begins with RequestPrefix. It has to check who sent it: Allows does not apply. The
	// answer is JSON, and goes into the receipt. After a crash it may be called again for the same command. If it is nil, such
	// commands are rejected.
	Response func(ctx context.Context, topic string, payload []byte) (response []byte, err error)

	Logger *slog.Logger
}

// replicatedLog is a log of Config.Logs that has replicas on other gateways. *sitelog.Log implements it, and describes the methods.
type replicatedLog interface {
	AckedBelow() int64
	EndsBefore(ctx context.Context, offset int64) bool
	Verify() <-chan struct{}
}

// Subscribers finds the addressees of commands. *mqtt.Server implements it.
type Subscribers interface {
	IsAwaitedHere(*mqtt.PendingCommand) bool
	FindSessions(context.Context) (func(*mqtt.PendingCommand) bool, error)
}

// Downlink is the downlink at one gateway. It implements mqtt.Commands.
type Downlink struct {
	c           Config
	started     time.Time
	index       index
	claims      *claims
	clock       clock
	stalls      stalls
	ledgerWork  chan struct{} // has a value when the ledger has to take a step
	limiter     *retry.LogLimiter
	timeWaited  time.Duration         // see Inbox.AwaitTime
	diskChecked atomic.Pointer[int64] // the end of the commands stream when the source had first found its position; nil before

	mu           sync.Mutex
	reading      bool
	err          error     // why it does not read, although it is this gateway's turn
	failingSince time.Time // zero without err
	timeWantedAt time.Time // when a command last had to wait for the time
	namesakeAt   time.Time // see Inbox.NoteNamesake
}

// New returns a Downlink, and pins the pending commands in the store. Run and Read have to run.
func New(c Config) *Downlink {
	d := &Downlink{c: c, started: time.Now(), claims: newClaims(), ledgerWork: make(chan struct{}, 1), limiter: retry.NewLogLimiter(c.Logger)}
	d.index.topics, d.index.byTopic = map[int64]string{}, map[string][]*entry{}
	d.clock.work, d.stalls.all = make(chan struct{}, 1), map[string]stalledWrite{}
	d.followCheckpoint()
	return d
}

// Run tracks the deliveries of commands, and keeps the ledger when that is this gateway's turn. It returns nil when ctx has ended,
// which should be after the subscribers have left.
func (d *Downlink) Run(ctx context.Context, s Subscribers) error {
	var running sync.WaitGroup
	running.Go(func() { d.followTable(ctx) })
	running.Go(func() { d.keepLedger(ctx, s) })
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
	running.Go(func() { d.writeNotes(writing) })
	d.noteAwaited(ctx, s)
	stopWriting()
	running.Wait()
	return nil
}

// diskCheckTime limits the wait of awaitsDiskCheck. It is below stallTime, so that no local message overtakes a command meanwhile.
const diskCheckTime = 4 * time.Second

// awaitsDiskCheck reports whether a standalone gateway has just started, and has yet to learn from the upstream whether its disk is
// an old image. Devices reconnect faster than that. On a site, the other replicas correct a restored disk.
func (d *Downlink) awaitsDiskCheck() bool {
	isStandaloneReader := d.c.Gateway == "" && d.c.Source != nil
	if !isStandaloneReader || time.Since(d.started) >= diskCheckTime {
		return false
	}
	end := d.diskChecked.Load()
	return end == nil || d.index.end() < *end
}

// pinInterval is the time after which a new replica of the commands stream is pinned.
const pinInterval = 5 * time.Second

// checkInterval is how often the downlink checks Config.MayRead, and whether the time is known.
const checkInterval = time.Second

// Read reads commands whenever this gateway may, until ctx ends.
func (d *Downlink) Read(ctx context.Context) error {
	if d.c.Source == nil {
		<-ctx.Done()
	}
	for ctx.Err() == nil {
		if d.c.MayRead() {
			d.readTurn(ctx)
		}
		_ = retry.Sleep(ctx, retry.UntilNext(checkInterval)) // ends early only with ctx
	}
	return nil
}

// readTurn reads until ctx ends or this gateway may not read any more.
func (d *Downlink) readTurn(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	var reader sync.WaitGroup
	reader.Go(func() { d.readAgainAndAgain(ctx) })
	for retry.Sleep(ctx, retry.UntilNext(checkInterval)) == nil && d.c.MayRead() {
	}
	cancel()
	reader.Wait()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.reading, d.err, d.failingSince = false, nil, time.Time{}
}

// Pauses between two attempts. Each attempt to read costs a new connection, so a lasting fault must not repeat it often.
const (
	minPause = 100 * time.Millisecond
	maxPause = time.Minute
)

func (d *Downlink) readAgainAndAgain(ctx context.Context) {
	pause := retry.Backoff{Min: minPause, Max: maxPause}
	for {
		began := time.Now()
		storing, err := d.readOnce(ctx)
		if ctx.Err() != nil {
			return
		}
		if storing || time.Since(began) > maxPause {
			pause.Reset()
		}
		d.setReading(err)
		if pause.Sleep(ctx) != nil {
			return
		}
	}
}

// readOnce reads until an error. storing means that the site has got commands meanwhile, or that the upstream was not asked.
func (d *Downlink) readOnce(ctx context.Context) (storing bool, err error) {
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

// setReading notes that the source waits for commands, or has failed with err.
func (d *Downlink) setReading(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case err == nil && !d.reading:
		d.failingSince = time.Time{}
		d.c.Logger.Info("downlink: this gateway reads the commands")
	case err != nil && (d.err == nil || d.err.Error() != err.Error()):
		d.c.Logger.Info("downlink: commands are not read, trying again", "error", err)
	}
	if err != nil && d.failingSince.IsZero() {
		d.failingSince = time.Now()
	}
	d.reading, d.err = err == nil, err
}
