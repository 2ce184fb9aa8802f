// Package relay passes MQTT messages from their publisher's gateway to the gateways that have subscribers for them, this
// one included, without waiting for a disk. Package fanout delivers them there, and skips their records later.
//
//	ingest ─Queued, Completed─▶ partition ─┬────────────────────▶ Receiver on this gateway
//	                                       └─▶ link ─site port─▶ Receiver on another gateway
//
// The relay is only a shortcut. A message that it drops comes from the log, provided that it is stored. What matters is
// that later messages don't overtake it, so each one names the last record that it has to follow; see [record.Live].
//
// Each gateway has its own queue and connection, so a slow or dead one does not delay the others. A gateway gets messages
// only if it has announced a live interest in them. Version 0.10.0 announces none, and delivers from the log.
package relay

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/bridge/interest"
	"cistern/bridge/record"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/loglimit"
	"cistern/gossip/metadata"
	"cistern/gossip/transport"
)

// Protocol is the name of this protocol on the site port; see frame.go.
const Protocol = "cistern-live/1"

// Receiver delivers live messages to this gateway's subscribers. *fanout.Fanout implements it and documents the methods.
type Receiver interface {
	Receive(record.Live)
	Disconnected(origin uint64)
}

// Config configures a Relay. All fields are required.
type Config struct {
	Interest *interest.Registry
	Missed   *metrics.Counter // counts the messages without a record that could not be sent to a gateway
	Logger   *slog.Logger
}

// Relay sends and receives the live messages of one gateway.
type Relay struct {
	cfg      Config
	origin   uint64    // see record.Live.Origin
	start    time.Time // the zero of the clock in frames
	limiter  *loglimit.Logger
	receiver atomic.Pointer[Receiver]
	foreign  foreignRetained

	mu         sync.Mutex // acquired after partition.mu
	partitions map[metadata.PartitionID]*partition
	links      map[string]*link // by gateway; never removed
}

// New returns a Relay. It reaches other gateways only while Run is running.
func New(cfg Config) *Relay {
	return &Relay{
		cfg: cfg, origin: max(rand.Uint64(), record.LocalOrigin+1), start: time.Now(), limiter: loglimit.New(cfg.Logger),
		partitions: map[metadata.PartitionID]*partition{}, links: map[string]*link{},
		foreign: foreignRetained{numbers: map[source]map[uint64]uint64{}},
	}
}

// SetReceiver must be called before this gateway registers a live interest.
func (r *Relay) SetReceiver(to Receiver) { r.receiver.Store(&to) }

// deliver passes l to this gateway's Receiver, and reports whether there is one.
func (r *Relay) deliver(l record.Live) bool {
	to := r.receiver.Load()
	if to != nil {
		(*to).Receive(l)
	}
	return to != nil
}

// Run sends messages to the other gateways, and receives theirs on ln, which must accept connections only from gateways
// of the site. It returns nil when ctx is canceled, or the error from ln.Accept.
func (r *Relay) Run(ctx context.Context, site interest.Site, ln net.Listener) error {
	var goroutines sync.WaitGroup
	defer goroutines.Wait()
	running, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(running, func() { ln.Close() })
	goroutines.Go(func() {
		changed, unwatch := site.Watch()
		defer unwatch()
		for ok := true; ok; ok = chans.Await(running, changed) == nil {
			r.updatePeers(running, site, &goroutines)
		}
	})
	for {
		conn, err := ln.Accept()
		if err != nil && ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		goroutines.Go(r.accept(running, conn))
	}
}

// updatePeers runs a link to each gateway that is alive, and closes the connections with the others. TCP would take
// minutes to notice that they are gone.
func (r *Relay) updatePeers(ctx context.Context, site interest.Site, goroutines *sync.WaitGroup) {
	alive := site.Peers()
	r.mu.Lock()
	defer r.mu.Unlock()
	for name := range alive {
		r.linkTo(name)
	}
	for name, l := range r.links {
		address, isAlive := alive[name]
		if !isAlive {
			l.receiving.cancel()
			l.sending.cancel()
		} else if address != l.address {
			goroutines.Go(l.sending.replace(ctx, func(ctx context.Context) { l.run(ctx, site, address) }))
		}
		l.address = address
	}
}

// accept returns the function that receives a gateway's messages on conn. Its earlier connection ends first, so that they
// stay in order.
func (r *Relay) accept(ctx context.Context, conn net.Conn) func() {
	r.mu.Lock()
	defer r.mu.Unlock()
	l := r.linkTo(transport.PeerName(conn))
	return l.receiving.replace(ctx, func(ctx context.Context) { l.receive(ctx, conn) })
}

// linkTo returns the link to a gateway, which it creates if necessary. r.mu must be held.
func (r *Relay) linkTo(gateway string) *link {
	l := r.links[gateway]
	if l == nil {
		l = &link{relay: r, gateway: gateway, added: make(chan struct{}, 1)}
		r.links[gateway] = l
	}
	return l
}

// task is a goroutine that its successor waits for. The zero value is one that has ended.
type task struct {
	stop context.CancelFunc
	done chan struct{}
}

func (t *task) cancel() {
	if t.stop != nil {
		t.stop()
	}
}

// replace cancels the task, and returns the function that runs its successor.
func (t *task) replace(ctx context.Context, run func(context.Context)) func() {
	t.cancel()
	previous := t.done
	ctx, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	*t = task{stop, done}
	return func() {
		defer close(done)
		defer stop()
		if previous != nil {
			<-previous
		}
		run(ctx)
	}
}
