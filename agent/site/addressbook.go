package site

import (
	"context"
	"encoding/json"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"time"

	"cistern/agent/config"
	"cistern/agent/host/process"
	"cistern/gossip"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/retry"
	"cistern/gossip/base/textfile"
	"cistern/gossip/transport/sitekey"
)

// AddressBook is the file in the data directory that lets a gateway find its site without mDNS or the join option.
type AddressBook struct {
	Key      string            `json:"key"`      // fingerprint of the site key; the file is ignored if the key differs
	Gateways map[string]string `json:"gateways"` // gossip addresses of the other gateways, by name
	// Expect replaces bootstrap_expect until this gateway is a member: 1 for the first gateway of a site, and
	// 0 for one that was invited to an existing site, and must not form another. Nil keeps bootstrap_expect.
	Expect *int `json:"expect,omitempty"`
	// Restarted is when this gateway's card was made, if it starts an existing site again. The card has the changes from
	// before that time, and the site must not take them from Kafka once more.
	Restarted time.Time `json:"restarted,omitzero"`
}

// Restarted returns [AddressBook.Restarted] of the gateway that c configures.
func Restarted(c *config.Config) time.Time {
	keys, _ := sitekey.LoadAll(c.Site.KeyFile) // a standalone gateway has none
	return loadAddressBook(c.Gateway.Data, keys).Restarted
}

const (
	addressBookFile     = "site.json"
	maxAddressBookBytes = 64 << 10
)

// Save writes the file for the gateway that c configures. Its data directory and key file must exist.
func (b AddressBook) Save(c *config.Config) error {
	key, err := sitekey.Load(c.Site.KeyFile)
	if err != nil {
		return err
	}
	b.Key = key.Fingerprint()
	return b.write(c.Gateway.Data)
}

func (b AddressBook) write(data string) error {
	return atomicfile.WriteJSON(filepath.Join(data, addressBookFile), b)
}

// loadAddressBook returns the zero value if the file is missing, is damaged, or belongs to a site with different
// keys.
func loadAddressBook(data string, keys []sitekey.Key) (m AddressBook) {
	text, _ := textfile.Read(filepath.Join(data, addressBookFile), maxAddressBookBytes)
	if json.Unmarshal(text, &m) != nil || !slices.ContainsFunc(keys, func(k sitekey.Key) bool { return k.Fingerprint() == m.Key }) {
		return AddressBook{}
	}
	return m
}

func (b *AddressBook) addresses() []string { return slices.Sorted(maps.Values(b.Gateways)) }

// Host returns the host at which other gateways reach the gateway that c configures. choice is nil if the
// config sets the host explicitly.
func Host(c *config.Config) (host string, choice *gossip.Choice, err error) {
	if host = c.Site.AdvertiseHost(); host != "" {
		return host, nil, nil
	}
	keys, _ := sitekey.LoadAll(c.Site.KeyFile) // Check reports an error
	book := loadAddressBook(c.Gateway.Data, keys)
	chosen, err := gossip.Choose(slices.Concat(c.Site.Join, book.addresses()), c.Site.VIP().Addr())
	if err != nil {
		return "", nil, err
	}
	return chosen.Addr.String(), &chosen, nil
}

// addressBookInterval is how often the address book is refreshed while gossip reports no changes.
const addressBookInterval = 5 * time.Second

// maintainAddressBook keeps the address book up to date. It returns process.ErrRestart if the gateway has to move to
// another address.
func (s *ReplicatedSite) maintainAddressBook(ctx context.Context) error {
	seen, unwatch := s.Gossip.Watch()
	defer unwatch()
	tick := retry.NewTicker(addressBookInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			s.updateAddressBook()
			return nil
		case <-seen:
		case <-tick.C:
			if s.mustChangeAddress() {
				return process.ErrRestart
			}
		}
		s.updateAddressBook()
	}
}

// updateAddressBook adds reachable gateways, drops removed ones, and writes the file if anything has changed.
func (s *ReplicatedSite) updateAddressBook() {
	before := s.addressBook.Load()
	image := s.Image()
	next := AddressBook{Key: s.fingerprint, Gateways: map[string]string{}, Restarted: before.Restarted}
	if s.IsOutside() {
		next.Expect = before.Expect
	}
	_, listed := image.Member(s.name) // if not, the image may be long out of date
	for name, address := range before.Gateways {
		if _, isMember := image.Member(name); isMember || !listed {
			next.Gateways[name] = address
		}
	}
	for _, m := range s.Gossip.Members() {
		if m.State.Present() && m.Name != s.name {
			maps.DeleteFunc(next.Gateways, func(_, address string) bool { return address == m.Addr })
			next.Gateways[m.Name] = m.Addr
		}
	}
	if reflect.DeepEqual(&next, before) {
		return
	}
	s.addressBook.Store(&next)
	if err := next.write(s.config.Gateway.Data); err != nil {
		s.log.Warn("the addresses of the other gateways can't be stored: after a restart this one needs mDNS or join", "error", err)
	}
}

// mustChangeAddress reports whether this gateway has lost its address or can reach no other gateway, and would now
// choose a better address. At boot a tunnel or modem may come up before the wired interface, and DHCP may
// change an address.
func (s *ReplicatedSite) mustChangeAddress() bool {
	if s.choice == nil || (s.numReachable() > 1 && gossip.IsLocal(s.choice.Addr)) {
		return false
	}
	_, now, err := Host(s.config)
	if err != nil || now.Addr == s.choice.Addr {
		return false
	}
	if knowsPeers := len(s.addressBook.Load().Gateways) > 0; knowsPeers && !now.LeadsToPeer {
		return false
	}
	s.log.Warn("this gateway restarts with another address for its site", "address", now.String(), "previous", s.choice.String())
	return true
}

// numReachable returns the number of gateways that gossip reaches, including this one.
func (s *ReplicatedSite) numReachable() int {
	return len(slices.DeleteFunc(s.Gossip.Members(), func(m gossip.Member) bool { return !m.State.Present() }))
}
