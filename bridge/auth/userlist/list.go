// Package userlist has the users of a site as the admin API lists and changes them, and signs changes with an operator's key. Package
// users has the store itself, which clients don't have to link.
package userlist

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"cistern/bridge/auth/operator"
)

// List has the users of a users.Store, as the admin API returns them.
type List struct {
	Site           string  `json:"site"`            // its name, for signatures
	NeedsSignature bool    `json:"needs_signature"` // the site has operators
	Users          []Entry `json:"users"`           // sorted by name
}

// Entry is a user in a List.
type Entry struct {
	Name        string `json:"name"`
	Removed     bool   `json:"removed,omitempty"`
	Ignored     bool   `json:"ignored,omitempty"`      // it has no valid signature, and can't log in
	IsInFile    bool   `json:"in_file,omitempty"`      // the gateway's password file has a password for it
	FollowsFile bool   `json:"follows_file,omitempty"` // changes of that file apply to it
	Revision    uint64 `json:"revision,omitempty"`     // of its signature; 0 without a valid one

	Hash string `json:"hash,omitempty"` // as users.Directory.Get returns it
	Row  string `json:"row,omitempty"`  // the value in the table, with its signature
}

// Find returns the entry with a name, or a zero one.
func (l *List) Find(name string) Entry {
	i, ok := slices.BinarySearchFunc(l.Users, name, func(e Entry, name string) int { return strings.Compare(e.Name, name) })
	if !ok {
		return Entry{}
	}
	return l.Users[i]
}

// Change returns the change that gives a user a hash, which may be Removed. It signs the change with k unless that is nil. readAt
// is the time at which l was read, so that a later change of another operator has a higher revision.
//
// It returns an error if the user's revision is in the future, unless l has the Row and k has signed that.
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

// IsSignedBy reports whether e has a Row with the signature of k, and that has the entry's revision.
func (l *List) IsSignedBy(e Entry, k *operator.Key) bool {
	row, _, err := operator.PublicKeys{k.Public()}.Open(operator.Row{Table: Table, Site: l.Site, Key: e.Name}, []byte(e.Row))
	return err == nil && row.Revision == e.Revision
}

// Change sets the password of a user, or removes the user.
type Change struct {
	Name string `json:"name"`
	// Value is a hash in the format of a password file, or Removed. On a site with operators it has to be signed: see List.Change.
	Value string `json:"value"`
}

// IsRemoval reports whether the change removes its user.
func (c Change) IsRemoval() bool {
	return cmp.Or(string(operator.Value([]byte(c.Value))), Removed) == Removed
}

// Table is the name of the table with the users.
const Table = "users"

// Removed stands for the hash of a removed user. The name is kept, since a certificate with that name has to be refused,
// while certificates with unknown names are accepted.
const Removed = "removed"
