package mqtt

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	"cistern/bridge/problem"
)

const (
	problemExpiry      = 10 * time.Minute // without repetition
	problemsPerKind    = 16
	problemsPerAddress = 8  // of one kind
	maxName            = 64 // characters of a client id, a user name or a topic

	minRepetitions  = 3               // from this count on, an uncertain problem is listed
	uncertainExpiry = 2 * time.Minute // without repetition, for uncertain problems

	// busyTime is the time after which a busy server is a problem. After a start it has to check the passwords of all
	// devices.
	busyTime = 30 * time.Second
)

// problemTable has the problems of the last minutes.
type problemTable struct {
	mu  sync.Mutex
	all map[problemKey]*problem.Problem
}

type problemKey struct{ kind, client, user, address, limit string }

// add adds t, or counts it if it is known.
func (p *problemTable) add(t problem.Problem) {
	t.Client, t.User, t.Topic = displayName(t.Client), displayName(t.User), displayName(t.Topic)
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	p.expire(now)
	e := p.entry(&t)
	e.Count++
	if e.Count == 1 {
		e.First = now
	}
	e.Uncertain = t.Uncertain && (e.Uncertain || e.Count == 1)
	e.Topic, e.Reason, e.Last = t.Topic, t.Reason, now
}

// entry returns the entry for t. If there are too many devices with problems, further devices of an address share an entry,
// and then all further devices.
func (p *problemTable) entry(t *problem.Problem) *problem.Problem {
	key := problemKey{kind: t.Kind, client: t.Client, user: t.User, address: t.Address, limit: t.Limit}
	if t.Kind == problem.DevicesLimited {
		key.limit = t.Reason
	}
	ofKind, ofAddress := 0, 0
	for k := range p.all {
		if k.kind == t.Kind {
			ofKind++
			if k.address == t.Address {
				ofAddress++
			}
		}
	}
	full := ofKind >= problemsPerKind
	if p.all[key] == nil && (full || t.Address != "" && ofAddress >= problemsPerAddress) {
		key = problemKey{kind: t.Kind, address: t.Address}
	}
	if p.all[key] == nil && full {
		key = problemKey{kind: t.Kind}
	}
	if p.all[key] == nil {
		p.all[key] = &problem.Problem{Kind: t.Kind, Client: key.client, User: key.user, Address: key.address}
	}
	return p.all[key]
}

func (p *problemTable) expire(now time.Time) {
	maps.DeleteFunc(p.all, func(_ problemKey, t *problem.Problem) bool {
		lasts := problemExpiry
		if t.Kind == problem.DevicesRejected && t.Uncertain || t.Kind == problem.ClientIDShared && !isCertain(t) {
			lasts = uncertainExpiry
		}
		return now.Sub(t.Last) > lasts
	})
}

// isCertain reports whether p has another cause than a lost network, or many devices that connect at the same time.
func isCertain(p *problem.Problem) bool {
	if p.Kind == problem.DevicesRejected && p.Uncertain {
		return p.Last.Sub(p.First) >= busyTime
	}
	return !p.Uncertain || p.Client != "" && p.Count >= minRepetitions
}

// connected removes the entries of a refused device that has now connected. Some devices have no client id, or a new one for
// each connection. They are recognised by their user.
func (p *problemTable) connected(client, user, address string) {
	client, user = displayName(client), displayName(user)
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.all, func(k problemKey, _ *problem.Problem) bool {
		same := k.client == client || k.user == user && user != "" || k.client == "" && k.user == ""
		isBack := k.kind == problem.AccessRevoked && k.client == client && k.user == user // with the new password
		return k.address == address && (k.kind == problem.DevicesRejected && same || isBack)
	})
}

// remove removes the problems of a kind for a client id.
func (p *problemTable) remove(kind, client string) {
	client = displayName(client)
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.all, func(k problemKey, _ *problem.Problem) bool { return k.kind == kind && k.client == client })
}

// list returns copies of the problems. The most frequent one comes first.
func (p *problemTable) list() []problem.Problem {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.expire(time.Now())
	list := []problem.Problem{}
	for _, t := range p.all {
		if isCertain(t) {
			list = append(list, *t)
		}
	}
	slices.SortFunc(list, func(a, b problem.Problem) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), a.First.Compare(b.First), cmp.Compare(a.Client, b.Client))
	})
	return list
}

// displayName returns the first maxName characters of a name from a device, without control characters.
func displayName[T string | []byte](name T) string {
	var b strings.Builder
	n := 0
	for _, r := range string(name[:min(len(name), utf8.UTFMax*(maxName+1))]) {
		n++
		if n > maxName {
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
