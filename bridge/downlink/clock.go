package downlink

import (
	"context"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
)

// TimeSource identifies where a gateway gets the time from. Higher values are more trustworthy.
type TimeSource byte

// The time sources. The upstream's clock ranks highest because commands get their timestamps from it.
const (
	NoTime       TimeSource = iota // the wall clock may be arbitrarily wrong
	CommandTime                    // the timestamp of a command that arrived while the site was polling
	BatteryClock                   // a wall clock that keeps running while the gateway is off
	SyncedClock                    // a wall clock that is synchronized with a time service
	UpstreamTime                   // the time reported by the upstream
)

// clock holds the time that this gateway has learned from another gateway or from a command.
type clock struct {
	work chan struct{} // signaled when the table has a new time query or response

	mu          sync.Mutex
	source      TimeSource
	time        time.Time     // the time as of learnedAt
	learnedAt   time.Time     // on the monotonic clock
	uncertainty time.Duration // time may be ahead by this much, so commands expire early rather than late
}

// now returns the time that is used to expire commands. If the source is [NoTime], it is the wall clock time.
func (d *Downlink) now() (time.Time, TimeSource) {
	now, source, _ := d.readClock()
	return now, source
}

// readClock is like now, and also returns how far the time may be ahead of its source.
func (d *Downlink) readClock() (now time.Time, source TimeSource, uncertainty time.Duration) {
	now, source = d.c.Now()
	c := &d.clock
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.source > source {
		return c.time.Add(time.Since(c.learnedAt)), c.source, c.uncertainty
	}
	return now, source, 0
}

// learn sets the time, unless it was already set from a better source.
func (c *clock) learn(source TimeSource, now time.Time, uncertainty time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	// A sender whose clock is behind must not extend the lifetime of other senders' commands.
	earliest := c.time.Add(time.Since(c.learnedAt) - c.uncertainty)
	isStepBack := source == CommandTime && c.source == CommandTime && now.Before(earliest)
	if source >= c.source && !isStepBack {
		c.source = source
		c.time = now.Round(0)
		c.learnedAt = time.Now()
		c.uncertainty = uncertainty
	}
}

// isImprovedBy reports whether another gateway's time is worth learning. Gateways that took any time from each other
// would move further ahead with each round trip.
func (c *clock) isImprovedBy(source TimeSource, uncertainty time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return source > c.source || uncertainty < c.uncertainty || time.Since(c.learnedAt) > timeRefreshInterval
}

// Gateways share the time through the table. A stored time would be worthless after a power failure, so a
// gateway writes a query with a random nonce, and any gateway with a better source responds with the same
// nonce. This proves that the response is no older than the query. A query stays in the table until some
// gateway can respond, and is repeated if the response took too long.
const (
	timePrefix     = "t/"
	queryPrefix    = timePrefix + "q/" // followed by the name of the querying gateway
	responsePrefix = timePrefix + "r/" // likewise

	// maxRoundTrip is the longest round trip for which a response is still used. If the round trip exceeds
	// goodRoundTrip, a gateway sends up to maxQueries queries.
	maxRoundTrip  = 10 * time.Second
	goodRoundTrip = time.Second
	maxQueries    = 3
	// timeRefreshInterval is how often a learned time is refreshed, which keeps its drift below a second or two.
	timeRefreshInterval = 6 * time.Hour
)

// timeMessage is a time query or a response to one.
type timeMessage struct {
	Nonce  uint64     `msgpack:"nonce"`
	Source TimeSource `msgpack:"source"`         // in a response, its source; in a query, the source that a response must beat
	Time   int64      `msgpack:"time,omitempty"` // in a response, Unix milliseconds

	Uncertainty time.Duration `msgpack:"uncertainty,omitempty"` // in a response, how far Time may be ahead
}

// timeQuery is this gateway's most recent time query.
type timeQuery struct {
	timeMessage
	sentAt   time.Time // zero if the query must be sent again
	attempts int       // consecutive slow responses
}

// shareTime queries the other gateways for the time and responds to their queries, until ctx is canceled.
func (d *Downlink) shareTime(ctx context.Context) {
	var q timeQuery
	for ctx.Err() == nil {
		if d.c.Table.Exists() {
			d.readTimeResponse(&q)
			d.respondToTimeQueries(ctx)
			d.queryTime(ctx, &q)
		}
		select {
		case <-ctx.Done():
		case <-d.clock.work:
		case <-time.After(retry.UntilNext(checkInterval)): // this gateway's own source may have changed
		}
	}
}

func (d *Downlink) timeMessage(key string) (m timeMessage, ok bool) {
	value, ok := d.c.Table.Get(key)
	return m, ok && msgpack.Unmarshal(value, &m) == nil
}

// readTimeResponse learns the time from the response to q, if there is one.
func (d *Downlink) readTimeResponse(q *timeQuery) {
	r, ok := d.timeMessage(responsePrefix + d.c.Gateway)
	if !ok || q.sentAt.IsZero() || r.Nonce != q.Nonce {
		return
	}
	elapsed := time.Since(q.sentAt)
	q.sentAt = time.Time{}
	q.attempts++
	uncertainty := r.Uncertainty + elapsed
	if elapsed <= maxRoundTrip && d.clock.isImprovedBy(r.Source, uncertainty) {
		d.clock.learn(r.Source, time.UnixMilli(r.Time).Add(elapsed), uncertainty)
		chans.Wake(d.ledgerWork)
	}
	if elapsed <= goodRoundTrip || (elapsed <= maxRoundTrip && q.attempts >= maxQueries) {
		q.attempts = 0
	}
}

// queryTime writes a time query, unless no gateway can have a better source or the previous query is still
// outstanding.
func (d *Downlink) queryTime(ctx context.Context, q *timeQuery) {
	_, toBeat := d.c.Now()
	d.clock.mu.Lock()
	learned := d.clock.source
	old := time.Since(d.clock.learnedAt) > timeRefreshInterval
	d.clock.mu.Unlock()
	if learned > NoTime && (old || q.attempts > 0) {
		learned--
	}
	toBeat = max(toBeat, learned)
	if toBeat == UpstreamTime || (!q.sentAt.IsZero() && q.Source == toBeat) {
		return
	}
	q.timeMessage = timeMessage{Nonce: rand.Uint64(), Source: toBeat}
	q.sentAt = time.Now()
	if d.c.Table.Put(ctx, queryPrefix+d.c.Gateway, encode(&q.timeMessage)) != nil {
		q.sentAt = time.Time{}
	}
}

// respondToTimeQueries responds to the queries of other gateways that have a worse time source.
func (d *Downlink) respondToTimeQueries(ctx context.Context) {
	for key := range d.c.Table.Range(queryPrefix) {
		sender := strings.TrimPrefix(key, queryPrefix)
		q, ok := d.timeMessage(key)
		last, _ := d.timeMessage(responsePrefix + sender)
		now, source, uncertainty := d.readClock()
		open := ok && last.Nonce != q.Nonce
		if open && sender != d.c.Gateway && source > q.Source {
			r := timeMessage{Nonce: q.Nonce, Source: source, Time: now.UnixMilli(), Uncertainty: uncertainty}
			_ = d.c.Table.Put(ctx, responsePrefix+sender, encode(&r)) // on error, the query stays open
		}
	}
}
