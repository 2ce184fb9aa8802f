package gossip

import (
	"slices"
	"strings"
	"sync/atomic"

	"github.com/hashicorp/memberlist"

	"cistern/gossip/metadata"
	"cistern/gossip/transport/sitekey"
)

// keys holds the site keys that this gateway accepts. The site key is rotated one gateway at a time. During
// the rotation, each gateway encrypts with the newest key that all present gateways accept.
//
// As soon as one gateway comes back without an old key, the operator is known to have removed that key, and
// all other gateways stop accepting it too. Otherwise someone with a stolen disk could take part in gossip
// until the last gateway had restarted.
type keys struct {
	all     []sitekey.Key // newest first
	ring    *memberlist.Keyring
	dropped atomic.Int32 // how many of the oldest keys are no longer accepted

	announced map[string]string // Meta.Keys of up to maxAnnounced other gateways, as of the last call to choose
}

const maxAnnounced = 2 * metadata.MaxMembers

func newKeys(key sitekey.Key, older []sitekey.Key) (*keys, error) {
	k := &keys{all: append([]sitekey.Key{key}, older...), announced: map[string]string{}}
	var secrets [][]byte
	for _, one := range k.all {
		secrets = append(secrets, one.Gossip())
	}
	var err error
	k.ring, err = memberlist.NewKeyring(secrets, secrets[len(secrets)-1]) // start with the oldest, which all other gateways have
	return k, err
}

// shortFingerprint returns a prefix of the key's fingerprint, by which other gateways recognize the key. See Meta.Keys.
func shortFingerprint(k sitekey.Key) string { return k.Fingerprint()[:sitekey.ShortFingerprintLen] }

// fingerprints returns the fingerprint prefixes of all of this gateway's keys, in the format of Meta.Keys.
func (k *keys) fingerprints() string {
	var all []string
	for _, one := range k.all {
		all = append(all, shortFingerprint(one))
	}
	return strings.Join(all, " ")
}

// accepted returns the keys that have not been dropped.
func (k *keys) accepted() []sitekey.Key { return k.all[:len(k.all)-int(k.dropped.Load())] }

// choose selects the encryption key: the newest one that all the given gateways accept.
func (k *keys) choose(others []Member) {
	k.drop(others)
	all := k.accepted()
	if len(all) == 1 {
		return
	}
	for i, one := range all {
		if !slices.ContainsFunc(others, func(m Member) bool { return !strings.Contains(m.Meta.Keys, shortFingerprint(one)) }) {
			k.use(i)
			return
		}
	}
}

// drop stops accepting the old keys that another gateway used to announce and no longer does, provided that
// it still has the newest key.
func (k *keys) drop(others []Member) {
	for _, m := range others {
		before, known := k.announced[m.Name]
		if !known && len(k.announced) == maxAnnounced {
			continue
		}
		current := m.Meta.Keys
		k.announced[m.Name] = current
		for all := k.accepted(); len(all) > 1; all = k.accepted() {
			newest, oldest := shortFingerprint(all[0]), shortFingerprint(all[len(all)-1])
			hadBoth := strings.Contains(before, newest) && strings.Contains(before, oldest)
			droppedOldest := strings.Contains(current, newest) && !strings.Contains(current, oldest)
			if !hadBoth || !droppedOldest {
				break
			}
			k.dropped.Add(1)
			k.use(0)
			_ = k.ring.RemoveKey(all[len(all)-1].Gossip()) // fails only for the key in use
		}
	}
}

// useNext switches to the next key. It is used when this gateway can't join any other with the current one.
func (k *keys) useNext() {
	all := k.accepted()
	current := slices.IndexFunc(all, func(one sitekey.Key) bool { return string(one.Gossip()) == string(k.ring.GetPrimaryKey()) })
	k.use((current + 1) % len(all))
}

func (k *keys) use(i int) {
	if key := k.all[i].Gossip(); string(key) != string(k.ring.GetPrimaryKey()) {
		_ = k.ring.UseKey(key) // the key is known to be in the keyring
	}
}

// others returns all present gateways except this one.
func (m *Membership) others() []Member {
	return slices.DeleteFunc(m.roster.list(), func(x Member) bool { return !x.State.Present() || x.Name == m.config.Name })
}
