package gossip

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"cistern/gossip/base/retry"
	"cistern/gossip/transport/sitekey"
)

// maxJoin is the maximum number of addresses tried at once.
const maxJoin = 64

// startupPeriod is how long after startup a gateway also joins members that it already sees. See joinPresent.
const startupPeriod = 30 * time.Second

// joiner contacts gateways that should be members but are not present.
type joiner struct {
	m          *Membership
	list       *memberlist.Memberlist
	started    time.Time
	resolved   map[string]lookup
	lastJoined map[netip.AddrPort]time.Time // when each address was last joined successfully
	failing    map[netip.AddrPort]string    // the log message for each address's last failure
}

type lookup struct {
	addrs []netip.AddrPort
	at    time.Time
}

// joinLoop keeps joining missing gateways until ctx is canceled. It backs off between attempts, and resets
// the backoff when a new address appears.
func (m *Membership) joinLoop(ctx context.Context, list *memberlist.Memberlist) {
	j := &joiner{m: m, list: list, started: time.Now(), resolved: map[string]lookup{}, lastJoined: map[netip.AddrPort]time.Time{},
		failing: map[netip.AddrPort]string{}}
	p := m.config.Profile
	backoff := retry.Backoff{Min: p.MinJoinBackoff, Max: p.MaxJoinBackoff}
	for {
		if j.attempt(ctx) {
			backoff.Reset()
		}
		if backoff.Sleep(ctx) != nil {
			return
		}
	}
}

// attempt tries the addresses of all missing gateways concurrently. fresh reports whether any of them was not
// among the failures of the previous attempt.
func (j *joiner) attempt(ctx context.Context) (fresh bool) {
	addrs := j.missing(ctx)
	errs := make([]error, len(addrs))
	var tries sync.WaitGroup
	for i, addr := range addrs {
		tries.Go(func() { _, errs[i] = j.list.Join([]string{addr.String()}) })
	}
	tries.Wait()
	j.joinPresent()
	failing := map[netip.AddrPort]string{}
	keyMismatches := []string{}
	for i, addr := range addrs {
		before, tried := j.failing[addr]
		fresh = fresh || !tried
		if errs[i] == nil {
			j.lastJoined[addr] = time.Now()
			continue
		}
		failing[addr] = j.logFailure(ctx, addr, errs[i], before)
		if failing[addr] == keyMismatchMessage {
			keyMismatches = append(keyMismatches, addr.String())
		}
	}
	j.failing = failing
	j.m.keyMismatches.Store(&keyMismatches)
	if len(keyMismatches) > 0 && j.m.hasNoPeers() {
		j.m.keys.useNext()
	}
	return fresh
}

// joinPresent joins a random present member during the first seconds after startup.
//
// This helps a gateway that has come back at a different address. While the other gateways still suspect its
// old address they ignore the new one, and memberlist reports no error. Joining again succeeds once they have
// declared the old address dead.
func (j *joiner) joinPresent() {
	if time.Since(j.started) > startupPeriod {
		return
	}
	if present := j.m.others(); len(present) > 0 {
		_, _ = j.list.Join([]string{present[rand.IntN(len(present))].Addr}) // retried on the next attempt
	}
}

const keyMismatchMessage = "can't join a gateway: it has a different site key"

// logFailure logs why addr could not be joined and returns the message. It logs nothing if the message equals
// before.
func (j *joiner) logFailure(ctx context.Context, addr netip.AddrPort, err error, before string) string {
	level := slog.LevelInfo
	message := "can't join a gateway yet"
	// memberlist has no sentinel errors. The text is the same whether the other gateway can't decrypt our
	// message or we can't decrypt its response.
	if strings.Contains(err.Error(), "could decrypt") {
		level = slog.LevelError
		message = keyMismatchMessage
		err = fmt.Errorf("%w: copy one gateway's key file to all gateways of the site", sitekey.ErrKeyMismatch)
	} else if only := errors.Unwrap(err); only != nil {
		err = only // memberlist wraps the single error in a list with a multi-line message
	}
	if text := err.Error(); strings.HasSuffix(text, "EOF") || strings.HasSuffix(text, "connection reset by peer") { // see protocolLabel
		message = "can't join a gateway yet: it is stopping, is busy, or runs an incompatible version of Cistern"
	}
	if message != before && ctx.Err() == nil {
		j.m.config.Logger.Log(ctx, level, message, "address", addr, "error", err)
	}
	return message
}

// missing returns the addresses of gateways that are not present. They come from the configuration, from
// before the last restart, from mDNS, and from members that have died.
func (j *joiner) missing(ctx context.Context) []netip.AddrPort {
	var addrs []netip.AddrPort
	present := map[netip.AddrPort]bool{}
	dead := map[netip.AddrPort]bool{}
	nameTaken := j.isNameTaken()
	for _, x := range j.m.roster.list() {
		addr, err := netip.ParseAddrPort(x.Addr)
		if err != nil || x.Name == j.m.config.Name {
			continue
		}
		// Members ignore this gateway while another one is using its name. Joining again succeeds once they
		// have declared the other one dead.
		if x.State.Present() && !nameTaken {
			present[addr] = true
		} else if x.State != Left {
			dead[addr] = true
			addrs = append(addrs, addr)
		}
	}
	addrs = append(addrs, j.m.neighbors.list()...)
	addresses := j.m.config.Join
	if j.m.config.Remembered != nil {
		addresses = slices.Concat(addresses, j.m.config.Remembered())
	}
	for _, s := range addresses {
		addrs = append(addrs, j.resolve(ctx, s, present)...)
	}
	seen := map[netip.AddrPort]bool{}
	kept := addrs[:0]
	for _, addr := range addrs {
		settled := !dead[addr] && time.Since(j.lastJoined[addr]) < j.m.config.Profile.PushPullInterval
		if seen[addr] || present[addr] || settled {
			continue
		}
		if !j.m.isSelf(addr) && len(kept) < maxJoin {
			seen[addr] = true
			kept = append(kept, addr)
		}
	}
	return kept
}

// isNameTaken reports whether another gateway is using this gateway's name.
func (j *joiner) isNameTaken() bool {
	return slices.ContainsFunc(j.m.roster.listConflicts(), func(c Conflict) bool { return c.Name == j.m.config.Name })
}

// resolve returns the IP addresses for a configured address. A host name is resolved again if no member is
// present at the addresses it last resolved to, and otherwise once per PushPullInterval.
func (j *joiner) resolve(ctx context.Context, s string, present map[netip.AddrPort]bool) []netip.AddrPort {
	last := j.resolved[s]
	useful := slices.ContainsFunc(last.addrs, func(addr netip.AddrPort) bool { return present[addr] || j.m.isSelf(addr) })
	if useful && time.Since(last.at) < j.m.config.Profile.PushPullInterval {
		return last.addrs
	}
	ctx, cancel := context.WithTimeout(ctx, j.m.config.Profile.ResolveTimeout)
	defer cancel()
	addrs, err := j.lookup(ctx, s)
	if err != nil {
		if last.at.IsZero() {
			j.m.config.Logger.Warn("can't resolve the address of a gateway to join yet", "join", s, "error", err)
		}
		last.at = time.Now()
		j.resolved[s] = last // the last known addresses may still be valid
		return last.addrs
	}
	j.resolved[s] = lookup{addrs, time.Now()}
	return addrs
}

func (j *joiner) lookup(ctx context.Context, s string) ([]netip.AddrPort, error) {
	host, port, err := splitAddr(s, j.m.transport.port())
	if err != nil {
		return nil, err
	}
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host) // an IP address resolves to itself
	if err != nil {
		return nil, err
	}
	var addrs []netip.AddrPort
	for _, ip := range ips[:min(len(ips), maxJoin)] {
		addrs = append(addrs, netip.AddrPortFrom(ip.Unmap(), port))
	}
	return addrs, nil
}

// isSelf reports whether addr is this gateway's own address. All gateways may be configured with the same
// list of addresses, which includes their own.
func (m *Membership) isSelf(addr netip.AddrPort) bool {
	if addr == m.transport.advertise {
		return true
	}
	if addr.Port() != m.transport.port() {
		return false
	}
	return addr.Addr() == m.bind.Addr() || (m.bind.Addr().IsUnspecified() && IsLocal(addr.Addr()))
}
