// Package userlist defines the types that the admin API uses to list and change a site's users, and signs
// changes with an operator key. The store itself is in package users, so that API clients do not have to link
// it.
package userlist

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"cistern/bridge/auth/operator"
)

// List is the contents of a user store, as returned by the admin API.
type List struct {
	Site           string  `json:"site"`            // the site name, which signatures cover
	SiteKey        string  `json:"site_key"`        // its fingerprint; "" from a standalone gateway, or one of 0.10.0
	NeedsSignature bool    `json:"needs_signature"` // the site has operators
	StoresTopics   bool    `json:"stores_topics"`   // false for 0.10.0, which rejects a user with topics
	Users          []Entry `json:"users"`           // sorted by name
}

// Entry is a user in a List.
type Entry struct {
	Name        string `json:"name"`
	Removed     bool   `json:"removed,omitempty"`
	Ignored     bool   `json:"ignored,omitempty"`      // the user has no valid signature and cannot authenticate
	InFile      bool   `json:"in_file,omitempty"`      // the gateway's password file has a password for the user
	FollowsFile bool   `json:"follows_file,omitempty"` // changes to that file apply to the user
	Revision    uint64 `json:"revision,omitempty"`     // revision of the signature; 0 if there is no valid one

	Topics []string `json:"topics,omitempty"` // the user's own, see users.WithTopics

	Hash string `json:"hash,omitempty"` // as returned by users.Directory.Get
	Row  string `json:"row,omitempty"`  // the value in the table, including its signature
}

// Find returns the entry with the given name, or the zero Entry if there is none.
func (l *List) Find(name string) Entry {
	i, ok := slices.BinarySearchFunc(l.Users, name, func(e Entry, name string) int { return strings.Compare(e.Name, name) })
	if !ok {
		return Entry{}
	}
	return l.Users[i]
}

// Change returns a change that sets a user's hash, which may be [Removed]. The change is signed with k unless
// k is nil. readAt is the time when l was read. Using it as the revision ensures that a later change by
// another operator has a higher one.
//
// It returns the error from [operator.CheckRevision] if the user's current revision is in the future, unless
// l includes the user's Row and k signed it.
func (l *List) Change(name, hash string, k *operator.Key, readAt time.Time) (Change, error) {
	if k == nil {
		return Change{name, hash}, nil
	}
	row := operator.Row{Table: Table, Site: l.Site, Key: name}
	if hash != Removed {
		row.Value = []byte(hash)
	}
	old := l.Find(name)
	if !l.IsSignedBy(old, k) {
		if err := operator.CheckRevision(old.Revision, readAt); err != nil {
			return Change{}, err
		}
	}
	row.Revision = max(old.Revision+1, uint64(max(0, readAt.Unix())))
	return Change{name, string(k.Seal(row))}, nil
}

// IsSignedBy reports whether e.Row was signed by k and carries the revision e.Revision.
func (l *List) IsSignedBy(e Entry, k *operator.Key) bool {
	row, _, err := operator.PublicKeys{k.Public()}.Open(operator.Row{Table: Table, Site: l.Site, Key: e.Name}, []byte(e.Row))
	return err == nil && row.Revision == e.Revision
}

// Change sets the password of a user, or removes the user.
type Change struct {
	Name string `json:"name"`
	// Value is a hash in password file format, or Removed. If the site has operators, it must be signed; see
	// [List.Change].
	Value string `json:"value"`
}

// IsRemoval reports whether the change removes its user.
func (c Change) IsRemoval() bool {
	return cmp.Or(string(operator.Value([]byte(c.Value))), Removed) == Removed
}

// Table is the name of the users table.
const Table = "users"

// Removed takes the place of a removed user's hash. The name stays in the table because a certificate with
// that name must be rejected, whereas certificates with unknown names are accepted.
const Removed = "removed"
