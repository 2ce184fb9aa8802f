// Package useradmin changes the users of a running gateway from the operator's side: it adds, removes, imports
// and signs them through the admin API. Package users is the store on the gateway.
package useradmin

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"cistern/agent/admin/useradmin/cardusers"
	"cistern/agent/api"
	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/fault"
)

// ErrNoKey means that a change needs an operator's signature, and the operator has no key.
var ErrNoKey = errors.New("the users of this site need the signature of an operator")

// KeyFunc returns the operator's key, or nil if the operator has none. It is called only when a signature is needed.
type KeyFunc func() (*operator.Key, error)

// Store is the user store of a running gateway. Its list of users is a snapshot, which changes do not update.
type Store struct {
	*userlist.List
	// Record repeats a change in the site's directory. If it is nil, package cardusers finds that directory.
	Record func(hashes map[string]string) error
	// RecordErr is the error with which a change that the gateway has could not be repeated in the password file of the
	// site's SD cards. See package cardusers.
	RecordErr error

	client  *api.Client
	loadKey KeyFunc
	readAt  time.Time
}

// Open reads the users of a gateway. Reading their hashes is an export, which needs an operator's key on a
// remote gateway.
func Open(ctx context.Context, client *api.Client, loadKey KeyFunc, withHashes bool) (s *Store, err error) {
	s = &Store{client: client, loadKey: loadKey, readAt: time.Now()}
	if withHashes {
		s.List, err = api.ExportUsers.Send(ctx, client, struct{}{})
	} else {
		s.List, err = api.GetUsers.Send(ctx, client)
	}
	if err == nil && s.List == nil {
		err = errors.New("the gateway returned no users")
	}
	return s, err
}

// AuthInfo returns how clients can authenticate at the gateway, and the ACL of the named user unless name is "".
func (s *Store) AuthInfo(ctx context.Context, name string) (*api.AuthInfo, error) {
	return api.GetAuthInfo.Send(ctx, s.client, api.UserQuery{User: name})
}

// SigningKey returns OperatorKey if the site requires signatures, and nil otherwise.
func (s *Store) SigningKey() (*operator.Key, error) {
	if !s.NeedsSignature {
		return nil, nil
	}
	return s.OperatorKey()
}

// OperatorKey returns the operator's key, or [ErrNoKey].
func (s *Store) OperatorKey() (*operator.Key, error) {
	k, err := s.loadKey()
	if err == nil && k == nil {
		err = ErrNoKey
	}
	return k, err
}

// Import calls Put with the key from SigningKey.
func (s *Store) Import(ctx context.Context, hashes map[string]string) error {
	k, err := s.SigningKey()
	if err != nil {
		return err
	}
	return s.Put(ctx, hashes, k)
}

// Remove deletes a user. It returns [fault.NotFound] if there is none with that name.
func (s *Store) Remove(ctx context.Context, name string) error {
	if e := s.Find(name); e.Name == "" || (e.Removed && !e.Ignored) {
		return fault.NotFound.Errorf("%w: %q", users.ErrNoUser, name)
	}
	return s.Import(ctx, map[string]string{name: userlist.Removed})
}

// Put sets the password hashes of users; the hash userlist.Removed removes a user. It signs the changes with
// k unless k is nil. If it fails after some users were changed, it returns [fault.OutcomeUnknown].
func (s *Store) Put(ctx context.Context, hashes map[string]string, k *operator.Key) error {
	hasTopics := func(hash string) bool { return users.TopicsOf(hash) != nil }
	if !s.StoresTopics && slices.ContainsFunc(slices.Collect(maps.Values(hashes)), hasTopics) {
		return fault.Invalid.Errorf("this gateway's version can't store a user's topics: upgrade the site, or put them into its ACL")
	}
	changes, err := s.changes(hashes, k)
	if err != nil { // a revision is in the future, which is fine if this operator has signed it
		signed, err := Open(ctx, s.client, s.loadKey, true)
		if err != nil {
			return err
		}
		if changes, err = signed.changes(hashes, k); err != nil {
			return err
		}
	}
	done := 0
	for part := range slices.Chunk(changes, api.MaxUserChanges) {
		err := api.PutUsers.Send(ctx, s.client, part)
		if err == nil || errors.Is(err, fault.OutcomeUnknown) { // a password that may be revoked must not come back
			s.record(part, hashes)
		}
		if err != nil && done > 0 {
			return fault.OutcomeUnknown.Errorf("%d of %d users were changed, so run the command again: %w", done, len(changes), err)
		}
		if err != nil {
			return err
		}
		done += len(part)
	}
	return nil
}

// record repeats changes in the password file of the site's SD cards.
func (s *Store) record(changes []userlist.Change, hashes map[string]string) {
	changed := map[string]string{}
	for _, c := range changes {
		changed[c.Name] = hashes[c.Name]
	}
	if s.Record != nil {
		s.RecordErr = cmp.Or(s.RecordErr, s.Record(changed))
		return
	}
	s.RecordErr = cmp.Or(s.RecordErr, cardusers.Record(s.Site, s.SiteKey, changed))
}

func (s *Store) changes(hashes map[string]string, k *operator.Key) (all []userlist.Change, err error) {
	for _, name := range slices.Sorted(maps.Keys(hashes)) {
		c, err := s.Change(name, hashes[name], k, s.readAt)
		if err != nil {
			return nil, err
		}
		all = append(all, c)
	}
	return all, nil
}

// Diff returns the hashes to pass to Put in order to turn current into want.
func Diff(current, want *users.File) map[string]string {
	hashes := want.Hashes()
	for name, has := range current.Hashes() {
		if hashes[name] = cmp.Or(hashes[name], userlist.Removed); hashes[name] == has {
			delete(hashes, name)
		}
	}
	return hashes
}
