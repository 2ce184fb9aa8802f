package quorum

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/metadata"
)

// promise commits a gateway that has no site to the site that an inviter is about to form. It is persisted
// before the gateway responds to the invitation, so two sites that form concurrently never share a gateway.
type promise struct {
	Inviter string   `msgpack:"inviter"`
	Members []string `msgpack:"members"`
	// Agreed lists the members that have already made this promise. They will not send invitations of their
	// own anymore, so an earlier promise to one of them is void.
	Agreed []string `msgpack:"agreed,omitempty"`
}

// promiseStore holds the promise that this gateway has made.
type promiseStore struct {
	mu      sync.Mutex
	store   *store
	current *promise
}

var keyPromise = []byte("cistern-promise")

func (ps *promiseStore) load(s *store) error {
	ps.store = s
	b, err := s.Get(keyPromise)
	if err != nil || b == nil {
		return err
	}
	p := new(promise)
	if err := msgpack.Unmarshal(b, p); err != nil {
		return fmt.Errorf("promise: %w: %w", err, errDamaged)
	}
	ps.current = p
	return nil
}

// save persists p. It fails if an earlier promise to a different inviter is still valid.
func (ps *promiseStore) save(p *promise) error {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if g := ps.current; g != nil {
		if g.Inviter != p.Inviter && !slices.Contains(p.Agreed, g.Inviter) {
			return errPromised(g.Members)
		}
		if g.Inviter == p.Inviter && slices.Equal(g.Members, p.Members) {
			return nil
		}
	}
	given := &promise{Inviter: p.Inviter, Members: p.Members}
	b, err := msgpack.Marshal(given)
	if err != nil {
		return err
	}
	if err := ps.store.Set(keyPromise, b); err != nil {
		return err
	}
	ps.current = given
	return nil
}

// errPromised returns the error for a gateway that can form a site only with the given members.
func errPromised(members []string) error {
	return fmt.Errorf("it has promised to form a site with %s: start these gateways, or stop this one and run `cistern site remove` without a name", strings.Join(members, ", "))
}

// includes reports whether this gateway has promised to form a site with the named gateway.
func (ps *promiseStore) includes(name string) bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.current != nil && slices.Contains(ps.current.Members, name)
}

// accept handles an invitation. It returns an error if this gateway declines.
func (q *Quorum) accept(p *promise) error {
	switch {
	case p == nil || p.Inviter == "" || len(p.Members) > metadata.MaxMembers:
		return errors.New("invalid invitation")
	case !slices.Contains(p.Members, q.c.Name):
		return fmt.Errorf("this is %s, which is not invited", q.c.Name)
	case q.Bootstrapped():
		return errors.New("this gateway already belongs to a site")
	}
	return q.promise.save(p)
}
