// Package retry provides backoff between attempts and timers for periodic ones. [HungUp] distinguishes closed
// connections from other failures.
package retry

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"syscall"
	"time"
)

// hangUps are the errors that reads and writes return after the peer has closed the connection.
var hangUps = []error{io.EOF, io.ErrUnexpectedEOF, syscall.ECONNRESET, syscall.ECONNABORTED, syscall.EPIPE}

// HungUp reports whether err means that the peer has closed the connection.
func HungUp(err error) bool {
	return slices.ContainsFunc(hangUps, func(known error) bool { return errors.Is(err, known) })
}

// Sleep waits for d. It returns ctx.Err() if ctx is done first.
func Sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return ctx.Err()
	}
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// UntilNext returns the time until the next multiple of d on the wall clock. Periodic loops use it to align
// their timers, so that an idle process wakes up only once for all of them.
func UntilNext(d time.Duration) time.Duration {
	return d - time.Duration(time.Now().UnixNano())%d
}

// Ticker ticks at wall-clock multiples of its interval. See [UntilNext].
type Ticker struct {
	*time.Ticker
	first *time.Timer
}

// NewTicker returns a running Ticker.
func NewTicker(d time.Duration) *Ticker {
	t := time.NewTicker(d)
	return &Ticker{t, time.AfterFunc(UntilNext(d), func() { t.Reset(d) })}
}

// Stop turns off the ticker.
func (t *Ticker) Stop() {
	t.first.Stop()
	t.Ticker.Stop()
}

// Backoff implements exponential backoff with jitter, so that gateways that lost a server at the same time
// don't all reconnect at once. Min and Max must be set.
type Backoff struct {
	Min, Max time.Duration
	last     time.Duration
}

// Next returns the delay before the next attempt: a random duration between 50% and 100% of NextExact.
func (b *Backoff) Next() time.Duration {
	limit := b.NextExact()
	return limit/2 + rand.N(limit/2+1)
}

// NextExact returns the next delay without jitter, for state machines whose simulation must be deterministic.
// The delay starts at Min and doubles with each call, up to Max.
func (b *Backoff) NextExact() time.Duration {
	b.last = min(max(2*b.last, b.Min), b.Max)
	return b.last
}

// Sleep waits for the next delay. It returns ctx.Err() if ctx is done first.
func (b *Backoff) Sleep(ctx context.Context) error { return Sleep(ctx, b.Next()) }

// Reset sets the next delay back to Min. Call it after a success.
func (b *Backoff) Reset() { b.last = 0 }

// Accept calls a listener's accept function until it returns a connection. It passes each failure to failed
// and backs off, since the usual cause is a temporary lack of file descriptors. It returns accept's error
// only if that is [net.ErrClosed] or ctx is done.
func Accept[Conn any](ctx context.Context, accept func() (Conn, error), failed func(error)) (Conn, error) {
	backoff := Backoff{Min: 5 * time.Millisecond, Max: time.Second}
	for {
		conn, err := accept()
		if err == nil || errors.Is(err, net.ErrClosed) || ctx.Err() != nil {
			return conn, err
		}
		failed(err)
		_ = backoff.Sleep(ctx) // if ctx is done, the next failure is returned
	}
}
