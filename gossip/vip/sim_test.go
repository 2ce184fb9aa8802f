package vip

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// cluster is a simulated site whose behavior is determined by its seed. It fails the test if two kernels have
// the address at the same time.
type cluster struct {
	t      *testing.T
	seed   uint64
	random *rand.Rand
	now    time.Duration // the true time
	nodes  []*node
	events []event // sorted by time

	delay             func() time.Duration // latency of a message
	loss              float64              // fraction of messages that are dropped; the same fraction is duplicated
	cuts              map[[2]*node]bool    // from, to
	maxKernelLifetime time.Duration        // the longest that a kernel keeps the address
	probed            bool                 // probes get responses; otherwise only the promises prevent two owners
	hasOtherHost      bool                 // an unrelated host has the address
	hadOtherHost      bool                 // one had it at some point, so a conflict may be reported
	isIPv6            bool                 // only gateways without the address can detect a second host
	sent              int                  // number of messages sent
	moves             int                  // number of times that a kernel acquired the address
}

type event struct {
	at time.Duration
	do func()
}

// node is a gateway with its kernel. It implements Site and network.
type node struct {
	*cluster
	name        string
	rate        float64 // clock rate
	voterNames  []string
	lease       *lease // nil while the process is not running
	steps       int    // identifies the current timer
	pausedUntil time.Duration
	hasUntil    time.Duration // when its kernel removes the address
	onlyVotes   bool
	raftLeader  string
	checkErr    error
	holdErr     error
	dropErr     error
	fitness     Fitness
	heard       []string // responses to its last call to listen
	resets      []Connection
}

// newCluster returns a site of running gateways, the first of which are the voters.
func newCluster(t *testing.T, seed uint64, gateways, voters int) *cluster {
	c := &cluster{t: t, seed: seed, random: rand.New(rand.NewPCG(seed, 1)), cuts: map[[2]*node]bool{}, maxKernelLifetime: maxLifetime,
		delay: func() time.Duration { return time.Millisecond }}
	for i := range gateways {
		c.nodes = append(c.nodes, &node{cluster: c, name: fmt.Sprint("gateway-", i+1), rate: 1})
	}
	for _, n := range c.nodes {
		n.voterNames = n.Alive()[:voters]
		n.start()
	}
	return c
}

func (c *cluster) upTo(d time.Duration) time.Duration {
	return time.Duration(c.random.Int64N(int64(d)))
}

func (c *cluster) after(d time.Duration, do func()) {
	i, _ := slices.BinarySearchFunc(c.events, c.now+d, func(e event, at time.Duration) int {
		if e.at > at {
			return 1
		}
		return -1
	})
	c.events = slices.Insert(c.events, i, event{c.now + d, do})
}

func (c *cluster) run(d time.Duration) {
	end := c.now + d
	for len(c.events) > 0 && c.events[0].at <= end {
		e := c.events[0]
		c.events, c.now = c.events[1:], e.at
		e.do()
	}
	c.now = end
}

// currentOwner returns the gateway whose kernel has the address, or nil.
func (c *cluster) currentOwner() *node {
	for _, n := range c.nodes {
		if n.hasUntil > c.now {
			return n
		}
	}
	return nil
}

// awaitOwner runs the simulation until a gateway other than the given one has the address, for at most
// limit.
func (c *cluster) awaitOwner(previous *node, limit time.Duration) *node {
	c.t.Helper()
	for end := c.now + limit; c.now <= end; c.run(time.Millisecond) {
		if n := c.currentOwner(); n != nil && n != previous {
			return n
		}
	}
	c.t.Fatalf("seed %d: no new owner after %s", c.seed, limit)
	return nil
}

// cutOff drops all messages between some gateways and the others.
func (c *cluster) cutOff(side ...*node) {
	for _, a := range side {
		for _, b := range c.nodes {
			if !slices.Contains(side, b) {
				c.cuts[[2]*node{a, b}], c.cuts[[2]*node{b, a}] = true, true
			}
		}
	}
}

func (n *node) clock() time.Time { return time.Unix(1, 0).Add(time.Duration(float64(n.now) * n.rate)) }

func (n *node) start() {
	l := &lease{name: n.name, process: n.random.Uint64(), site: n, send: n.send, now: n.clock, random: n.random, log: slog.New(slog.DiscardHandler)}
	if !n.onlyVotes {
		l.address, l.network = "10.0.0.10", n
	}
	n.lease, n.pausedUntil = l, 0
	n.step()
}

func (n *node) stop() {
	if n.lease != nil && n.now >= n.pausedUntil {
		n.lease.relinquish("it is shutting down", 0)
	}
	n.lease = nil
}

// whenRunning calls do as soon as the process is not paused, unless it has exited.
func (n *node) whenRunning(do func()) {
	switch {
	case n.lease == nil:
	case n.now < n.pausedUntil:
		n.after(n.pausedUntil-n.now, func() { n.whenRunning(do) })
	default:
		do()
	}
}

func (n *node) step() {
	next := n.lease.step()
	n.steps++
	if timer := n.steps; !next.IsZero() {
		n.after(max(0, time.Duration(float64(next.Sub(n.clock()))/n.rate))+time.Microsecond, func() {
			n.whenRunning(func() {
				if timer == n.steps {
					n.step()
				}
			})
		})
	}
}

func (n *node) send(name string, m message) {
	to := n.nodes[slices.Index(n.Alive(), name)]
	n.sent++
	if m.Conflict != "" && !n.hadOtherHost {
		n.t.Fatalf("seed %d: at %s, %s reports a conflict with %s, but there is no other host", n.seed, n.now, n.name, m.Conflict)
	}
	for !n.cuts[[2]*node{n, to}] && n.random.Float64() >= n.loss {
		n.after(n.delay(), func() { to.whenRunning(func() { to.lease.receive(m); to.step() }) })
		if n.random.Float64() >= n.loss {
			return
		}
	}
}

func (n *node) Voters() (string, []string) { return "site", slices.Clone(n.voterNames) }
func (n *node) CheckServing() error        { return nil }
func (n *node) check() error               { return n.checkErr }
func (n *node) probe() error               { return nil }

func (n *node) RaftLeader() string { return n.raftLeader }

func (n *node) Fitness() (Fitness, string) { return n.fitness, "its disk hangs" }
func (n *node) hearsWhileHolding() bool    { return !n.isIPv6 }
func (n *node) isOwn(hardware string) bool { return hardware == n.name }
func (n *node) responses() []string        { return n.heard }
func (n *node) reset(all []Connection)     { n.resets = append(n.resets, all...) }

const otherHostHardware = "02:00:00:00:00:01"

// listen detects all other hosts that have the address. A gateway's hardware address is its name.
func (n *node) listen() error {
	n.heard = nil
	for _, other := range n.nodes {
		if other != n && other.hasUntil > n.now {
			n.heard = append(n.heard, other.name)
		}
	}
	if n.hasOtherHost && n.random.Float64() >= n.loss {
		n.heard = append(n.heard, otherHostHardware)
	}
	return nil
}

func (n *node) Alive() (names []string) {
	for _, other := range n.nodes {
		names = append(names, other.name)
	}
	return names
}

func (n *node) responder() (string, error) {
	if h := n.currentOwner(); n.hasOtherHost || (n.probed && h != nil && h != n) {
		return otherHostHardware, nil
	}
	return "", nil
}

func (n *node) hold() error {
	switch h := n.currentOwner(); {
	case n.holdErr != nil:
		return n.holdErr
	case h == nil:
		n.moves++
	case h != n:
		n.t.Fatalf("seed %d: at %s, %s takes the address that %s has until %s", n.seed, n.now, n.name, h.name, h.hasUntil)
	}
	keep := []time.Duration{lifetime, n.maxKernelLifetime, lifetime + n.upTo(n.maxKernelLifetime-lifetime)}[n.random.IntN(3)]
	n.hasUntil = n.now + time.Duration(float64(keep)/n.rate)
	return nil
}

func (n *node) drop() error {
	if n.dropErr == nil {
		n.hasUntil = 0
	}
	return n.dropErr
}

var errKernel = errors.New("rejected by the kernel")

// addFault injects a random fault or clears some. Half of the faults affect the owner.
func (c *cluster) addFault() {
	n, other := c.nodes[c.random.IntN(len(c.nodes))], c.nodes[c.random.IntN(len(c.nodes))]
	if h := c.currentOwner(); h != nil && c.random.IntN(2) == 0 {
		n = h
	}
	switch c.random.IntN(14) {
	case 0:
		n.start() // after a crash
	case 1:
		n.stop()
		c.after(c.upTo(time.Second), n.start)
	case 2:
		n.pausedUntil = c.now + c.upTo(4*time.Second)
	case 3:
		c.cutOff(n)
	case 4:
		c.cutOff(n, other)
	case 5:
		c.cuts[[2]*node{n, other}] = true
	case 6:
		n.dropErr, n.checkErr = errKernel, errKernel
	case 7:
		n.holdErr = errKernel
	case 8:
		c.changeVoters(n)
	case 9, 10:
		n.fitness = Fitness(c.random.IntN(int(Unfit) + 1))
	default:
		c.clearFaults()
	}
}

func (c *cluster) clearFaults() {
	clear(c.cuts)
	for _, n := range c.nodes {
		n.checkErr, n.holdErr, n.dropErr = nil, nil, nil
	}
}

// changeVoters adds or removes a voter the way raft does: a majority of the new voters learns of the change
// before the next one. The first gateway always has the latest set of voters.
func (c *cluster) changeVoters(changed *node) {
	voters := slices.DeleteFunc(slices.Clone(c.nodes[0].voterNames), func(name string) bool { return name == changed.name })
	if len(voters) == len(c.nodes[0].voterNames) || len(voters) == 0 {
		voters = append(voters, changed.name)
	}
	c.nodes[0].voterNames = voters
	for _, i := range c.random.Perm(len(voters))[:len(voters)/2+1] {
		c.nodes[slices.Index(changed.Alive(), voters[i])].voterNames = voters
	}
	for _, n := range c.nodes {
		c.after(c.upTo(5*time.Second), func() { n.voterNames = c.nodes[0].voterNames })
	}
}
