package rpc

import (
	"context"
	"sync"

	"cistern/gossip/base/chans"
)

// Closer is implemented by [Conn] and by types that embed one.
type Closer interface {
	Err() error
	Close()
	Done() <-chan struct{}
}

// Redialer maintains a single connection, which it dials on demand. The zero value is ready to use. Redialer
// is safe for concurrent use.
type Redialer[C Closer] struct {
	mu             sync.Mutex
	last           *attempt[C] // a dial that is in progress or has succeeded, or nil
	failed, closed bool
}

type attempt[C Closer] struct {
	cancel context.CancelFunc
	done   chan struct{} // closed when conn or err is set
	conn   C
	err    error
}

// Get returns the open connection, or calls dial to create one. Concurrent callers share a single dial and
// its error. The dial keeps going after ctx is done, so that callers with short timeouts eventually get a
// connection even on a slow link. It must therefore have its own timeout.
//
// Get returns [ErrClosed] after Close, ctx.Err() if ctx is done first, and otherwise any error from dial.
func (r *Redialer[C]) Get(ctx context.Context, dial func(context.Context) (C, error)) (zero C, err error) {
	if err := ctx.Err(); err != nil {
		return zero, err
	}
	r.mu.Lock()
	if r.closed {
		r.mu.Unlock()
		return zero, ErrClosed
	}
	if r.last == nil || (chans.IsReady(r.last.done) && r.last.conn.Err() != nil) {
		dialing, cancel := context.WithCancel(context.Background())
		r.last = &attempt[C]{cancel: cancel, done: make(chan struct{})}
		go r.run(dialing, r.last, dial)
	}
	a := r.last
	r.mu.Unlock()
	if err := chans.Await(ctx, a.done); err != nil {
		return zero, err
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
	close(a.done)
}

// Current returns the open connection, or the zero value if there is none.
func (r *Redialer[C]) Current() (conn C) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.last == nil || !chans.IsReady(r.last.done) || r.last.conn.Err() != nil {
		return conn
	}
	return r.last.conn
}

// TakeIf removes and returns the connection if there is one and it is stale according to the given function.
// The caller must close it.
func (r *Redialer[C]) TakeIf(stale func(C) bool) (conn C, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.last == nil || !chans.IsReady(r.last.done) || !stale(r.last.conn) {
		return conn, false
	}
	conn = r.last.conn
	r.last = nil
	return conn, true
}

// HasFailed reports whether the most recently completed dial failed.
func (r *Redialer[C]) HasFailed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failed
}

// Close cancels the dial or closes the connection, and waits for it to finish.
func (r *Redialer[C]) Close() {
	r.mu.Lock()
	a := r.last
	r.last = nil
	r.closed = true
	r.mu.Unlock()
	if a == nil {
		return
	}
	a.cancel()
	<-a.done
	if a.err == nil {
		a.conn.Close()
		<-a.conn.Done()
	}
}
