// Package quota decides which client is throttled or evicted when a shared resource reaches its limit:
// connections, memory, table entries or disk space. [Limit] is the main type. [Pool] is for resources that
// clients wait for, and [Disk] is for records, which can't be evicted. docs/reference/limits.md lists the limits that
// users can run into.
//
// Each use of a resource is a [Claim] by a [Principal]. Below the limit there is no per-principal accounting. At
// the limit, the principal that uses the most pays: either its new claim is rejected or some of its claims
// are evicted. Other principals are unaffected.
//
// Many devices may share one user or one address, so the selection continues within the principal. If claims
// with a common name prefix make up more than half of its usage, they are evicted first. An application that
// keeps generating new topics or client IDs usually has such a prefix.
//
// A new limit gets a row in TestOneDeviceCannotStarveOthers in package agent, or in a similar test.
package quota

import (
	"cmp"
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// Principal is the identity that a client's usage is charged to: its user, or its address if it has no user. The
// zero value stands for all unknown clients.
type Principal struct {
	User    string `msgpack:"u,omitempty" json:"user"`
	Address string `msgpack:"a,omitempty" json:"address"`
}

// PrincipalFor returns the principal for a client. user must be "" unless it was authenticated by a password or a
// certificate. Otherwise a client could pose as any number of principals.
func PrincipalFor(user string, from netip.Addr) Principal {
	if user != "" || !from.IsValid() {
		return Principal{User: user}
	}
	return Principal{Address: Network(from).String()}
}

// Network returns the address under which a client is counted. For IPv6 that is the /64 network, since an ISP
// gives each customer a whole one.
func Network(a netip.Addr) netip.Addr {
	a = a.Unmap()
	if a.Is6() {
		if p, err := a.WithZone("").Prefix(64); err == nil {
			return p.Addr()
		}
	}
	return a
}

// Claim is one use of a shared resource.
type Claim struct {
	Principal Principal
	Name      string // a topic, client ID or other key; may be ""
	Size      int64  // in the unit of Limit.Max
	Rank      int64  // within a principal, the highest rank is evicted first; usually the claim's start time
	Evict     func() // evicts the claim; not needed for the new claim
}

// Shortage reports that a principal was throttled or evicted.
type Shortage struct {
	Resource  string // as in Limit
	Principal Principal
	Prefix    string // prefix of the affected names; "" for the whole principal
}

// String describes the shortage, without naming the principal.
func (s Shortage) String() string {
	if s.Prefix == "" {
		return "it has the most " + s.Resource
	}
	return fmt.Sprintf("it has the most %s, mainly for names that begin with %.64q", s.Resource, s.Prefix)
}

// Limit enforces the limit on a shared resource. It keeps no list of claims, because its owner has one anyway
// and passes it in when the limit is reached. It is guarded by the owner's lock.
type Limit struct {
	Resource string // plural, including the limit, such as "connections (max_connections = 100 in [mqtt])"
	Max      int64  // limit on the total size of all claims; 0 if the owner calls Admit only when a claim must be evicted or rejected
	Spare    int64  // extra amount to free, so that a flood causes few searches; capped at 1/16 of the principal's usage
	Waits    bool   // a rejected claim waits and retries, so its rejection is not reported as a shortage

	Report func(Shortage) // may be nil; must not block

	rejected      group // the most recently rejected group
	rejectedUntil time.Time
}

// searchBackoff is how long a rejected group keeps being rejected without a new search, as a multiple of the
// time that the search took. It limits the cost of a flood to a tenth of a CPU.
const searchBackoff = 10

// Admit reports whether the new claim fits alongside the held ones. To free space it may evict held claims,
// which must be absent from the next call. Admit takes time proportional to the number of claims, so the
// owner should call it only when its own count has reached the limit.
func (l *Limit) Admit(wanted Claim, held iter.Seq[Claim]) bool {
	start := time.Now()
	if start.Before(l.rejectedUntil) && l.rejected.has(&wanted) {
		return l.reject()
	}
	wanted.Evict = nil
	all := slices.AppendSeq([]Claim{wanted}, held)
	excess := totalSize(all) - l.Max
	if excess <= 0 {
		return true
	}
	if g, ok := l.free(all, min(excess, wanted.Size)); !ok {
		l.rejected = g
		l.rejectedUntil = time.Now().Add(searchBackoff * time.Since(start))
		return l.reject()
	}
	return true
}

// Trim is like Admit for claims that are already held and so can't be rejected. If they exceed Max, it evicts
// some claims of one principal and returns true.
func (l *Limit) Trim(held iter.Seq[Claim]) bool {
	all := slices.Collect(held)
	excess := totalSize(all) - l.Max
	if excess > 0 {
		l.free(all, excess)
	}
	return excess > 0
}

// free evicts claims of the principal that uses the most. If the new claim must be rejected instead, it
// evicts nothing and returns false.
func (l *Limit) free(all []Claim, need int64) (g group, ok bool) {
	all = largestPrincipalClaims(all)
	g = largestGroup(all)
	victims, ok := choose(all, g, need, min(l.Spare, totalSize(all)/16))
	if ok {
		for _, c := range victims {
			c.Evict()
		}
		l.report(g)
	}
	return g, ok
}

func (l *Limit) reject() bool {
	if !l.Waits {
		l.report(l.rejected)
	}
	return false
}

func (l *Limit) report(g group) {
	if l.Report != nil {
		l.Report(Shortage{l.Resource, g.principal, g.prefix})
	}
}

// choose selects which of one principal's claims to evict: those in g first, in order of rank. It returns
// false if it reaches the new claim before enough is freed.
func choose(claims []Claim, g group, need, spare int64) (victims []Claim, ok bool) {
	order := func(c *Claim) int {
		if g.has(c) {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(claims, func(a, b Claim) int { return cmp.Or(order(&a)-order(&b), cmp.Compare(b.Rank, a.Rank)) })
	var freed int64
	for i, c := range claims {
		enough := freed >= need+spare || (freed >= need && !g.has(&c))
		if enough || c.Evict == nil {
			return claims[:i], freed >= need
		}
		freed += c.Size
	}
	return claims, true
}

// largestPrincipalClaims returns the claims of the principal that uses the most. A tie goes to the principal of the
// new claim, which is first in all, and otherwise to the one with the highest rank.
func largestPrincipalClaims(all []Claim) []Claim {
	sizes := map[Principal]int64{}
	for i := range all {
		sizes[all[i].Principal] += all[i].Size
	}
	most := slices.MaxFunc(all, func(a, b Claim) int {
		return cmp.Or(cmp.Compare(sizes[a.Principal], sizes[b.Principal]), cmp.Compare(a.Rank, b.Rank))
	}).Principal
	if first := &all[0]; first.Evict == nil && sizes[first.Principal] == sizes[most] {
		most = first.Principal
	}
	return slices.DeleteFunc(all, func(c Claim) bool { return c.Principal != most })
}

// group selects the claims of a principal whose names start with prefix, or equal it.
type group struct {
	principal Principal
	prefix    string
	exact     bool // prefix is a complete name
}

func (g *group) has(c *Claim) bool {
	if c.Principal != g.principal {
		return false
	}
	if g.exact {
		return c.Name == g.prefix
	}
	return strings.HasPrefix(c.Name, g.prefix)
}

// largestGroup returns the group with the longest prefix that covers more than half of one principal's usage.
// A prefix never ends in a digit, so "plc-17" and "plc-203" are always in the same group.
func largestGroup(claims []Claim) group {
	half := totalSize(claims) / 2
	rest := slices.Clone(claims)
	for n := 0; ; n++ {
		var sizes [1 + 256]int64 // indexed by the result of next
		next := func(c *Claim) int {
			if len(c.Name) == n {
				return 0
			}
			return 1 + int(c.Name[n])
		}
		for i := range rest {
			sizes[next(&rest[i])] += rest[i].Size
		}
		most := slices.IndexFunc(sizes[:], func(size int64) bool { return size > half })
		g := group{principal: rest[0].Principal, prefix: rest[0].Name[:n], exact: most == 0}
		if most < 0 {
			g.prefix = strings.TrimRight(g.prefix, "0123456789")
		}
		if most <= 0 {
			return g
		}
		rest = slices.DeleteFunc(rest, func(c Claim) bool { return next(&c) != most })
	}
}

func totalSize(claims []Claim) (sum int64) {
	for i := range claims {
		sum += claims[i].Size
	}
	return sum
}
