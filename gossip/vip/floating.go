package vip

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"
)

// Site is the site as this gateway knows it. Its methods must not wait for flash.
type Site interface {
	// Voters returns the ID of the site, and a new slice with the names of its raft voters.
	Voters() (site string, names []string)
	// Alive returns the names of the gateways that are in touch.
	Alive() []string
	// CheckServing returns the reason why this gateway must not hold the address, even if no other one can. Otherwise it returns nil.
	CheckServing() error
	// Fitness returns how well this gateway can acknowledge messages now, and its fault unless it is Fit.
	Fitness() (f Fitness, fault string)
	// RaftLeader returns the gateway that this one takes for the raft leader, or "".
	RaftLeader() string
}

// Transport carries authenticated messages between gateways. It may lose, repeat and reorder them. gossip.Membership is one.
type Transport interface {
	Send(to string, b []byte)
	Messages() <-chan []byte
}

// Config of an Address.
type Config struct {
	Name      string       // of this gateway
	Prefix    netip.Prefix // the address, with the prefix length of its network; zero: this gateway only votes
	Site      Site
	Transport Transport
	Logger    *slog.Logger
}

// Address is a gateway's part in the floating address of its site. Each gateway runs one, also without a Config.Prefix.
type Address struct {
	config Config
	lease  lease // only Run uses it, except for its clientTable

	mu         sync.Mutex
	status     Status
	holderEnd  time.Time // of status.Holder
	lastHeldAt time.Time // zero before Run
}

// Status is the floating address as one gateway knows it, for `cistern status --json`.
type Status struct {
	Address       string  `json:"address"`                  // the holder's, or else this gateway's; without a prefix length
	Holder        string  `json:"holder"`                   // "": this gateway knows none
	VacantSeconds float64 `json:"vacant_seconds,omitempty"` // since this gateway has last known a holder, or since its start
	Failure       string  `json:"failure,omitempty"`        // why this gateway has not got the vacant address
	Conflict      string  `json:"conflict,omitempty"`       // hardware address of a second machine that answers for the address
	Unusable      string  `json:"unusable,omitempty"`       // why this gateway could not hold it, with the cure; set by the agent
}

// New returns an Address. It sends and changes nothing before Run.
func New(c Config) *Address {
	a := &Address{config: c}
	a.lease = lease{name: c.Name, process: rand.Uint64(), site: c.Site, now: time.Now, log: c.Logger, random: rand.New(rand.NewPCG(rand.Uint64(), 0))}
	a.lease.send = func(to string, m message) {
		b, _ := msgpack.Marshal(&m) // it has only numbers and strings
		c.Transport.Send(to, b)
	}
	if c.Prefix.IsValid() {
		a.lease.address, a.lease.network = c.Prefix.Addr().String(), &kernel{prefix: c.Prefix, log: c.Logger}
	}
	return a
}

// Run votes, and holds the address when it is this gateway's turn. When ctx ends it removes the address, lets another gateway
// take it at once, and returns nil.
func (a *Address) Run(ctx context.Context) error {
	l := &a.lease
	l.lastHeldAt = time.Now()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			l.giveUp("it stops", 0)
			l.endSearch()
			a.publish()
			return nil
		case b := <-a.config.Transport.Messages():
			var m message
			if msgpack.Unmarshal(b, &m) == nil {
				l.receive(m)
			}
		case <-timer.C:
		}
		if next := l.step(); !next.IsZero() {
			timer.Reset(time.Until(next))
		}
		a.publish()
	}
}

// Track notes that a client's connection to the virtual IP has opened or closed. If the address moves, the next holder resets
// the open ones. Track never waits for the network.
func (a *Address) Track(c Connection, isOpen bool) { a.lease.clients.set(c, isOpen) }

// publish copies the state for Status.
func (a *Address) publish() {
	l := &a.lease
	a.mu.Lock()
	defer a.mu.Unlock()
	a.status, a.holderEnd, a.lastHeldAt = Status{Failure: l.failure}, l.promiseEnd, l.lastHeldAt
	if l.promise.Address != "" {
		a.status.Address, a.status.Holder, a.status.Conflict = l.promise.Address, l.promise.From, l.promise.Conflict
	}
}

// Status returns the current state. It returns nil if this gateway has no Config.Prefix, and knows no holder.
func (a *Address) Status() *Status {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.status.Holder != "" && time.Now().Before(a.holderEnd) {
		return &Status{Address: a.status.Address, Holder: a.status.Holder, Conflict: a.status.Conflict}
	}
	if !a.config.Prefix.IsValid() {
		return nil
	}
	s := &Status{Address: a.config.Prefix.Addr().String(), Failure: a.status.Failure}
	if !a.lastHeldAt.IsZero() {
		s.VacantSeconds = time.Since(a.lastHeldAt).Seconds()
	}
	return s
}

// Check returns the reason why this process can't hold an address on this machine, with the cure. It returns nil if it can.
func Check(prefix netip.Prefix) error { return (&kernel{prefix: prefix}).check() }
