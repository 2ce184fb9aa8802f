package vip

import (
	"hash/fnv"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// Protocol timing, which must be the same on all gateways. See the package documentation.
const (
	renewInterval   = 400 * time.Millisecond
	resendInterval  = 50 * time.Millisecond   // for resending a request that a voter has not granted
	roundTimeout    = 250 * time.Millisecond  // from sending a request until the kernel has the address; later grants are ignored
	lifetime        = time.Second             // the address's lifetime in the kernel, which counts whole seconds
	maxLifetime     = 1350 * time.Millisecond // the kernel rounds up by 250 ms, and its timer adds up to 80 ms
	promiseDuration = roundTimeout + maxLifetime + 50*time.Millisecond

	probeTimeout   = 100 * time.Millisecond // how long to wait for a response from a host that has the address
	rankDelay      = 50 * time.Millisecond  // between successive gateways that request an unassigned address
	inUseTimeout   = 3 * time.Second        // how long a gateway probes an address that is in use before it lets others try
	failureBackoff = 5 * time.Second        // backoff after that, or after a kernel error; longer than promiseDuration
)

type kind uint8

const (
	request  kind = iota + 1 // to all gateways
	grant                    // a voter's response; rejections are not sent
	release                  // to all gateways: the sender does not have the address and has abandoned its rounds up to this one
	offer                    // to the owner: the sender is fitter and can take the address; see handover.go
	sighting                 // to the owner: another host responded for the address; see conflict.go
	fetch                    // to the owner: requests its connections; see clients.go
	clients                  // the response to a fetch
)

// message is encoded as msgpack. Fields may be added, but their keys never change.
type message struct {
	Kind    kind   `msgpack:"k"`
	From    string `msgpack:"f"`
	Process uint64 `msgpack:"p"` // random ID of the process that requests or holds the address
	Round   uint64 `msgpack:"r"`

	// Only in a request.
	Voters  uint64 `msgpack:"v,omitempty"` // hash of the site and its voters; see hashVoters
	Address string `msgpack:"a,omitempty"` // the address that the sender holds, if any

	Fitness     Fitness  `msgpack:"h,omitempty"` // in a renewal or an offer: the sender's fitness
	IsTentative bool     `msgpack:"t,omitempty"` // in an offer: the sender's fitness depends on the owner being the raft leader
	Successor   string   `msgpack:"s,omitempty"` // in a release: the gateway that gets a head start
	Conflict    string   `msgpack:"c,omitempty"` // in a renewal: see Status.Conflict
	Responses   []string `msgpack:"m,omitempty"` // in a sighting: hardware addresses
	Version     uint64   `msgpack:"n,omitempty"` // in a renewal or a release: the version of the owner's clientTable; in a fetch: that of the sender's copy
	Page        *page    `msgpack:"g,omitempty"` // in the response to a fetch
}

// network is the network interface on this host that can hold the address.
type network interface {
	// check returns an error if this host cannot hold the address.
	check() error
	// probe asks the network whether any host has the address. owner returns the hardware address of a host
	// that responded.
	probe() error
	responder() (string, error)
	// hold adds and announces the address, or renews it. The kernel removes it again after between lifetime
	// and maxLifetime.
	hold() error
	drop() error

	// listen sends a probe and starts collecting responses.
	listen() error
	// responses stops collecting and returns the hardware addresses of all hosts that responded.
	responses() []string
	// hearsWhileHolding reports whether the owner, rather than the other gateways, can detect a second host.
	hearsWhileHolding() bool
	// isOwn reports whether a hardware address belongs to this host.
	isOwn(hardware string) bool

	// reset makes the previous owner's clients reconnect. It runs in the background and stops when drop is
	// called, if not before.
	reset([]Connection)
}

// lease is one gateway's protocol state machine, which both promises the address to others and requests it.
// It has no goroutines, timers or sockets, so tests control the order of all events.
type lease struct {
	name    string
	process uint64
	address string  // "" if this gateway only votes
	network network // nil if address is ""
	site    Site
	send    func(to string, m message)
	now     func() time.Time
	random  *rand.Rand
	log     *slog.Logger

	voters     []string
	votersHash uint64
	quietUntil time.Time // until this time, only the current owner gets a promise

	promise       message // the last request that this gateway accepted
	promiseExpiry time.Time
	lastHeldAt    time.Time // when this gateway last knew of an owner
	round         uint64
	released      uint64    // the last round whose promises do not need to be released
	roundStart    time.Time // zero between rounds
	granted       []string  // voters that granted this round
	sendAt        time.Time // time of the next request
	heldUntil     time.Time // zero unless this gateway holds the address
	probedSince   time.Time // zero unless this gateway has the promises and is waiting for its probe
	failure       string    // why this gateway's last attempt failed; cleared once any gateway holds the address

	handover handover
	conflict conflict
	clients  clientTable // this gateway's clients
	copied   clientCopy  // the clients of the most recent other owner
}

// hashVoters returns a hash that identifies a site and its voters.
func hashVoters(site string, sortedVoters []string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(site + " " + strings.Join(sortedVoters, " ")))
	return h.Sum64()
}

// readVoters checks whether the voters have changed. Startup counts as a change, because the previous process
// may have made a promise.
func (l *lease) readVoters(now time.Time) {
	site, voters := l.site.Voters()
	slices.Sort(voters)
	if hash := hashVoters(site, voters); hash != l.votersHash {
		l.voters = voters
		l.votersHash = hash
		l.quietUntil = now.Add(promiseDuration)
		l.roundStart = time.Time{} // abandon the round, whose grants came from the previous voters
	}
}

// receive handles a message. The caller must call step afterward.
func (l *lease) receive(m message) {
	now := l.now()
	l.readVoters(now)
	switch m.Kind {
	case request:
		l.handleRequest(m, now)
	case release:
		if m.Process == l.promise.Process && m.Round >= l.promise.Round && now.Before(l.promiseExpiry) {
			l.promiseExpiry = now
			if m.Successor != "" && m.Successor != l.name {
				l.handover.requestAfter = now.Add(headStart)
			}
			if m.Process == l.copied.process { // an evacuated gateway's clients may have come back since its last renewal
				l.followClients(m)
			}
		}
	case grant:
		forThisRound := m.Process == l.process && m.Round == l.round
		if forThisRound && slices.Contains(l.voters, m.From) && !slices.Contains(l.granted, m.From) {
			l.granted = append(l.granted, m.From)
		}
	case clients:
		if m.Process == l.copied.process && m.Page != nil && l.copied.apply(m.Page) {
			l.fetchClients(m.From)
		}
	case fetch: // served even after a release
		if m.Process == l.process {
			l.send(m.From, message{Kind: clients, From: l.name, Process: l.process, Page: l.clients.pageAfter(m.Version)})
		}
	case offer:
		if m.Process == l.process && l.holds() {
			l.handover.recordOffer(m, now)
		}
	case sighting:
		if m.Process == l.process && l.holds() {
			l.recordSighting(m.Responses, now)
		}
	}
}

// handleRequest grants a request unless another gateway may still hold this one's promise. Nonvoters record the
// promise too, so that they know who the owner is.
func (l *lease) handleRequest(m message, now time.Time) {
	same := m.Process == l.promise.Process
	isRenewal := m.Address != ""
	switch {
	case m.Voters != l.votersHash:
		return // the sender has a different set of voters
	case !same && now.Before(l.promiseExpiry):
		return // the address is promised to another process
	case !isRenewal && now.Before(l.quietUntil):
		return // only renewals are granted after startup or a change of voters
	case same && m.Round < l.promise.Round:
		return // a late request from an earlier round
	}
	if !same {
		l.resetConflict()
	}
	l.promise = m
	l.promiseExpiry = now.Add(promiseDuration)
	if isRenewal {
		l.lastHeldAt = now
		l.failure = ""
	}
	if slices.Contains(l.voters, l.name) {
		l.deliver(m.From, message{Kind: grant, From: l.name, Process: m.Process, Round: m.Round})
	}
	if isRenewal && m.Process != l.process && m.Address == l.address {
		l.handover.notBefore = time.Time{}
		l.handover.hasWaited = false
		l.offerIfFitter(m, now)
		l.followClients(m)
		l.detectConflict(m.From, m.Process, now)
	}
}

func (l *lease) deliver(to string, m message) {
	if to == l.name {
		l.receive(m)
	} else {
		l.send(to, m)
	}
}

// step does everything that is due and returns the time of the next step, or the zero time if this gateway
// only votes.
func (l *lease) step() time.Time {
	if l.network == nil {
		return time.Time{}
	}
	now := l.now()
	l.readVoters(now)
	if l.holds() && !now.Before(l.heldUntil) {
		l.relinquish("no majority of the voters responded in time", 0)
	}
	if !l.roundStart.IsZero() && now.Sub(l.roundStart) >= roundTimeout {
		l.roundStart = time.Time{}
		if !l.holds() { // the backoff is random because two gateways may have split the vote
			l.relinquish("no majority of the voters granted the lease", resendInterval+time.Duration(l.random.Int64N(int64(renewInterval))))
		}
	}
	if !l.hasMajority() && !now.Before(l.nextRequest()) {
		l.sendRequest(now)
	}
	if l.hasMajority() {
		l.completeRound()
	}
	next := l.nextRequest()
	if l.holds() && l.heldUntil.Before(next) {
		return l.heldUntil
	}
	return next
}

func (l *lease) holds() bool { return !l.heldUntil.IsZero() }

func (l *lease) hasMajority() bool { return !l.roundStart.IsZero() && 2*len(l.granted) > len(l.voters) }

// nextRequest returns the time of the next request. Gateways request an unassigned address in the order of
// the voters' names.
func (l *lease) nextRequest() time.Time {
	if l.holds() || !l.roundStart.IsZero() || !l.probedSince.IsZero() {
		return l.sendAt
	}
	rank := 0
	for _, name := range l.voters {
		if name != l.promise.From && (name < l.name || !slices.Contains(l.voters, l.name)) {
			rank++
		}
	}
	delay := time.Duration(rank) * rankDelay
	return slices.MaxFunc([]time.Time{l.sendAt, l.promiseExpiry.Add(delay), l.quietUntil.Add(delay), l.handover.requestAfter.Add(delay)}, time.Time.Compare)
}

// sendRequest starts a round or resends the current round's request.
func (l *lease) sendRequest(now time.Time) {
	to := l.voters
	if l.roundStart.IsZero() {
		if err := l.checkEligible(); err != nil {
			l.relinquish(err.Error(), renewInterval)
			return
		}
		if l.holds() && l.handOverIfDue(now) {
			return
		}
		if !l.holds() && l.probedSince.IsZero() && l.waitsForFitter(now) {
			return
		}
		l.round++
		l.roundStart = now
		l.granted = nil
		to = l.allGateways()
	}
	m := message{Kind: request, From: l.name, Process: l.process, Round: l.round, Voters: l.votersHash}
	if l.holds() {
		m.Address = l.address
		m.Fitness = l.handover.fitness
		m.Conflict = l.conflict.otherHost(now)
		m.Version = l.clients.currentVersion()
	}
	l.sendAt = now.Add(resendInterval)
	for _, name := range to {
		if !slices.Contains(l.granted, name) {
			l.deliver(name, m)
		}
	}
}

func (l *lease) checkEligible() error {
	if err := l.site.CheckServing(); err != nil {
		return err
	}
	return l.network.check()
}

func (l *lease) allGateways() []string {
	all := slices.Concat(l.voters, l.site.Alive(), []string{l.name})
	slices.Sort(all)
	return slices.Compact(all)
}

// completeRound is called once a majority has promised. It adds or renews the address, unless a probe must be sent
// first.
func (l *lease) completeRound() {
	start := l.roundStart
	l.roundStart = time.Time{}
	if !l.holds() && !l.isFree() {
		return
	}
	now := l.now()
	if now.Sub(start) >= roundTimeout {
		return // step sends a new request
	}
	isNew := !l.holds()
	l.heldUntil = now.Add(lifetime)
	l.sendAt = start.Add(renewInterval)
	l.probedSince = time.Time{}
	switch err := l.network.hold(); {
	case err != nil:
		l.relinquish(err.Error(), failureBackoff)
	case l.now().Sub(start) >= roundTimeout: // the kernel might keep the address beyond the promises
		l.relinquish("this gateway is too slow", 0)
	case isNew:
		l.log.Info("this gateway acquired the virtual IP", "address", l.address)
		l.sendAt = now // the next request announces the new owner
		l.resetPreviousClients()
	default:
		l.detectConflict(l.name, l.process, now)
	}
}

// resetPreviousClients is called when this gateway has acquired the address. If it was also the previous
// owner, it has no copy, and its clients keep their connections.
func (l *lease) resetPreviousClients() {
	family, _ := netip.ParseAddr(l.address) // cannot fail: New formatted it
	if all := l.copied.connections(family); len(all) > 0 {
		l.network.reset(all)
	}
	l.copied = clientCopy{}
}

// isFree reports whether the last probe got no response. Otherwise it sends another probe or gives up.
func (l *lease) isFree() bool {
	now := l.now()
	responder := ""
	err := error(nil)
	if l.probedSince.IsZero() {
		l.resetConflict() // otherwise it would delete the response to this probe
		l.probedSince = now
	} else if responder, err = l.network.responder(); responder == "" && err == nil {
		return true
	}
	if err == nil {
		err = l.network.probe()
	}
	switch {
	case err != nil:
		l.relinquish(err.Error(), failureBackoff)
	case now.Sub(l.probedSince) > inUseTimeout:
		l.relinquish("another host has it ("+responder+")", failureBackoff)
	default:
		l.sendAt = l.now().Add(probeTimeout)
	}
	return false
}

// relinquish removes the address and then releases the promises. This gateway requests the address again after
// the given backoff.
func (l *lease) relinquish(reason string, backoff time.Duration) { l.relinquishTo("", reason, backoff) }

// relinquishTo is like relinquish but gives successor a head start, unless successor is "".
func (l *lease) relinquishTo(successor, reason string, backoff time.Duration) {
	held := l.holds()
	l.heldUntil = time.Time{}
	l.roundStart = time.Time{}
	l.probedSince = time.Time{}
	l.failure = reason
	l.sendAt = l.now().Add(backoff)
	if held {
		l.resetConflict()
		defer l.log.Info("this gateway released the virtual IP", "address", l.address, "reason", reason) // deferred because logging may block
		if err := l.network.drop(); err != nil {
			l.failure = err.Error()
			l.sendAt = l.now().Add(failureBackoff)
			l.released = l.round // keep the promises, which outlast the address
		}
	}
	if l.released < l.round {
		l.released = l.round
		m := message{Kind: release, From: l.name, Process: l.process, Round: l.round, Successor: successor}
		if held {
			m.Version = l.clients.currentVersion()
		}
		for _, name := range l.allGateways() {
			l.deliver(name, m)
		}
	}
}
