package useradmin

import (
	"context"
	"slices"

	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/userlist"
	"cistern/gossip/base/fault"
)

// Sign signs the named users with the operator's key, and returns how many lacked that signature. The store
// must have been opened with hashes. Sign returns [ErrNoKey] without a key, and [fault.NotFound] for an
// unknown name.
//
// If names is empty, Sign signs all users that need it, but first passes them to confirm, because a stolen
// gateway may have added users of its own. An error from confirm aborts the change. Users that currently
// cannot authenticate are skipped and returned in ignored.
func (s *Store) Sign(ctx context.Context, names []string, confirm func(unsigned []userlist.Entry) error) (signed int, ignored []string, err error) {
	k, err := s.OperatorKey()
	if err != nil {
		return 0, nil, err
	}
	for _, name := range names {
		if s.Find(name).Name == "" {
			return 0, nil, fault.NotFound.Errorf("there is no user %q", name)
		}
	}
	unsigned, ignored := unsignedUsers(s.List, k, names)
	if len(unsigned) > 0 && len(names) == 0 {
		if err := confirm(unsigned); err != nil {
			return 0, nil, err
		}
	}
	if err := s.Put(ctx, Hashes(unsigned), k); err != nil {
		return 0, nil, err
	}
	return len(unsigned), ignored, nil
}

// Hashes returns the password hashes of entries by user name, for [Store.Put].
func Hashes(entries []userlist.Entry) map[string]string {
	hashes := map[string]string{}
	for _, e := range entries {
		hashes[e.Name] = e.Hash
	}
	return hashes
}

// unsignedUsers returns the named users that lack the operator's signature. If names is empty, it returns all
// users that need the signature, except that those that can't authenticate are returned in ignored.
func unsignedUsers(l *userlist.List, k *operator.Key, names []string) (unsigned []userlist.Entry, ignored []string) {
	for _, e := range l.Users {
		switch {
		case l.IsSignedBy(e, k):
		case len(names) > 0:
			if slices.Contains(names, e.Name) {
				unsigned = append(unsigned, e)
			}
		case e.Ignored:
			ignored = append(ignored, e.Name)
		case !e.FollowsFile:
			unsigned = append(unsigned, e)
		}
	}
	return unsigned, ignored
}
