// Package quota decides which client gives way when something that all clients use is at its limit: connections,
// memory, entries of a table, flash. [Limit] is the main type. [Pool] is for things that clients wait for, and [Flash] for
// records, which can't be taken back. docs/limits.md lists the limits that users meet.
//
// Each use is a [Claim] of a [Holder]. Below the limit nobody is counted. At the limit the holder with the most gives way:
// its new claim is refused, or some of its claims end. All other holders notice nothing.
//
// Many devices may have one user, or one address. So the choice continues inside the holder: if the claims whose names
// begin alike have more than half of it, they give way first. A program with ever new topics or client ids mostly has such
// a prefix.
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

// Holder is the user of a client, or its address if it has no user. The zero Holder stands for all unknown ones.
type Holder struct {
	User    string `msgpack:"u,omitempty"`
	Address string `msgpack:"a,omitempty"`
}

// HolderOf returns the holder of a client. user is "" unless a password or a certificate has proven it: otherwise a client
// could be ever new holders.
func HolderOf(user string, from netip.Addr) Holder {
	if user != "" || !from.IsValid() {
		return Holder{User: user}
	}
	return Holder{Address: Network(from).String()}
}

// Network returns the address for which a client is counted. In IPv6 it is the /64 network, since each customer of a
// provider has one.
func Network(a netip.Addr) netip.Addr {
	a = a.Unmap()
	if a.Is6() {
		if p, err := a.WithZone("").Prefix(64); err == nil {
			return p.Addr()
		}
	}
	return a
}

// Claim is one use of a shared thing.
type Claim struct {
	Holder Holder
	Name   string // a topic, a client id or another key; may be ""
	Size   int64  // in the unit of Limit.Max
	Rank   int64  // a holder's claim with the highest rank gives way first; usually the time of its beginning
	End    func() // makes the claim give way; not needed for the new claim
}

// Shortage reports that a holder has given way.
type Shortage struct {
	Thing  string // as in Limit
	Holder Holder
	Prefix string // of the names that have given way; "" for all of the holder
}

// String describes the shortage without its holder.
func (s Shortage) String() string {
	if s.Prefix == "" {
		return "it has the most " + s.Thing
	}
	return fmt.Sprintf("it has the most %s, mainly for names that begin with %.64q", s.Thing, s.Prefix)
}

// Limit is the limit of a shared thing. It has no list of claims: its owner has them anyway, and passes them at the limit.
// The owner's lock guards it.
type Limit struct {
	Thing string // plural, with the limit, such as "connections (connections_max = 100 in [mqtt])"
	Max   int64  // of the sizes of all claims; 0 if the owner calls Admit only when a claim has to give way
	Spare int64  // freed beyond the need, so that a flood causes few searches; at most a sixteenth of the holder's claims
	Waits bool   // a refused claim waits and tries again, so its refusal is no shortage

	Report func(Shortage) // may be nil; must not block

	refused      group // the group that was refused last
	refusedUntil time.Time
}

// searchPause is how long a refused group is refused without another search, in multiples of the time of the search.
// So a flood takes a tenth of a processor at most.
const searchPause = 10

// Admit reports whether there is room for the new claim, beside those that are held. To make room, it calls End of some
// held claims. They must be missing at the next call. Admit takes time in proportion to the number of claims, so the owner
// calls it only when its own count is at the limit.
func (l *Limit) Admit(wanted Claim, held iter.Seq[Claim]) bool {
	began := time.Now()
	if began.Before(l.refusedUntil) && l.refused.has(&wanted) {
		return l.refuse()
	}
	wanted.End = nil
	all := slices.AppendSeq([]Claim{wanted}, held)
	excess := sizeOf(all) - l.Max
	if excess <= 0 {
		return true
	}
	if g, ok := l.free(all, min(excess, wanted.Size)); !ok {
		l.refused, l.refusedUntil = g, time.Now().Add(searchPause*time.Since(began))
		return l.refuse()
	}
	return true
}

// Trim is like Admit, for claims that can't be refused: they are held already. If they exceed Max, some claims of one
// holder end. Then Trim returns true.
func (l *Limit) Trim(held iter.Seq[Claim]) bool {
	all := slices.Collect(held)
	excess := sizeOf(all) - l.Max
	if excess > 0 {
		l.free(all, excess)
	}
	return excess > 0
}

// free ends claims of the holder with the most. If the new claim has to give way, it ends none, and returns false.
func (l *Limit) free(all []Claim, need int64) (g group, ok bool) {
	all = ofLargestHolder(all)
	g = largestGroup(all)
	victims, ok := choose(all, g, need, min(l.Spare, sizeOf(all)/16))
	if ok {
		for _, c := range victims {
			c.End()
		}
		l.report(g)
	}
	return g, ok
}

func (l *Limit) refuse() bool {
	if !l.Waits {
		l.report(l.refused)
	}
	return false
}

func (l *Limit) report(g group) {
	if l.Report != nil {
		l.Report(Shortage{l.Thing, g.holder, g.prefix})
	}
}

// choose returns the claims of one holder that give way: first those of g, by their ranks. It returns false if the turn of
// the new claim comes before enough is freed.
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
		if freed >= need+spare || freed >= need && !g.has(&c) || c.End == nil {
			return claims[:i], freed >= need
		}
		freed += c.Size
	}
	return claims, true
}

// ofLargestHolder returns the claims of the holder with the most. Of equal holders it is that of the new claim, which is
// the first. Otherwise it is the one with the highest rank.
func ofLargestHolder(all []Claim) []Claim {
	sizes := map[Holder]int64{}
	for i := range all {
		sizes[all[i].Holder] += all[i].Size
	}
	most := slices.MaxFunc(all, func(a, b Claim) int {
		return cmp.Or(cmp.Compare(sizes[a.Holder], sizes[b.Holder]), cmp.Compare(a.Rank, b.Rank))
	}).Holder
	if first := &all[0]; first.End == nil && sizes[first.Holder] == sizes[most] {
		most = first.Holder
	}
	return slices.DeleteFunc(all, func(c Claim) bool { return c.Holder != most })
}

// group is the claims of a holder whose names begin with prefix, or are prefix.
type group struct {
	holder  Holder
	prefix  string
	isWhole bool // prefix is a whole name
}

func (g *group) has(c *Claim) bool {
	return c.Holder == g.holder && strings.HasPrefix(c.Name, g.prefix) && (!g.isWhole || len(c.Name) == len(g.prefix))
}

// largestGroup returns the group with the longest prefix that has more than half of one holder's claims. A prefix does not
// end in a number, so "plc-17" and "plc-203" are always in one group.
func largestGroup(claims []Claim) group {
	half, rest := sizeOf(claims)/2, slices.Clone(claims)
	for n := 0; ; n++ {
		var sizes [1 + 256]int64 // by the result of next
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
		g := group{holder: rest[0].Holder, prefix: rest[0].Name[:n], isWhole: most == 0}
		if most < 0 {
			g.prefix = strings.TrimRight(g.prefix, "0123456789")
		}
		if most <= 0 {
			return g
		}
		rest = slices.DeleteFunc(rest, func(c Claim) bool { return next(&c) != most })
	}
}

func sizeOf(claims []Claim) (sum int64) {
	for i := range claims {
		sum += claims[i].Size
	}
	return sum
}
