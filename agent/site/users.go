package site

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/agent/operator"
	"cistern/agent/status"
	"cistern/agent/users"
	"cistern/segstore/table"
)

var _ users.Directory = (*Users)(nil)

// Users are the users of the site. If the gateway has operators, users need the signature of one of them. Otherwise
// the thief of a card could add users.
//
// Users that the gateway knew before it had operators still count, so that devices are not locked out. Their hashes are in a
// file, which is written once.
type Users struct {
	*table.Table
	checkMajority func() error
	operators     operator.PublicKeys
	site          string      // name
	old           *users.File // from before the operators

	changes atomic.Uint64 // of the table

	mu      sync.Mutex
	checked map[string]checkedUser // by name
}

// checkedUser is the result of the check of a value in the table.
type checkedUser struct {
	value  []byte
	counts bool
}

// usersBytes is the size of the table. It is enough for 12,000 signed users with keys for SCRAM.
const usersBytes = 6 << 20

// OpenUsers sets s.Users. open opens a table of the site.
func (s *Site) OpenUsers(open func(table.Config) *table.Table) error {
	u := &Users{checkMajority: s.CheckMajority, operators: s.config.Site.OperatorKeys(), site: s.config.Gateway.Site, checked: map[string]checkedUser{}}
	u.Table = open(table.Config{Name: users.Table, BytesMax: usersBytes, Choose: u.operators.Choose(users.Table, u.site)})
	s.Users = u
	return u.openOld(filepath.Join(s.config.Gateway.Data, "users-without-signature"))
}

// openOld reads the file with the users from before the operators. At the first start with operators, it writes the file.
func (u *Users) openOld(file string) (err error) {
	if len(u.operators) == 0 {
		if err := os.Remove(file); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	if _, err := os.Stat(file); errors.Is(err, fs.ErrNotExist) {
		err := users.Edit(file, func(f *users.File) error {
			for name, value := range u.Range("") {
				if operator.Revision(value) == 0 {
					_ = f.SetHash(name, string(value)) // an invalid one never counts
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	u.old, err = users.Open(file)
	return err
}

// Get implements users.Directory. It returns only users that count, and removed ones.
func (u *Users) Get(name string) (hash []byte, ok bool) {
	value, ok := u.Table.Get(name)
	if !ok || !u.counts(name, value) {
		return nil, false
	}
	if hash = operator.Value(value); len(hash) == 0 {
		return []byte(users.Removed), true
	}
	return hash, true
}

// CountChanges counts the changes of the table until ctx ends.
func (u *Users) CountChanges(ctx context.Context) error {
	for range u.Changes(ctx) {
		u.changes.Add(1)
	}
	return nil
}

// Revision returns a number that grows with each change of the users, while CountChanges runs.
func (u *Users) Revision() uint64 { return u.changes.Load() }

// counts reports whether a value of the table is signed by an operator, or need not be.
func (u *Users) counts(name string, value []byte) bool {
	if len(u.operators) == 0 {
		return true
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if c, ok := u.checked[name]; ok && bytes.Equal(c.value, value) {
		return c.counts
	}
	_, _, err := u.operators.Open(operator.Row{Table: users.Table, Site: u.site, Key: name}, value)
	c := checkedUser{value, err == nil || u.old.Has(name, string(value))}
	u.checked[name] = c
	return c.counts
}

// PutUser carries out status.PutUser.
func (u *Users) PutUser(ctx context.Context, name, value string) error {
	hash := operator.Value([]byte(value))
	if len(hash) > 0 {
		if err := users.Validate(name, string(hash)); err != nil {
			return err
		}
	}
	was, ok := u.Table.Get(name)
	if len(hash) == 0 && !ok {
		return fmt.Errorf("%w: %q", users.ErrNoUser, name)
	}
	if len(u.operators) > 0 {
		row, _, err := u.operators.Open(operator.Row{Table: users.Table, Site: u.site, Key: name}, []byte(value))
		if err != nil {
			return fmt.Errorf("user %q: %w; their public keys are in operators in [site]", name, err)
		}
		if u.counts(name, was) && row.Revision <= operator.Revision(was) {
			return fmt.Errorf("user %q was changed meanwhile; try again", name)
		}
	}
	if err := u.checkMajority(); err != nil {
		return err
	}
	return u.Put(ctx, name, []byte(cmp.Or(value, users.Removed))) // an empty value would delete the name
}

// list carries out status.GetUsers.
func (u *Users) list(context.Context) (*status.SiteUsers, error) {
	all := &status.SiteUsers{Site: u.site, Signed: len(u.operators) > 0, Users: []status.SiteUser{}, SCRAM: true}
	for name, value := range u.Range("") {
		user := status.SiteUser{Name: name, Value: string(value), Counts: u.counts(name, value)}
		if user.Value == users.Removed {
			user.Value = ""
		}
		all.Users = append(all.Users, user)
	}
	return all, nil
}

// checksMax limits the signatures that one call of unsigned checks. A small board needs milliseconds for each.
const checksMax = 50

// unsigned returns the names of users without an operator's signature: old ones, which still count, and ignored ones. After the
// start it takes several calls to find all.
func (u *Users) unsigned() (old, ignored []string) {
	if len(u.operators) == 0 {
		return nil, nil
	}
	checks := 0
	for name, value := range u.Range("") {
		u.mu.Lock()
		c, ok := u.checked[name]
		u.mu.Unlock()
		if !ok || !bytes.Equal(c.value, value) {
			if checks++; checks > checksMax {
				continue
			}
		}
		switch counts := u.counts(name, value); {
		case !counts:
			ignored = append(ignored, name)
		case operator.Revision(value) == 0:
			old = append(old, name)
		}
	}
	return old, ignored
}

// overridesWait is how long overrides waits for the other gateways.
const overridesWait = 5 * time.Second

// overrides carries out status.GetOverrides.
func (s *Site) overrides(ctx context.Context, q status.UserQuery) (*status.Overrides, error) {
	ctx, cancel := context.WithTimeout(ctx, overridesWait)
	defer cancel()
	var others []string
	for m := range maps.Values(s.Image().Members) {
		if m.Name != s.name {
			others = append(others, m.Name)
		}
	}
	slices.Sort(others)
	o := &status.Overrides{Files: map[string]status.LoginFile{}}
	for _, r := range status.Ask(s, others, func(c *status.Client) (*status.Logins, error) { return status.GetLogins.Send(ctx, c, q) }) {
		if r.Err != nil || r.Answer == nil {
			o.Unknown = append(o.Unknown, r.Gateway)
		} else if slices.Contains(r.Answer.FileUsers, q.User) {
			o.Files[r.Gateway] = r.Answer.PasswordFile
		}
	}
	return o, nil
}
