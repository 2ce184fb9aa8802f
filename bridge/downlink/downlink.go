package downlink

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"cistern/bridge/admission"
	"cistern/bridge/mqtt/fanout"
	"cistern/gossip/metadata"
	"cistern/gossip/retry"
	"cistern/segstore/replica"
	"cistern/segstore/table"
)

var (
	ordersPartition   = metadata.PartitionID{Stream: metadata.OrdersStream}
	receiptsPartition = metadata.PartitionID{Stream: metadata.ReceiptsStream}
)

// TableName is the name of Config.Table.
const TableName = "downlink"

// Config of a Downlink.
type Config struct {
	Site   string                  // its name
	Allows func(topic string) bool // reports whether orders may have an MQTT topic

	Source Source // nil if no orders are read; those on site still get their receipts
	// MayRead reports whether it is this gateway's turn to read, and its uplink may be used.
	MayRead func() bool

	Logs    func(metadata.PartitionID) (fanout.Log, error)
	Leader  interface{ Deliver([]*replica.Append) } // appends orders
	Records table.Records                           // appends receipts
	Table   *table.Table                            // of the ledger

	// Now returns the time by which orders expire. If isKnown is false, it is that of a wall clock that may be wrong.
	Now func() (now time.Time, isKnown bool)
	// ClockMark appends the header cistern.clock of a receipt: see message.Form.
	ClockMark func(dst []byte, now time.Time) []byte

	// Answer carries out an order whose topic begins with RequestPrefix. It has to check who sent it: Allows does not apply. The
	// answer is JSON, and goes into the receipt. After a crash it may be called again for the same order. While it runs, other
	// receipts wait. If it is nil, such orders are refused.
	Answer func(ctx context.Context, topic string, payload []byte) (answer []byte, err error)

	Logger *slog.Logger
}

// Downlink is the downlink at one gateway. It implements mqtt.Orders.
type Downlink struct {
	c          Config
	deliveries deliveries
	limiter    *admission.LogLimiter
	timeWaited time.Duration // see Inbox.awaitTime

	mu           sync.Mutex
	isReading    bool
	err          error     // why it does not read, although it is this gateway's turn
	failingSince time.Time // zero without err
	timeWantedAt time.Time // when an order last had to wait for the time
	withheld     int64
}

// New returns a Downlink. Read, KeepLedger and WriteReceipts have to run.
func New(c Config) *Downlink {
	return &Downlink{c: c, limiter: admission.NewLogLimiter(c.Logger), deliveries: deliveries{added: make(chan struct{}, 1)}}
}

// checkInterval is how often the downlink checks Config.MayRead, and whether the time is known.
const checkInterval = time.Second

// Read reads orders whenever this gateway may, until ctx ends.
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
	d.isReading, d.err, d.failingSince = false, nil, time.Time{}
}

// Pauses between two attempts. Each attempt to read costs a new connection, so a lasting fault must not repeat it often.
const (
	pauseMin = 100 * time.Millisecond
	pauseMax = time.Minute
)

func (d *Downlink) readAgainAndAgain(ctx context.Context) {
	pause := retry.Backoff{Min: pauseMin, Max: pauseMax}
	for {
		began := time.Now()
		isStoring, err := d.readOnce(ctx)
		if ctx.Err() != nil {
			return
		}
		if isStoring || time.Since(began) > pauseMax {
			pause.Reset()
		}
		d.setReading(err)
		if pause.Sleep(ctx) != nil {
			return
		}
	}
}

// readOnce reads until an error. isStoring means that the site has got orders meanwhile, or that the centre was not asked.
func (d *Downlink) readOnce(ctx context.Context) (isStoring bool, err error) {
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

// setReading notes that the source waits for orders, or has failed with err.
func (d *Downlink) setReading(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case err == nil && !d.isReading:
		d.failingSince = time.Time{}
		d.c.Logger.Info("downlink: this gateway reads the orders at the centre")
	case err != nil && (d.err == nil || d.err.Error() != err.Error()):
		d.c.Logger.Info("downlink: orders are not read, trying again", "error", err)
	}
	if err != nil && d.failingSince.IsZero() {
		d.failingSince = time.Now()
	}
	d.isReading, d.err = err == nil, err
}

// Now implements mqtt.Orders. Its callers have an order with an expiry.
func (d *Downlink) Now() (time.Time, bool) {
	now, isKnown := d.c.Now()
	if !isKnown {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.timeWantedAt = time.Now()
	}
	return now, isKnown
}

// NoteExpired implements mqtt.Orders.
func (d *Downlink) NoteExpired(client, topic string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.withheld++
	d.limiter.Warn("downlink: a device does not get an order that has expired", "client", client, "topic", quoted(topic))
}

// Status is the state of the downlink, as `cistern status --json` shows it.
type Status struct {
	// Of the site.
	Counts
	LastRefusal *Event `json:"last_refusal,omitempty"`
	LastGap     *Event `json:"last_gap,omitempty"`

	// Of this gateway.
	IsReading       bool    `json:"reading"`
	Error           string  `json:"error,omitempty"` // why it does not read, although it is its turn
	FailingSeconds  float64 `json:"failing_seconds,omitempty"`
	AwaitsTime      bool    `json:"awaits_time,omitempty"` // an order with an expiry waits, since the time is not known
	Withheld        int64   `json:"withheld"`              // deliveries that were left out since the start, because the order had expired
	ReceiptsDropped int64   `json:"receipts_dropped"`      // since the start, because the site took no records for too long
}

// Counts are numbers of orders, since the site has read its first one.
type Counts struct {
	Stored  int64 `json:"stored"`  // for devices
	Refused int64 `json:"refused"` // by the site
	Expired int64 `json:"expired"` // on arrival, or while they waited for a device and their senders for a receipt
	Waiting int64 `json:"waiting"` // with senders that wait for the receipt of a device
}

// Event is something that the operator should know of.
type Event struct {
	Text       string  `json:"text"`
	At         int64   `json:"-"` // ms since 1970
	AgeSeconds float64 `json:"age_seconds" msgpack:"-"`
}

// Status returns the state of the downlink, or nil if there is no Source.
func (d *Downlink) Status() *Status {
	if d.c.Source == nil {
		return nil
	}
	c, _ := d.checkpoint() // the reader reports the error
	s := &Status{Counts: c.Counts, LastRefusal: c.LastRefusal, LastGap: c.LastGap, ReceiptsDropped: d.deliveries.dropped.Load()}
	now, isKnown := d.c.Now()
	for _, e := range []*Event{s.LastRefusal, s.LastGap} {
		if e != nil {
			e.AgeSeconds = now.Sub(time.UnixMilli(e.At)).Abs().Seconds()
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	s.IsReading, s.Withheld = d.isReading, d.withheld
	s.AwaitsTime = !isKnown && time.Since(d.timeWantedAt) < time.Minute
	if d.err != nil {
		s.Error, s.FailingSeconds = d.err.Error(), time.Since(d.failingSince).Seconds()
	}
	return s
}
