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

// Times of the protocol. They must be the same on all gateways. See the package's comment.
const (
	renewInterval  = 400 * time.Millisecond
	resendInterval = 50 * time.Millisecond   // for a request that a voter has not granted
	roundTime      = 250 * time.Millisecond  // from a request until the kernel has the address; later grants don't count
	lifetime       = time.Second             // of the address in the kernel, which counts whole seconds
	lifetimeMax    = 1350 * time.Millisecond // the kernel rounds up by 250 ms, and its timer by up to 80 ms
	promiseTime    = roundTime + lifetimeMax + 50*time.Millisecond

	probeTime = 100 * time.Millisecond // for the answer of a machine that has the address
	rankDelay = 50 * time.Millisecond  // between two gateways that ask for a free address
	inUseTime = 3 * time.Second        // how long a gateway probes an address in use, before others may try
	restTime  = 5 * time.Second        // after that, and after an error of the kernel; longer than promiseTime
)

type kind uint8

const (
	request  kind = iota + 1 // to all gateways
	grant                    // the answer of a voter; a refusal is not sent
	release                  // to all gateways: the sender does not have the address, and has ended its rounds up to this one
	offer                    // to the holder: the sender is fitter, and can take the address; see handover.go
	sighting                 // to the holder: another machine has answered for the address; see conflict.go
	fetch                    // to the holder: a request for its connections; see clients.go
	clients                  // the answer to a fetch
)

// message is sent as msgpack. Fields are added and never renamed.
type message struct {
	Kind    kind   `msgpack:"k"`
	From    string `msgpack:"f"`
	Process uint64 `msgpack:"p"` // random ID of the process that asks for the address, or holds it
	Round   uint64 `msgpack:"r"`

	// Only in a request.
	Voters  uint64 `msgpack:"v,omitempty"` // see hashOf
	Address string `msgpack:"a,omitempty"` // the sender holds this address; "": it holds none

	Fitness     Fitness  `msgpack:"h,omitempty"` // in a renewal and an offer: of the sender
	IsTentative bool     `msgpack:"t,omitempty"` // in an offer: the sender's fitness rests on the holder as the raft leader
	Successor   string   `msgpack:"s,omitempty"` // in a release: the gateway that gets a head start
	Conflict    string   `msgpack:"c,omitempty"` // in a renewal: see Status.Conflict
	Answers     []string `msgpack:"m,omitempty"` // in a sighting: hardware addresses
	Version     uint64   `msgpack:"n,omitempty"` // in a renewal and a release: of the holder's clientTable; in a fetch: of the sender's copy
	Page        *page    `msgpack:"g,omitempty"` // in clients
}

// network is the interface of this machine that may have the address.
type network interface {
	// check returns the reason why this machine can't hold the address.
	check() error
	// probe asks the network whether a machine has the address. owner returns the hardware address of one that has answered.
	probe() error
	owner() (string, error)
	// hold adds and announces the address, or renews it. The kernel removes it between lifetime and lifetimeMax later.
	hold() error
	drop() error

	// listen sends a probe. answers ends it, and returns the hardware addresses of all machines that were heard.
	listen() error
	answers() []string
	// hearsWhileHolding reports whether it is the holder that can hear a second machine, rather than the other gateways.
	hearsWhileHolding() bool
	// isOwn reports whether this machine has a hardware address.
	isOwn(hardware string) bool

	// reset makes the clients of the previous holder connect again. It works in the background, at most until drop.
	reset([]Connection)
}

// lease is one gateway's part in the protocol: it promises the address to others, and asks for it. It has no goroutine, timer
// or socket, so that tests decide the order of all events.
type lease struct {
	name    string
	process uint64
	address string  // "": this gateway only votes
	network network // nil without address
	site    Site
	send    func(to string, m message)
	now     func() time.Time
	random  *rand.Rand
	log     *slog.Logger

	voters     []string
	votersHash uint64
	quietUntil time.Time // until then only the holder gets a promise

	promise     message // the last request that this gateway has accepted
	promiseEnd  time.Time
	lastHeldAt  time.Time // when this gateway last knew of a holder
	round       uint64
	released    uint64    // the last round whose promises need no release
	roundBegan  time.Time // zero between rounds
	granted     []string  // voters of this round
	sendAt      time.Time // of the next request
	heldUntil   time.Time // zero unless this gateway holds the address
	probedSince time.Time // zero unless it has the promises, and waits for its probe
	failure     string    // of this gateway's last attempt; "" since a gateway has held the address

	handover handover
	conflict conflict
	clients  clientTable // of this gateway
	copied   clientCopy  // of the last other holder
}

// hashOf identifies a site with its voters.
func hashOf(site string, sortedVoters []string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(site + " " + strings.Join(sortedVoters, " ")))
	return h.Sum64()
}

// readVoters notes a change of the voters. A start counts as one, since the former process may have made a promise.
func (l *lease) readVoters(now time.Time) {
	site, voters := l.site.Voters()
	slices.Sort(voters)
	if hash := hashOf(site, voters); hash != l.votersHash {
		l.voters, l.votersHash, l.quietUntil = voters, hash, now.Add(promiseTime)
		l.roundBegan = time.Time{} // its grants are for the former voters
	}
}

// receive handles a message. Call step after it.
func (l *lease) receive(m message) {
	now := l.now()
	l.readVoters(now)
	switch m.Kind {
	case request:
		l.consider(m, now)
	case release:
		if m.Process == l.promise.Process && m.Round >= l.promise.Round && now.Before(l.promiseEnd) {
			l.promiseEnd = now
			if m.Successor != "" && m.Successor != l.name {
				l.handover.askAfter = now.Add(headStart)
			}
			if m.Process == l.copied.process { // clients of an evacuated gateway may have come back since its last renewal
				l.followClients(m)
			}
		}
	case grant:
		if m.Process == l.process && m.Round == l.round && slices.Contains(l.voters, m.From) && !slices.Contains(l.granted, m.From) {
			l.granted = append(l.granted, m.From)
		}
	case clients:
		if m.Process == l.copied.process && m.Page != nil && l.copied.apply(m.Page) {
			l.fetchClients(m.From)
		}
	case fetch: // also after a release
		if m.Process == l.process {
			l.send(m.From, message{Kind: clients, From: l.name, Process: l.process, Page: l.clients.pageAfter(m.Version)})
		}
	case offer:
		if m.Process == l.process && l.holds() {
			l.handover.noteOffer(m, now)
		}
	case sighting:
		if m.Process == l.process && l.holds() {
			l.noteSighting(m.Answers, now)
		}
	}
}

// consider grants a request, unless another gateway may have this one's promise. Gateways without a vote also note the
// promise, so that they know the holder.
func (l *lease) consider(m message, now time.Time) {
	isSame, isRenewal := m.Process == l.promise.Process, m.Address != ""
	if m.Voters != l.votersHash || !isSame && now.Before(l.promiseEnd) || !isRenewal && now.Before(l.quietUntil) || isSame && m.Round < l.promise.Round {
		return
	}
	if !isSame {
		l.endSearch()
	}
	l.promise, l.promiseEnd = m, now.Add(promiseTime)
	if isRenewal {
		l.lastHeldAt, l.failure = now, ""
	}
	if slices.Contains(l.voters, l.name) {
		l.deliver(m.From, message{Kind: grant, From: l.name, Process: m.Process, Round: m.Round})
	}
	if isRenewal && m.Process != l.process && m.Address == l.address {
		l.handover.notUntil, l.handover.hasWaited = time.Time{}, false
		l.offerIfFitter(m, now)
		l.followClients(m)
		l.search(m.From, m.Process, now)
	}
}

func (l *lease) deliver(to string, m message) {
	if to == l.name {
		l.receive(m)
	} else {
		l.send(to, m)
	}
}

// step does all that is due, and returns the time of the next step. That is zero for a gateway that only votes.
func (l *lease) step() time.Time {
	if l.network == nil {
		return time.Time{}
	}
	now := l.now()
	l.readVoters(now)
	if l.holds() && !now.Before(l.heldUntil) {
		l.giveUp("no majority of the voters has answered in time", 0)
	}
	if !l.roundBegan.IsZero() && now.Sub(l.roundBegan) >= roundTime {
		l.roundBegan = time.Time{}
		if !l.holds() { // the pause is random, since two gateways may have shared the votes
			l.giveUp("no majority of the voters agrees", resendInterval+time.Duration(l.random.Int64N(int64(renewInterval))))
		}
	}
	if !l.isWon() && !now.Before(l.nextRequest()) {
		l.ask(now)
	}
	if l.isWon() {
		l.useRound()
	}
	next := l.nextRequest()
	if l.holds() && l.heldUntil.Before(next) {
		return l.heldUntil
	}
	return next
}

func (l *lease) holds() bool { return !l.heldUntil.IsZero() }

func (l *lease) isWon() bool { return !l.roundBegan.IsZero() && 2*len(l.granted) > len(l.voters) }

// nextRequest returns the time of the next request. Gateways ask for a free address in the order of the voters' names.
func (l *lease) nextRequest() time.Time {
	if l.holds() || !l.roundBegan.IsZero() || !l.probedSince.IsZero() {
		return l.sendAt
	}
	rank := 0
	for _, name := range l.voters {
		if name != l.promise.From && (name < l.name || !slices.Contains(l.voters, l.name)) {
			rank++
		}
	}
	delay := time.Duration(rank) * rankDelay
	return slices.MaxFunc([]time.Time{l.sendAt, l.promiseEnd.Add(delay), l.quietUntil.Add(delay), l.handover.askAfter.Add(delay)}, time.Time.Compare)
}

// ask begins a round, or repeats its request.
func (l *lease) ask(now time.Time) {
	to := l.voters
	if l.roundBegan.IsZero() {
		if err := l.checkAble(); err != nil {
			l.giveUp(err.Error(), renewInterval)
			return
		}
		if l.holds() && l.handOverIfDue(now) {
			return
		}
		if !l.holds() && l.probedSince.IsZero() && l.waitsForFitter(now) {
			return
		}
		l.round++
		l.roundBegan, l.granted, to = now, nil, l.everybody()
	}
	m := message{Kind: request, From: l.name, Process: l.process, Round: l.round, Voters: l.votersHash}
	if l.holds() {
		m.Address, m.Fitness = l.address, l.handover.fitness
		m.Conflict, m.Version = l.conflict.confirmed(now), l.clients.currentVersion()
	}
	l.sendAt = now.Add(resendInterval)
	for _, name := range to {
		if !slices.Contains(l.granted, name) {
			l.deliver(name, m)
		}
	}
}

func (l *lease) checkAble() error {
	if err := l.site.CheckServing(); err != nil {
		return err
	}
	return l.network.check()
}

func (l *lease) everybody() []string {
	all := slices.Concat(l.voters, l.site.Alive(), []string{l.name})
	slices.Sort(all)
	return slices.Compact(all)
}

// useRound is called with the promises of a majority. It holds the address, unless a probe has to come first.
func (l *lease) useRound() {
	began := l.roundBegan
	l.roundBegan = time.Time{}
	if !l.holds() && !l.isFree() {
		return
	}
	now := l.now()
	if now.Sub(began) >= roundTime {
		return // step asks again
	}
	isNew := !l.holds()
	l.heldUntil, l.sendAt, l.probedSince = now.Add(lifetime), began.Add(renewInterval), time.Time{}
	switch err := l.network.hold(); {
	case err != nil:
		l.giveUp(err.Error(), restTime)
	case l.now().Sub(began) >= roundTime: // the kernel might keep the address for longer than the promises
		l.giveUp("this gateway is too slow", 0)
	case isNew:
		l.log.Info("this gateway holds the site's address", "address", l.address)
		l.sendAt = now // the next request names the holder
		l.resetPreviousClients()
	default:
		l.search(l.name, l.process, now)
	}
}

// resetPreviousClients is called when this gateway has taken the address. If it was also the previous holder, it has no copy, and
// its clients keep their connections.
func (l *lease) resetPreviousClients() {
	family, _ := netip.ParseAddr(l.address) // New has formatted it
	if all := l.copied.connections(family); len(all) > 0 {
		l.network.reset(all)
	}
	l.copied = clientCopy{}
}

// isFree reports whether the last probe has got no answer. Otherwise it sends a probe, or gives up.
func (l *lease) isFree() bool {
	now, owner, err := l.now(), "", error(nil)
	if l.probedSince.IsZero() {
		l.endSearch() // it would delete the answer to this probe
		l.probedSince = now
	} else if owner, err = l.network.owner(); owner == "" && err == nil {
		return true
	}
	if err == nil {
		err = l.network.probe()
	}
	switch {
	case err != nil:
		l.giveUp(err.Error(), restTime)
	case now.Sub(l.probedSince) > inUseTime:
		l.giveUp("another machine has it ("+owner+")", restTime)
	default:
		l.sendAt = l.now().Add(probeTime)
	}
	return false
}

// giveUp removes the address, and then frees the promises. This gateway asks again after pause.
func (l *lease) giveUp(reason string, pause time.Duration) { l.giveUpTo("", reason, pause) }

// giveUpTo is giveUp with a head start for the gateway successor, unless that is "".
func (l *lease) giveUpTo(successor, reason string, pause time.Duration) {
	held := l.holds()
	l.heldUntil, l.roundBegan, l.probedSince, l.failure = time.Time{}, time.Time{}, time.Time{}, reason
	l.sendAt = l.now().Add(pause)
	if held {
		l.endSearch()
		defer l.log.Info("this gateway gives up the site's address", "address", l.address, "reason", reason) // last: the log may block
		if err := l.network.drop(); err != nil {
			l.failure, l.sendAt, l.released = err.Error(), l.now().Add(restTime), l.round // the promises outlast the address
		}
	}
	if l.released < l.round {
		l.released = l.round
		m := message{Kind: release, From: l.name, Process: l.process, Round: l.round, Successor: successor}
		if held {
			m.Version = l.clients.currentVersion()
		}
		for _, name := range l.everybody() {
			l.deliver(name, m)
		}
	}
}
