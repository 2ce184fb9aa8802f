package downlink

import (
	"context"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/base/retry"
)

// TimeSource says how a gateway knows the time. A higher one is better.
type TimeSource byte

// The sources. The upstream's clock is the best, since it gives commands their timestamps.
const (
	NoTime       TimeSource = iota // the wall clock may be wrong by any amount
	CommandTime                    // the timestamp of a command that has arrived while the site was waiting for one
	BatteryClock                   // a wall clock that runs while the gateway is off
	SyncedClock                    // a wall clock that a time service has confirmed
	UpstreamTime                   // the upstream has reported its time
)

// clock is the time that this gateway has learned from another gateway, or from a command.
type clock struct {
	work chan struct{} // has a value when the table has a new question or response

	mu          sync.Mutex
	source      TimeSource
	time        time.Time     // at learnedAt
	learnedAt   time.Time     // by the monotonic clock
	uncertainty time.Duration // the time may be ahead by this much, which makes commands expire early rather than late
}

// now returns the time by which commands expire. With NoTime it is that of the wall clock.
func (d *Downlink) now() (time.Time, TimeSource) {
	now, source := d.c.Now()
	c := &d.clock
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.source > source {
		return c.time.Add(time.Since(c.learnedAt)), c.source
	}
	return now, source
}

// learn sets the time, unless a better source has set it.
func (c *clock) learn(source TimeSource, now time.Time, uncertainty time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	// A sender whose clock is behind must not make the commands of others last longer.
	earliest := c.time.Add(time.Since(c.learnedAt) - c.uncertainty)
	isStepBack := source == CommandTime && c.source == CommandTime && now.Before(earliest)
	if source >= c.source && !isStepBack {
		c.source, c.time, c.learnedAt, c.uncertainty = source, now.Round(0), time.Now(), uncertainty
	}
}

// Gateways share the time through the table. A stored time would be worthless after a power cut, so a gateway writes a question
// with a random number, and any gateway with a better source responds with that number. The response is then no older than the
// question. A question stays until some gateway can respond, and is asked again if that took long.
const (
	timePrefix     = "t/"
	questionPrefix = timePrefix + "q/" // the name of the gateway that asks
	responsePrefix = timePrefix + "r/" // the same

	// maxUncertainty is the longest time from a question to a response that is used. Above goodUncertainty, a gateway asks up to
	// maxQuestions times.
	maxUncertainty  = 10 * time.Second
	goodUncertainty = time.Second
	maxQuestions    = 3
	// relearnInterval keeps the drift of a learned time below a second or two.
	relearnInterval = 6 * time.Hour
)

// timeMessage is a question or a response.
type timeMessage struct {
	Number uint64
	Source TimeSource // of the response; in a question, the one that a response has to beat
	Time   int64      `msgpack:",omitempty"` // of a response, in ms since 1970
}

// question is this gateway's last question.
type question struct {
	timeMessage
	askedAt  time.Time // zero if it has to be asked again
	attempts int       // responses in a row that took long
}

// shareTime asks the other gateways for the time, and responds to them, until ctx ends.
func (d *Downlink) shareTime(ctx context.Context) {
	var q question
	for ctx.Err() == nil {
		if d.c.Table.Exists() {
			d.readResponse(&q)
			d.respond(ctx)
			d.ask(ctx, &q)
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

// readResponse learns the time from the response to q, if there is one.
func (d *Downlink) readResponse(q *question) {
	r, ok := d.timeMessage(responsePrefix + d.c.Gateway)
	if !ok || q.askedAt.IsZero() || r.Number != q.Number {
		return
	}
	elapsed := time.Since(q.askedAt)
	q.askedAt = time.Time{}
	q.attempts++
	if elapsed <= maxUncertainty {
		d.clock.learn(r.Source, time.UnixMilli(r.Time).Add(elapsed), elapsed)
		retry.Wake(d.ledgerWork)
	}
	if elapsed <= goodUncertainty || elapsed <= maxUncertainty && q.attempts >= maxQuestions {
		q.attempts = 0
	}
}

// ask writes a question, unless no gateway can know the time better, or the last question still stands.
func (d *Downlink) ask(ctx context.Context, q *question) {
	_, toBeat := d.c.Now()
	d.clock.mu.Lock()
	learned, old := d.clock.source, time.Since(d.clock.learnedAt) > relearnInterval
	d.clock.mu.Unlock()
	if learned > NoTime && (old || q.attempts > 0) {
		learned--
	}
	toBeat = max(toBeat, learned)
	if toBeat == UpstreamTime || !q.askedAt.IsZero() && q.Source == toBeat {
		return
	}
	q.timeMessage, q.askedAt = timeMessage{Number: rand.Uint64(), Source: toBeat}, time.Now()
	if d.c.Table.Put(ctx, questionPrefix+d.c.Gateway, encode(&q.timeMessage)) != nil {
		q.askedAt = time.Time{}
	}
}

// respond responds to the questions of other gateways with a worse source.
func (d *Downlink) respond(ctx context.Context) {
	for key := range d.c.Table.Range(questionPrefix) {
		asker := strings.TrimPrefix(key, questionPrefix)
		q, ok := d.timeMessage(key)
		last, _ := d.timeMessage(responsePrefix + asker)
		now, source := d.now()
		open := ok && last.Number != q.Number
		if open && asker != d.c.Gateway && source > q.Source {
			r := timeMessage{Number: q.Number, Source: source, Time: now.UnixMilli()}
			_ = d.c.Table.Put(ctx, responsePrefix+asker, encode(&r)) // after an error, the question is still open
		}
	}
}
