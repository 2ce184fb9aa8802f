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
)

// Problem is a reason why a device can't connect, or why its messages are not stored. Client, User and Address are empty if
// they are unknown, or if the entry is for several devices.
type Problem struct {
	Kind    string    `json:"kind"`
	Client  string    `json:"client_id,omitempty"`
	User    string    `json:"user,omitempty"`
	Address string    `json:"address,omitempty"`
	Topic   string    `json:"topic,omitempty"` // of the last refused message
	Reason  string    `json:"reason"`
	Count   int64     `json:"count,omitempty"`
	First   time.Time `json:"first,omitzero"`
	Last    time.Time `json:"last,omitzero"`

	limit       string // of a ShareUsedUp: each limit has its own entry
	isUncertain bool   // a lost network or a start of the server may be the cause, so the problem is listed only after repetitions
}

// aclReason begins the reason of each problem that an ACL has caused.
const aclReason = "the access rules "

// IsDenial reports whether an ACL has denied the message or subscription.
func (p *Problem) IsDenial() bool { return strings.Contains(p.Reason, aclReason) }

// The kinds of Problem. Each is the code of a warning.
const (
	DevicesRefused  = "DEVICES_REFUSED"
	AccessEnded     = "ACCESS_ENDED"
	DevicesLimited  = "DEVICES_LIMITED"
	ShareUsedUp     = "SHARE_USED_UP"
	ClientIDShared  = "CLIENT_ID_SHARED"
	MessagesRefused = "MESSAGES_REFUSED"

	SubscriptionsRefused = "SUBSCRIPTIONS_REFUSED"
	BridgeLoop           = "BRIDGE_LOOP"
	KafkaRequestRefused  = "KAFKA_REQUEST_REFUSED"

	FileWrong           = "FILE_WRONG"           // the access rules or a certificate can't be used, or only in part
	CertificateExpires  = "CERTIFICATE_EXPIRES"  // it expires soon
	CertificateUnusable = "CERTIFICATE_UNUSABLE" // a listener has no certificate, or an expired one
)

const (
	problemExpiry      = 10 * time.Minute // without repetition
	problemsPerKind    = 16
	problemsPerAddress = 8  // of one kind
	nameMax            = 64 // characters of a client id, a user name or a topic

	repetitionsMin  = 3               // from this count on, an uncertain problem is listed
	uncertainExpiry = 2 * time.Minute // without repetition, for uncertain problems

	// busyTime is the time after which a busy server is a problem. After a start it has to check the passwords of all
	// devices.
	busyTime = 30 * time.Second
)

// problemTable has the problems of the last minutes.
type problemTable struct {
	mu  sync.Mutex
	all map[problemKey]*Problem
}

type problemKey struct{ kind, client, user, address, limit string }

// add adds t, or counts it if it is known.
func (p *problemTable) add(t Problem) {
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
	e.isUncertain = t.isUncertain && (e.isUncertain || e.Count == 1)
	e.Topic, e.Reason, e.Last = t.Topic, t.Reason, now
}

// entry returns the entry for t. If there are too many devices with problems, further devices of an address share an entry,
// and then all further devices.
func (p *problemTable) entry(t *Problem) *Problem {
	key := problemKey{kind: t.Kind, client: t.Client, user: t.User, address: t.Address, limit: t.limit}
	if t.Kind == DevicesLimited {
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
		p.all[key] = &Problem{Kind: t.Kind, Client: key.client, User: key.user, Address: key.address}
	}
	return p.all[key]
}

func (p *problemTable) expire(now time.Time) {
	maps.DeleteFunc(p.all, func(_ problemKey, t *Problem) bool {
		lasts := problemExpiry
		if t.Kind == DevicesRefused && t.isUncertain || t.Kind == ClientIDShared && !t.isCertain() {
			lasts = uncertainExpiry
		}
		return now.Sub(t.Last) > lasts
	})
}

// isCertain reports whether p has another cause than a lost network, or many devices that connect at the same time.
func (p *Problem) isCertain() bool {
	if p.Kind == DevicesRefused && p.isUncertain {
		return p.Last.Sub(p.First) >= busyTime
	}
	return !p.isUncertain || p.Client != "" && p.Count >= repetitionsMin
}

// connected removes the entries of a refused device that has now connected. Some devices have no client id, or a new one for
// each connection. They are recognised by their user.
func (p *problemTable) connected(client, user, address string) {
	client, user = displayName(client), displayName(user)
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.all, func(k problemKey, _ *Problem) bool {
		same := k.client == client || k.user == user && user != "" || k.client == "" && k.user == ""
		isBack := k.kind == AccessEnded && k.client == client && k.user == user // with the new password
		return k.address == address && (k.kind == DevicesRefused && same || isBack)
	})
}

// remove removes the problems of a kind for a client id.
func (p *problemTable) remove(kind, client string) {
	client = displayName(client)
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.all, func(k problemKey, _ *Problem) bool { return k.kind == kind && k.client == client })
}

// list returns copies of the problems. The most frequent one comes first.
func (p *problemTable) list() []Problem {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.expire(time.Now())
	list := []Problem{}
	for _, t := range p.all {
		if t.isCertain() {
			list = append(list, *t)
		}
	}
	slices.SortFunc(list, func(a, b Problem) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), a.First.Compare(b.First), cmp.Compare(a.Client, b.Client))
	})
	return list
}

// displayName returns the first nameMax characters of a name from a device, without control characters.
func displayName[T string | []byte](name T) string {
	var b strings.Builder
	n := 0
	for _, r := range string(name[:min(len(name), utf8.UTFMax*(nameMax+1))]) {
		n++
		if n > nameMax {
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
