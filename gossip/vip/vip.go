package vip

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/sitestatus"
)

// Site is this gateway's view of its site. Its methods must not block on disk I/O.
type Site interface {
	// Voters returns the site ID and a new slice with the names of the raft voters.
	Voters() (site string, names []string)
	// Alive returns the names of the gateways that are reachable.
	Alive() []string
	// CheckServing returns an error if this gateway must not hold the address, even when no other gateway
	// can.
	CheckServing() error
	// Fitness returns how well this gateway can currently acknowledge messages and, unless it is Fit, a
	// description of the fault.
	Fitness() (f Fitness, fault string)
	// RaftLeader returns the gateway that this one believes to be the raft leader, or "".
	RaftLeader() string
}

// Transport carries authenticated messages between gateways. It may drop, duplicate and reorder them.
// gossip.Membership implements it.
type Transport interface {
	Send(to string, b []byte)
	Messages() <-chan []byte
}

// Config is the configuration passed to [New].
type Config struct {
	Name      string       // this gateway's name
	Prefix    netip.Prefix // the virtual IP with its network's prefix length; if zero, this gateway only votes
	Site      Site
	Transport Transport
	Logger    *slog.Logger
}

// Manager runs one gateway's side of the virtual IP protocol. Every gateway runs one, even if it has no
// Config.Prefix.
type Manager struct {
	config Config
	lease  lease // used only by Run, except for its clientTable

	running atomic.Bool

	mu          sync.Mutex
	status      Status
	ownerExpiry time.Time // when the current owner's lease expires
	lastHeldAt  time.Time // zero before Run
}

// Status is one gateway's view of the virtual IP, as shown by `cistern status --json`.
type Status = sitestatus.VirtualIP

// New returns a new [Manager]. Nothing is sent or changed until Run is called.
func New(c Config) *Manager {
	a := &Manager{config: c}
	a.lease = lease{name: c.Name, process: rand.Uint64(), site: c.Site, now: time.Now, log: c.Logger, random: rand.New(rand.NewPCG(rand.Uint64(), 0))}
	a.lease.send = func(to string, m message) {
		b, _ := msgpack.Marshal(&m) // cannot fail: it contains only numbers and strings
		c.Transport.Send(to, b)
	}
	if c.Prefix.IsValid() {
		a.lease.address = c.Prefix.Addr().String()
		a.lease.network = &kernel{prefix: c.Prefix, log: c.Logger}
	}
	return a
}

// Run votes, and holds the address whenever this gateway has the lease. When ctx is canceled, it removes the
// address, releases the lease so that another gateway can take over immediately, and returns nil.
func (m *Manager) Run(ctx context.Context) error {
	m.running.Store(true)
	defer m.running.Store(false)
	l := &m.lease
	l.lastHeldAt = time.Now()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			l.relinquish("it is shutting down", 0)
			l.resetConflict()
			m.publish()
			return nil
		case b := <-m.config.Transport.Messages():
			var msg message
			if msgpack.Unmarshal(b, &msg) == nil {
				l.receive(msg)
			}
		case <-timer.C:
		}
		if next := l.step(); !next.IsZero() {
			timer.Reset(time.Until(next))
		}
		m.publish()
	}
}

// IsRunning reports whether Run has been called, and has not returned.
func (m *Manager) IsRunning() bool { return m.running.Load() }

// Track records that a client connection to the virtual IP was opened or closed. If the address moves, the
// next owner resets the connections that were open. Track never blocks on the network.
func (m *Manager) Track(c Connection, open bool) { m.lease.clients.set(c, open) }

// publish copies the lease's state for Status to read.
func (m *Manager) publish() {
	l := &m.lease
	m.mu.Lock()
	defer m.mu.Unlock()
	m.status = Status{Failure: l.failure}
	m.ownerExpiry = l.promiseExpiry
	m.lastHeldAt = l.lastHeldAt
	if l.promise.Address != "" {
		m.status.Address = l.promise.Address
		m.status.Owner = l.promise.From
		m.status.Conflict = l.promise.Conflict
	}
}

// Status returns the current state, or nil if this gateway has no Config.Prefix and knows of no owner.
func (m *Manager) Status() *Status {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.status.Owner != "" && time.Now().Before(m.ownerExpiry) {
		return &Status{Address: m.status.Address, Owner: m.status.Owner, Conflict: m.status.Conflict}
	}
	if !m.config.Prefix.IsValid() {
		return nil
	}
	s := &Status{Address: m.config.Prefix.Addr().String(), Failure: m.status.Failure}
	if !m.lastHeldAt.IsZero() {
		s.UnassignedSeconds = time.Since(m.lastHeldAt).Seconds()
	}
	return s
}

// Check returns nil if this process can hold the virtual IP on this host. Otherwise the error explains why
// not and suggests a fix.
func Check(prefix netip.Prefix) error { return (&kernel{prefix: prefix}).check() }
