package mqtt

import (
	"cmp"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/VictoriaMetrics/metrics"

	"cistern/bridge/problem"
	"cistern/gossip/base/loglimit"
	"cistern/gossip/base/metric"
	"cistern/gossip/base/quota"
)

const (
	problemExpiry      = 10 * time.Minute // since the last occurrence
	problemsPerKind    = 16
	problemsPerAddress = 8  // per kind
	maxNameLength      = 64 // characters in a client ID, user name or topic

	minOccurrences  = 3               // an uncertain problem is listed once it has occurred this often
	uncertainExpiry = 2 * time.Minute // like problemExpiry, for uncertain problems

	// busyThreshold is how long the server must be busy before that is reported as a problem. After startup, it
	// has to check every device's password.
	busyThreshold = 30 * time.Second
)

// Problems holds the problems that clients have had in the last few minutes. Other components, such as the Kafka
// server, report theirs here too. It is safe for concurrent use.
type Problems struct {
	quotaExceeded *metrics.Counter
	limiter       *loglimit.Logger

	mu  sync.Mutex
	all map[problemKey]*problemEntry
}

// NewProblems returns an empty list, which registers its counter in set.
func NewProblems(set *metrics.Set, log *slog.Logger) *Problems {
	return &Problems{
		quotaExceeded: metric.Counter(set, "cistern_quota_exceeded_total", "Number of times that a shared limit was reached and the user or address using the most was throttled or evicted."),
		limiter:       loglimit.New(log),
		all:           map[problemKey]*problemEntry{},
	}
}

// Report records a problem.
func (p *Problems) Report(t problem.Problem) {
	if t.IsOngoing {
		p.prolong(t.Kind, t.Client, t.User, t.Address)
		return
	}
	if t.Kind == problem.QuotaExceeded {
		p.quotaExceeded.Inc()
		p.limiter.Warn("mqtt: limit reached; throttling or evicting the user or address that uses the most", "user", displayName(t.User), "address", t.Address, "reason", t.Reason)
	}
	p.add(t)
}

// ReportShortage records that a shared limit was reached.
func (p *Problems) ReportShortage(s quota.Shortage) { p.Report(problem.FromShortage(s)) }

type problemKey struct{ kind, client, user, address, limit string }

type problemEntry struct {
	problem.Problem
	denials []*denial // oldest first
}

// add adds t, or increments its count if it is already known.
func (p *Problems) add(t problem.Problem) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.addLocked(t)
}

func (p *Problems) addLocked(t problem.Problem) *problemEntry {
	t.Client = displayName(t.Client)
	t.User = displayName(t.User)
	t.Topic = displayName(t.Topic)
	now := time.Now()
	p.expire(now)
	e := p.entry(&t)
	e.Count++
	if e.Count == 1 {
		e.First, e.Last = now, now
	}
	e.LongestPause = max(e.LongestPause, now.Sub(e.Last))
	e.Uncertain = t.Uncertain && (e.Uncertain || e.Count == 1)
	e.Topic = t.Topic
	e.Reason = t.Reason
	e.Denied = t.Denied
	e.WrongPassword = t.WrongPassword
	e.Last = now
	return e
}

// entry returns the entry for t. When too many devices have problems, additional devices at the same address
// share one entry, and eventually all additional devices do.
func (p *Problems) entry(t *problem.Problem) *problemEntry {
	key := problemKey{kind: t.Kind, client: t.Client, user: t.User, address: t.Address, limit: t.Limit}
	if t.Kind == problem.DevicesLimited {
		key.limit = t.Reason
	}
	sameKind := 0
	sameAddress := 0
	for k := range p.all {
		if k.kind == t.Kind {
			sameKind++
			if k.address == t.Address {
				sameAddress++
			}
		}
	}
	full := sameKind >= problemsPerKind
	addressFull := t.Address != "" && sameAddress >= problemsPerAddress
	if p.all[key] == nil && (full || addressFull) {
		key = problemKey{kind: t.Kind, address: t.Address}
	}
	if p.all[key] == nil && full {
		key = problemKey{kind: t.Kind}
	}
	if p.all[key] == nil {
		p.all[key] = &problemEntry{Kind: t.Kind, Client: key.client, User: key.user, Address: key.address}
	}
	return p.all[key]
}

func (p *Problems) expire(now time.Time) {
	maps.DeleteFunc(p.all, func(_ problemKey, t *problemEntry) bool {
		ttl := problemExpiry
		serverBusy := t.Kind == problem.DevicesRejected && t.Uncertain
		maybeSharedID := t.Kind == problem.ClientIDShared && !isCertain(&t.Problem)
		if serverBusy || maybeSharedID {
			ttl = uncertainExpiry
		}
		return now.Sub(t.Last) > ttl
	})
}

// isCertain reports whether p cannot be explained by a network failure, or by many devices connecting at the
// same time.
func isCertain(p *problem.Problem) bool {
	if p.Kind == problem.DevicesRejected && p.Uncertain {
		return p.Last.Sub(p.First) >= busyThreshold
	}
	return !p.Uncertain || (p.Client != "" && p.Count >= minOccurrences)
}

// Recovered removes the entries of a previously rejected device that has now connected. Devices that have no
// client ID, or use a new one for each connection, are recognized by their user.
func (p *Problems) Recovered(client, user, address string) {
	client = displayName(client)
	user = displayName(user)
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.all, func(k problemKey, _ *problemEntry) bool {
		sameUser := k.user == user && user != ""
		unnamed := k.client == "" && k.user == ""
		sameDevice := k.client == client || sameUser || unnamed
		wasRejected := k.kind == problem.DevicesRejected && sameDevice
		wasRevoked := k.kind == problem.AccessRevoked && k.client == client && k.user == user // with the new password
		return k.address == address && (wasRejected || wasRevoked)
	})
}

// prolong keeps a client's problem of the given kind from expiring, without counting another occurrence.
func (p *Problems) prolong(kind, client, user, address string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if e := p.all[problemKey{kind: kind, client: displayName(client), user: displayName(user), address: address}]; e != nil {
		e.Last = time.Now()
	}
}

// remove removes the problems of the given kind for a client ID.
func (p *Problems) remove(kind, client string) {
	client = displayName(client)
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.all, func(k problemKey, _ *problemEntry) bool { return k.kind == kind && k.client == client })
}

// list returns copies of the problems, most frequent first.
func (p *Problems) list() []problem.Problem {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.expire(time.Now())
	all := slices.SortedFunc(maps.Values(p.all), func(a, b *problemEntry) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), a.First.Compare(b.First), cmp.Compare(a.Client, b.Client))
	})
	list := []problem.Problem{}
	for _, t := range all {
		if isCertain(&t.Problem) {
			list = append(list, t.Problem)
		}
	}
	return list
}

// displayName truncates a device-supplied name to maxNameLength characters, and replaces unprintable characters.
func displayName[T string | []byte](name T) string {
	var b strings.Builder
	n := 0
	for _, r := range string(name[:min(len(name), utf8.UTFMax*(maxNameLength+1))]) {
		n++
		if n > maxNameLength {
			b.WriteRune('…')
			break
		}
		if r == utf8.RuneError || !unicode.IsPrint(r) {
			r = '?'
		}
		b.WriteRune(r)
	}
	return b.String()
}
