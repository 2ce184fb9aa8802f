// Package retry has the pauses between attempts and between regular checks, and the signals that end them early.
// HungUp distinguishes closed connections from other failures. LogLimiter keeps repeated failures from filling the log.
// Yielder keeps a long computation from delaying other goroutines.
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

// hangUps are the errors of reads and writes after the peer has closed the connection.
var hangUps = []error{io.EOF, io.ErrUnexpectedEOF, syscall.ECONNRESET, syscall.ECONNABORTED, syscall.EPIPE}

// HungUp reports whether err means that the peer has closed the connection.
func HungUp(err error) bool {
	return slices.ContainsFunc(hangUps, func(known error) bool { return errors.Is(err, known) })
}

// Sleep waits for d, or until ctx ends; then it returns the error of ctx.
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

// UntilNext returns the time until the next multiple of d on the clock. Loops that check something at an
// interval use it, so that an idle process wakes up once for all of them.
func UntilNext(d time.Duration) time.Duration {
	return d - time.Duration(time.Now().UnixNano())%d
}

// Ticker ticks at multiples of its interval, see UntilNext.
type Ticker struct {
	*time.Ticker
	first *time.Timer
}

// NewTicker returns a running Ticker.
func NewTicker(d time.Duration) *Ticker {
	t := time.NewTicker(d)
	return &Ticker{t, time.AfterFunc(UntilNext(d), func() { t.Reset(d) })}
}

// Stop ends the ticks.
func (t *Ticker) Stop() {
	t.first.Stop()
	t.Ticker.Stop()
}

// Backoff gives exponential pauses with jitter, so that gateways that lost a server at the same time don't
// reconnect at the same time. Min and Max must be set.
type Backoff struct {
	Min, Max time.Duration
	last     time.Duration
}

// Next returns the pause before the next attempt: a random time between half of NextExact and all of it.
func (b *Backoff) Next() time.Duration {
	limit := b.NextExact()
	return limit/2 + rand.N(limit/2+1)
}

// NextExact returns the next pause without jitter, as a state machine needs it whose simulation must be repeatable.
// The pause begins with Min and doubles with each call, up to Max.
func (b *Backoff) NextExact() time.Duration {
	b.last = min(max(2*b.last, b.Min), b.Max)
	return b.last
}

// Sleep waits for Next, or until ctx ends; then it returns the error of ctx.
func (b *Backoff) Sleep(ctx context.Context) error { return Sleep(ctx, b.Next()) }

// Reset makes the next pause Min again. Call it after a success.
func (b *Backoff) Reset() { b.last = 0 }

// Accept calls a listener's accept until it returns a connection. It passes each failure to failed, and pauses: usually
// the process has no free file descriptors for a while. It returns an error only if the listener is closed or ctx has ended.
func Accept[Conn any](ctx context.Context, accept func() (Conn, error), failed func(error)) (Conn, error) {
	pause := Backoff{Min: 5 * time.Millisecond, Max: time.Second}
	for {
		conn, err := accept()
		if err == nil || errors.Is(err, net.ErrClosed) || ctx.Err() != nil {
			return conn, err
		}
		failed(err)
		_ = pause.Sleep(ctx) // if ctx has ended, the next failure is returned
	}
}
