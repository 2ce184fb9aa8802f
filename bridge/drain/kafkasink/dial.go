package kafkasink

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/gossip/base/chans"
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

// startDial starts to open a connection for Produce requests, unless there is one. The lookup will need the
// broker's control connection, so it opens that at the same time.
func (s *Sink) startDial(key connKey) *dial {
	s.mu.Lock()
	defer s.mu.Unlock()
	if d := s.dials[key]; d != nil {
		return d
	}
	d := &dial{done: make(chan struct{})}
	running := s.running
	if running == nil {
		d.err = kafka.ErrClosed
		close(d.done)
		return d
	}
	s.dials[key] = d
	s.group.Go(func() { s.runBrokerSender(running, key, d) })
	s.group.Go(func() { _ = s.client.Preconnect(running, key.node) }) // the lookup reports any error
	return d
}

// await returns the broker sender once the connection is open.
func (d *dial) await(ctx context.Context) (*brokerSender, error) {
	if err := chans.Await(ctx, d.done); err != nil {
		return nil, err
	}
	if b := d.broker; b != nil && !b.sink.client.IsCurrent(b.conn) {
		b.conn.Close()
		return nil, fmt.Errorf("broker %d has a new address", b.node)
	}
	return d.broker, d.err
}

// redialInterrupted reopens the connections that an outage has interrupted. It is called at the first sign that the link
// is back: waiting for the metadata would put two handshakes in a row, each of up to seven round trips.
func (s *Sink) redialInterrupted() {
	for _, key := range s.takeInterrupted() {
		s.startDial(key)
	}
}

func (s *Sink) takeInterrupted() (keys []connKey) {
	s.mu.Lock()
	defer s.mu.Unlock()
	keys = s.interrupted
	s.interrupted = nil
	return keys
}

// runBrokerSender opens a connection and runs its broker sender until the connection closes.
func (s *Sink) runBrokerSender(ctx context.Context, key connKey, d *dial) {
	conn, err := s.client.Connect(ctx, key.node)
	if err != nil {
		s.removeDial(key)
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
	d.broker.window.opened(conn.RoundTrip)
	close(d.done)
	stop := context.AfterFunc(ctx, conn.Close)
	defer stop()
	err = d.broker.run(ctx)
	s.removeDial(key)
	conn.Close()
	<-conn.Done() // every batch in flight now has its result
	d.broker.window.closed(errors.Is(err, kafka.ErrTimeout))
	if ctx.Err() == nil && !errors.Is(err, kafka.ErrClosed) {
		failure := d.broker.uplinkError(err)
		if failure != nil {
			s.mu.Lock()
			s.interrupted = append(s.interrupted, key)
			s.mu.Unlock()
		}
		s.uplink.probe(failure)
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

// removeDial forgets a connection, so that the next sender opens a new one.
func (s *Sink) removeDial(key connKey) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.dials, key)
}

// closeConns closes all connections for Produce requests.
func (s *Sink) closeConns() {
	s.mu.Lock()
	dials := slices.Collect(maps.Values(s.dials))
	s.mu.Unlock()
	for _, d := range dials {
		if chans.IsReady(d.done) && d.broker != nil { // dial.await checks those that are still in progress
			d.broker.conn.Close()
		}
	}
}
