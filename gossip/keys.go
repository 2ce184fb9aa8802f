package gossip

import (
	"slices"
	"strings"
	"sync/atomic"

	"github.com/hashicorp/memberlist"

	"cistern/gossip/metadata"
	"cistern/gossip/transport/sitekey"
)

// keys are the site keys that this gateway accepts. A site's key is changed on one gateway after the other.
// Meanwhile each gateway encrypts with the newest key that all present gateways accept.
//
// When the first gateway returns without an old key, the operator has dropped that key, and no other gateway accepts it any
// more. Otherwise the thief of a card could take part until the last one has restarted.
type keys struct {
	all     []sitekey.Key // the newest first
	ring    *memberlist.Keyring
	dropped atomic.Int32 // number of the oldest keys that are not accepted any more

	announced map[string]string // Meta.Keys of up to announcedMax other gateways at the last call of choose
}

const announcedMax = 2 * metadata.MembersMax

func newKeys(key sitekey.Key, older []sitekey.Key) (*keys, error) {
	k := &keys{all: append([]sitekey.Key{key}, older...), announced: map[string]string{}}
	var secrets [][]byte
	for _, one := range k.all {
		secrets = append(secrets, one.Gossip())
	}
	var err error
	k.ring, err = memberlist.NewKeyring(secrets, secrets[len(secrets)-1]) // begin with the oldest, which all others have
	return k, err
}

// mark returns the beginning of a key's fingerprint. Other gateways recognise the key by it: see Meta.Keys.
func mark(k sitekey.Key) string { return k.Fingerprint()[:sitekey.MarkLen] }

// marks returns the marks of all keys that this gateway accepts, for gossip.
func (k *keys) marks() string {
	var all []string
	for _, one := range k.all {
		all = append(all, mark(one))
	}
	return strings.Join(all, " ")
}

// accepted returns the keys that are not dropped.
func (k *keys) accepted() []sitekey.Key { return k.all[:len(k.all)-int(k.dropped.Load())] }

// choose selects the newest key that all these gateways accept, to encrypt with.
func (k *keys) choose(others []Member) {
	k.drop(others)
	all := k.accepted()
	if len(all) == 1 {
		return
	}
	for i, one := range all {
		if !slices.ContainsFunc(others, func(m Member) bool { return !strings.Contains(m.Meta.Keys, mark(one)) }) {
			k.use(i)
			return
		}
	}
}

// drop removes the old keys that another gateway had and has no more, if it still has the newest one.
func (k *keys) drop(others []Member) {
	for _, m := range others {
		before, isKnown := k.announced[m.Name]
		if !isKnown && len(k.announced) == announcedMax {
			continue
		}
		now := m.Meta.Keys
		k.announced[m.Name] = now
		for all := k.accepted(); len(all) > 1; all = k.accepted() {
			newest, oldest := mark(all[0]), mark(all[len(all)-1])
			if !strings.Contains(before, newest) || !strings.Contains(before, oldest) || !strings.Contains(now, newest) || strings.Contains(now, oldest) {
				break
			}
			k.dropped.Add(1)
			k.use(0)
			_ = k.ring.RemoveKey(all[len(all)-1].Gossip()) // fails only for the key in use
		}
	}
}

// next selects another key, on a gateway that can't join any other with the current one.
func (k *keys) next() {
	all := k.accepted()
	now := slices.IndexFunc(all, func(one sitekey.Key) bool { return string(one.Gossip()) == string(k.ring.GetPrimaryKey()) })
	k.use((now + 1) % len(all))
}

func (k *keys) use(i int) {
	if key := k.all[i].Gossip(); string(key) != string(k.ring.GetPrimaryKey()) {
		_ = k.ring.UseKey(key) // it is in the ring
	}
}

// others returns all present gateways but this one.
func (m *Membership) others() []Member {
	return slices.DeleteFunc(m.roster.list(), func(x Member) bool { return !x.State.Present() || x.Name == m.config.Name })
}
