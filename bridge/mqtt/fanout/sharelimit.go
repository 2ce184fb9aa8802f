package fanout

import (
	"strings"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/base/quota"
)

// Each shared subscription reads the log independently, writes its positions to disk, and persists while its
// members are offline, so each gateway limits them. A subscription is charged the size of its entry in Site
// plus shareBytes.
const (
	maxSharesBytes = 1 << 20
	shareBytes     = 900

	// MaxSiteBytes is enough for the entries of 16 gateways in Site.
	MaxSiteBytes = 16 * maxSharesBytes
)

// unlimitedBudget is an unlimited budget for the readers of a shared subscription, whose members have already
// reserved memory for the filter.
type unlimitedBudget struct{}

func (unlimitedBudget) Reserve(int) bool { return true }
func (unlimitedBudget) Release(int)      {}

// creator is the first member of a shared subscription on a gateway. The subscription is charged to its
// principal.
type creator struct {
	Principal quota.Principal `msgpack:"h,omitempty"`
	Client    string          `msgpack:"c,omitempty"`
	At        int64           `msgpack:"t,omitempty"` // by Config.Seconds
}

func (c creator) claim(size int) quota.Claim {
	return quota.Claim{Principal: c.Principal, Name: c.Client, Size: int64(size), Rank: c.At}
}

// admitShare reports whether the quota allows another member to join a shared subscription. f.mu must be
// held.
func (f *Fanout) admitShare(name string, by creator) bool {
	size := len(by.Client)
	if s := f.shares[name]; s == nil || s.evicted {
		size += shareBytes + len(name)
	}
	return f.shareLimit.Admit(by.claim(size), f.shareClaims)
}

// shareClaims yields a claim for each of this gateway's shared subscriptions, including those that exist only
// in Site. f.mu must be held.
func (f *Fanout) shareClaims(yield func(quota.Claim) bool) {
	entries := f.ownEntries()
	claim := func(name string, by creator) quota.Claim {
		c := by.claim(shareBytes + len(name) + len(entries[name]))
		c.Evict = func() { f.getOrCreateShare(name, by).evict() }
		return c
	}
	for name, s := range f.shares {
		if !s.evicted && !yield(claim(name, s.creator)) {
			return
		}
	}
	for name, value := range entries {
		var e shareEntry
		if f.shares[name] == nil && msgpack.Unmarshal(value, &e) == nil && !yield(claim(name, e.Creator)) {
			return
		}
	}
}

// ownEntries returns this gateway's entries in Site, keyed by subscription name.
func (f *Fanout) ownEntries() map[string][]byte {
	entries := map[string][]byte{}
	if f.c.Site == nil {
		return entries
	}
	self, _ := f.c.Site.Gateways()
	for key, value := range f.c.Site.Range("") {
		if name, gateway, _ := strings.Cut(key, "\x00"); gateway == self {
			entries[name] = value
		}
	}
	return entries
}

// evict disconnects the members. The subscription is removed once they have left. Fanout.mu must be held.
func (s *Share) evict() {
	s.change(func() { s.evicted = true })
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range s.members {
		if c, ok := m.reader.s.(Client); ok {
			c.Evict("shared subscriptions")
		}
	}
	s.f.signalShares()
}
