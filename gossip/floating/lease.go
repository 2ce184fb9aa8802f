package floating

import (
	"hash/fnv"
	"log/slog"
	"math/rand/v2"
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
	request kind = iota + 1 // to all gateways
	grant                   // the answer of a voter; a refusal is not sent
	release                 // to all gateways: the sender does not have the address, and has ended its rounds up to this one
)

// message is sent as msgpack. Fields are added and never renamed.
type message struct {
	Kind    kind   `msgpack:"k"`
	From    string `msgpack:"f"`
	Process uint64 `msgpack:"p"` // random ID of the process that asks
	Round   uint64 `msgpack:"r"`

	// Only in a request.
	Voters  uint64 `msgpack:"v,omitempty"` // see hashOf
	Address string `msgpack:"a,omitempty"` // the sender holds this address; "": it holds none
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
		}
	case grant:
		if m.Process == l.process && m.Round == l.round && slices.Contains(l.voters, m.From) && !slices.Contains(l.granted, m.From) {
			l.granted = append(l.granted, m.From)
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
	l.promise, l.promiseEnd = m, now.Add(promiseTime)
	if isRenewal {
		l.lastHeldAt, l.failure = now, ""
	}
	if slices.Contains(l.voters, l.name) {
		l.deliver(m.From, message{Kind: grant, From: l.name, Process: m.Process, Round: m.Round})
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
	return slices.MaxFunc([]time.Time{l.sendAt, l.promiseEnd.Add(delay), l.quietUntil.Add(delay)}, time.Time.Compare)
}

// ask begins a round, or repeats its request.
func (l *lease) ask(now time.Time) {
	to := l.voters
	if l.roundBegan.IsZero() {
		if err := l.checkAble(); err != nil {
			l.giveUp(err.Error(), renewInterval)
			return
		}
		l.round++
		l.roundBegan, l.granted, to = now, nil, l.everybody()
	}
	m := message{Kind: request, From: l.name, Process: l.process, Round: l.round, Voters: l.votersHash}
	if l.holds() {
		m.Address = l.address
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
	}
}

// isFree reports whether the last probe has got no answer. Otherwise it sends a probe, or gives up.
func (l *lease) isFree() bool {
	now, owner, err := l.now(), "", error(nil)
	if l.probedSince.IsZero() {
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
func (l *lease) giveUp(reason string, pause time.Duration) {
	held := l.holds()
	l.heldUntil, l.roundBegan, l.probedSince, l.failure = time.Time{}, time.Time{}, time.Time{}, reason
	l.sendAt = l.now().Add(pause)
	if held {
		defer l.log.Info("this gateway gives up the site's address", "address", l.address, "reason", reason) // last: the log may block
		if err := l.network.drop(); err != nil {
			l.failure, l.sendAt, l.released = err.Error(), l.now().Add(restTime), l.round // the promises outlast the address
		}
	}
	if l.released < l.round {
		l.released = l.round
		for _, name := range l.everybody() {
			l.deliver(name, message{Kind: release, From: l.name, Process: l.process, Round: l.round})
		}
	}
}
