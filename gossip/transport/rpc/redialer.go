package rpc

import (
	"context"
	"sync"

	"cistern/gossip/base/retry"
)

// Closer is a [Conn], or a type that embeds one.
type Closer interface {
	Err() error
	Close()
	Done() <-chan struct{}
}

// Redialer keeps one connection, and dials when a caller needs it. The zero value is ready for use.
// All methods may be called from any goroutine.
type Redialer[C Closer] struct {
	mu             sync.Mutex
	last           *attempt[C] // a running or successful dial, or nil
	failed, closed bool
}

type attempt[C Closer] struct {
	cancel context.CancelFunc
	ended  chan struct{} // closed when conn or err is set
	conn   C
	err    error
}

// Get returns the open connection, or calls dial for a new one. The function dial needs a timeout of its own.
// Concurrent callers share one dial and its error. The dial continues when ctx ends, so that callers with short
// timeouts get a connection on a slow link too. After Close the error is ErrClosed.
func (r *Redialer[C]) Get(ctx context.Context, dial func(context.Context) (C, error)) (none C, err error) {
	if err := ctx.Err(); err != nil {
		return none, err
	}
	r.mu.Lock()
	if r.closed {
		r.mu.Unlock()
		return none, ErrClosed
	}
	if r.last == nil || retry.IsReady(r.last.ended) && r.last.conn.Err() != nil {
		dialing, cancel := context.WithCancel(context.Background())
		r.last = &attempt[C]{cancel: cancel, ended: make(chan struct{})}
		go r.run(dialing, r.last, dial)
	}
	a := r.last
	r.mu.Unlock()
	if err := retry.Await(ctx, a.ended); err != nil {
		return none, err
	}
	return a.conn, a.err
}

func (r *Redialer[C]) run(ctx context.Context, a *attempt[C], dial func(context.Context) (C, error)) {
	defer a.cancel()
	a.conn, a.err = dial(ctx)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failed = a.err != nil
	if r.failed {
		r.last = nil
	}
	close(a.ended)
}

// TakeIf removes and returns the connection if there is one and isStale reports true. The caller closes it.
func (r *Redialer[C]) TakeIf(isStale func(C) bool) (conn C, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.last == nil || !retry.IsReady(r.last.ended) || !isStale(r.last.conn) {
		return conn, false
	}
	conn, r.last = r.last.conn, nil
	return conn, true
}

// HasFailed reports whether the last dial that has ended has failed.
func (r *Redialer[C]) HasFailed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failed
}

// Close ends the dial or the connection, and waits for that.
func (r *Redialer[C]) Close() {
	r.mu.Lock()
	a := r.last
	r.last, r.closed = nil, true
	r.mu.Unlock()
	if a == nil {
		return
	}
	a.cancel()
	<-a.ended
	if a.err == nil {
		a.conn.Close()
		<-a.conn.Done()
	}
}
