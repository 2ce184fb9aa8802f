package kafkasink

import (
	"context"
	"errors"
	"maps"
	"slices"

	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/gossip/base/retry"
)

// dial is a connection attempt that is shared by all senders to a broker. broker and err are set before done
// is closed.
type dial struct {
	done   chan struct{}
	broker *brokerSender
	err    error
}

// connKey identifies a connection for Produce requests. Live and backfill flows have separate connections to
// a broker, so that new records don't queue behind a backlog.
type connKey struct {
	node int32
	flow drain.Flow
}

// brokerSender returns the broker sender for a connection, opening the connection if necessary.
func (s *Sink) brokerSender(ctx context.Context, key connKey) (*brokerSender, error) {
	s.mu.Lock()
	if s.running == nil {
		s.mu.Unlock()
		return nil, kafka.ErrClosed
	}
	d := s.dials[key]
	if d == nil {
		d = &dial{done: make(chan struct{})}
		s.dials[key] = d
		running := s.running
		s.group.Go(func() { s.runBrokerSender(running, key, d) })
	}
	s.mu.Unlock()
	select {
	case <-d.done:
		return d.broker, d.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// runBrokerSender opens a connection and runs its broker sender until the connection closes.
func (s *Sink) runBrokerSender(ctx context.Context, key connKey, d *dial) {
	conn, err := s.client.Connect(ctx, key.node)
	if err != nil {
		s.removeDial(key, d)
		s.uplink.probe(err)
		d.err = err
		close(d.done)
		return
	}
	d.broker = &brokerSender{
		sink:   s,
		node:   key.node,
		conn:   conn,
		window: s.window(key),
		wake:   make(chan struct{}, 1),
		slots:  make(chan struct{}, MaxRequestsInFlight),
	}
	close(d.done)
	stop := context.AfterFunc(ctx, conn.Close)
	defer stop()
	err = d.broker.run(ctx)
	s.removeDial(key, d)
	conn.Close()
	<-conn.Done() // every batch in flight now has its result
	if ctx.Err() == nil && !errors.Is(err, kafka.ErrClosed) {
		s.uplink.probe(d.broker.uplinkError(err))
	}
	if errors.Is(err, kafka.ErrTimeout) {
		d.broker.window.timedOut()
	}
	d.broker.shutdown(err)
}

// window returns the window for a connection. It is reused by the next connection with the same key.
func (s *Sink) window(key connKey) *window {
	s.mu.Lock()
	defer s.mu.Unlock()
	w := s.windows[key]
	if w == nil {
		w = newWindow(s.cfg.RequestBytes, s.cfg.Client.RequestTimeout)
		s.windows[key] = w
	}
	return w
}

// removeDial forgets d, so that the next sender opens a new connection.
func (s *Sink) removeDial(key connKey, d *dial) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dials[key] == d {
		delete(s.dials, key)
	}
}

// closeConns closes all connections for Produce requests.
func (s *Sink) closeConns() {
	s.mu.Lock()
	dials := slices.Collect(maps.Values(s.dials))
	s.mu.Unlock()
	for _, d := range dials {
		if retry.IsReady(d.done) && d.broker != nil { // a dial still in progress will use the new metadata
			d.broker.conn.Close()
		}
	}
}
