package users

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/userlist"
	"cistern/gossip/base/fault"
	"cistern/segstore/table"
)

// tableBytes is the size limit of the table, which is enough for 12,000 signed users with SCRAM keys.
const tableBytes = 6 << 20

// unsignedFile is a file in the data directory of a gateway that has operators. It lists the users that the
// gateway knew before operators were configured. They remain valid, so that devices are not locked out.
const unsignedFile = "users-unsigned"

// Config configures a [Store].
type Config struct {
	Data         string              // the data directory
	PasswordFile string              // "" for none
	Site         string              // the site name, which signatures cover
	SiteKey      string              // see userlist.List.SiteKey
	Operators    operator.PublicKeys // empty if rows need no signature

	SiteID        func() string // "" on a standalone gateway
	CheckMajority func() error  // returns an error if the site cannot currently store changes

	// OnImport is called with the names of the users that an import of PasswordFile has set and removed.
	OnImport func(set, removed []string)
	Logger   *slog.Logger
}

// Store holds the users of a site or a standalone gateway. It implements [Directory] and is safe for
// concurrent use.
//
// The value of a row is a hash or [userlist.Removed]. It may be signed (see [operator.Row]), in which case an
// empty hash means that the user was removed. Alternatively, it may start with importedPrefix.
type Store struct {
	config   Config
	table    *table.Table
	unsigned *File        // see unsignedFile; nil without operators
	file     *WatchedFile // nil without a password file
	revision atomic.Uint64
	disputes sync.Map // of dispute, by name; mu can't guard it, because the table calls choose with its own lock held

	mu      sync.Mutex
	checked map[string]checkedRow // by name
	inputs
}

// dispute is a row that the table has kept, although a later one is signed with an unknown key. That may be a
// forgery, but also a removal by an operator whom this gateway no longer lists, so the user can't log in.
type dispute struct{ kept, later []byte }

// maxDisputeBytes is more than any genuine row has. It limits the memory for forged ones.
const maxDisputeBytes = 2 << 10

// checkedRow caches the result of verifying a row's signature.
type checkedRow struct {
	value []byte
	valid bool
}

// OpenStore opens the users table by calling open, and reads the password file. The caller must run the table
// to keep the store up to date.
//
// It returns [fs.ErrNotExist] if the password file is missing. Other errors come from the file system.
func OpenStore(c Config, open func(table.Config) *table.Table) (*Store, error) {
	s := &Store{config: c, checked: map[string]checkedRow{}}
	s.table = open(table.Config{Name: userlist.Table, MaxBytes: tableBytes, Monotonic: true, Choose: s.choose, Latest: s.latestRow})
	if err := s.openInputs(); err != nil {
		return nil, err
	}
	return s, s.openUnsigned()
}

func (s *Store) path(name string) string { return filepath.Join(s.config.Data, name) }

// choose implements table.Config.Choose, and records disputes.
func (s *Store) choose(name string, old, new []byte) table.Choice {
	choice := chooseRow(s.config.Operators, s.config.Site)(name, old, new)
	isLater := operator.Revision(new) > operator.Revision(old)
	if choice == table.Keep && isLater && len(new) <= maxDisputeBytes {
		s.disputes.Store(name, dispute{old, bytes.Clone(new)})
		s.revision.Add(1)
	}
	return choice
}

// latestRow returns the row that disputes a user's row in the table, or else that row itself.
func (s *Store) latestRow(name string, row []byte) []byte {
	value, _ := s.disputes.Load(name)
	if d, ok := value.(dispute); ok && bytes.Equal(d.kept, row) {
		return d.later
	}
	return row
}

// effectiveRow returns the row that applies to a user who has this row in the table. s.mu must be held.
func (s *Store) effectiveRow(name string, row []byte) []byte {
	if s.lacksSigned(name, row) {
		return s.signed[name]
	}
	return s.latestRow(name, row)
}

// chooseRow returns the Choose function for the table's [table.Config].
func chooseRow(operators operator.PublicKeys, site string) func(name string, old, new []byte) table.Choice {
	return func(name string, old, new []byte) table.Choice {
		if len(old) > 0 && !isImported(old) && isImported(new) {
			return table.Keep
		}
		if !operators.MayReplace(operator.Row{Table: userlist.Table, Site: site, Key: name}, old, new) {
			return table.Keep
		}
		return table.Replace
	}
}

// openUnsigned reads unsignedFile. It creates the file on the first start with operators, and adds any users
// that the gateway carried over when it joined the site.
func (s *Store) openUnsigned() (err error) {
	path := s.path(unsignedFile)
	if len(s.config.Operators) == 0 {
		if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	_, err = os.Stat(path)
	if first := errors.Is(err, fs.ErrNotExist); first || len(s.carried) > 0 {
		err := Edit(path, func(f *File) error {
			for name, value := range s.table.Range("") {
				if first && operator.Revision(value) == 0 {
					_ = f.SetHash(name, string(value)) // rejects imported and invalid rows, which don't belong here
				}
			}
			for name, hash := range s.carried {
				_ = f.SetHash(name, hash)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	s.unsigned, err = Open(path)
	return err
}

// Get implements [Directory]. A change to the password file takes effect even before it reaches the table, so
// that devices can authenticate while the site has no majority or the disk is full.
func (s *Store) Get(name string) (hash string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	row, _ := s.table.Get(name) // with s.mu held, or a carried row might be dropped after an older one was read
	row = s.effectiveRow(name, row)
	if isSignedRemoval(row) { // even with an unknown key, because a certificate with an unknown name is accepted
		return userlist.Removed
	}
	s.refresh()
	return s.resolve(name, row)
}

// resolve returns the valid hash for a name and its row, which is empty if there is none. s.mu must be
// held.
func (s *Store) resolve(name string, row []byte) (hash string) {
	if next := s.nextRow(name, row); next != "" {
		return strings.TrimPrefix(next, importedPrefix)
	}
	switch {
	case len(row) == 0:
		return ""
	case isImported(row) && len(s.config.Operators) > 0:
		return s.fileHashes()[name] // any gateway could have written the row, so trust only the local file
	case isImported(row):
		return string(row[len(importedPrefix):])
	case s.isValid(name, row):
		return rowHash(row)
	}
	return ""
}

// rowHash returns the hash in a row that was not imported, or [userlist.Removed].
func rowHash(row []byte) string { return cmp.Or(string(operator.Value(row)), userlist.Removed) }

// isSignedRemoval reports whether a row removes its user and has a signature, which may be invalid.
func isSignedRemoval(row []byte) bool {
	return isSigned(row) && rowHash(row) == userlist.Removed
}

// isValid reports whether a row that was not imported is signed by an operator or needs no signature. s.mu
// must be held.
func (s *Store) isValid(name string, row []byte) bool {
	if len(s.config.Operators) == 0 {
		return true
	}
	if c, ok := s.checked[name]; ok && bytes.Equal(c.value, row) {
		return c.valid
	}
	_, _, err := s.config.Operators.Open(s.location(name), row)
	c := checkedRow{row, err == nil || s.unsigned.Get(name) == string(row)}
	s.checked[name] = c
	return c.valid
}

func (s *Store) location(name string) operator.Row {
	return operator.Row{Table: userlist.Table, Site: s.config.Site, Key: name}
}

// IsEmpty reports whether the store has never had a user.
func (s *Store) IsEmpty() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.table.Exists() && len(s.hashes)+len(s.carried)+len(s.signed) == 0
}

// AwaitCaughtUp waits until a gateway that has just started has received all of its site's changes. It
// returns the context's error if ctx is canceled first.
func (s *Store) AwaitCaughtUp(ctx context.Context) error { return s.table.AwaitCaughtUp(ctx) }

// Revision returns a number that increases with every change to the users, as long as [Store.Run] is running.
func (s *Store) Revision() uint64 { return s.revision.Load() }

// Put applies changes and waits until they are durable. If any change is invalid, none is applied.
//
// It returns [operator.ErrSignature] if a required signature is missing or invalid, [table.ErrFull] if the
// table is full, or the error from Config.CheckMajority. After a context error, some of the changes may still
// be applied.
func (s *Store) Put(ctx context.Context, changes ...userlist.Change) error {
	rows := make([]table.Change, len(changes))
	for i, c := range changes {
		if err := s.validate(c); err != nil {
			return err
		}
		rows[i] = table.Change{Key: c.Name, Value: []byte(c.Value)}
	}
	if err := s.config.CheckMajority(); err != nil {
		return err
	}
	return s.putRows(ctx, rows)
}

func (s *Store) putRows(ctx context.Context, rows []table.Change) error {
	s.table.PutAll(ctx, rows)
	for _, r := range rows {
		if r.Err != nil {
			return fmt.Errorf("user %q: %w", r.Key, r.Err)
		}
	}
	return nil
}

func (s *Store) validate(c userlist.Change) error {
	value := []byte(c.Value)
	if err := ValidateName(c.Name); err != nil {
		return fault.Invalid.Wrap(err)
	}
	if len(value) == 0 || !c.IsRemoval() {
		if err := Validate(c.Name, string(operator.Value(value))); err != nil {
			return fault.Invalid.Wrap(err)
		}
	}
	if len(s.config.Operators) == 0 {
		return nil
	}
	row, _, err := s.config.Operators.Open(s.location(c.Name), value)
	if err != nil {
		return fault.Forbidden.Errorf("user %q: %w; their public keys are in operators in [site]", c.Name, err)
	}
	old, _ := s.table.Get(c.Name)
	if _, _, err := s.config.Operators.Open(s.location(c.Name), old); err == nil && row.Revision <= operator.Revision(old) {
		return fault.Conflict.Errorf("user %q was changed concurrently; try again", c.Name)
	}
	return nil
}

// List returns all users, including removed ones. If withHashes is false, Entry.Hash and Entry.Row are left
// empty.
func (s *Store) List(withHashes bool) *userlist.List {
	rows := maps.Collect(s.table.Range(""))
	s.mu.Lock()
	s.refresh()
	names := slices.Concat(slices.Collect(maps.Keys(rows)), slices.Collect(maps.Keys(s.fileHashes())), slices.Collect(maps.Keys(s.carried)), slices.Collect(maps.Keys(s.signed)))
	s.mu.Unlock()
	slices.Sort(names)
	l := &userlist.List{Site: s.config.Site, SiteKey: s.config.SiteKey, NeedsSignature: len(s.config.Operators) > 0, StoresTopics: true, Users: []userlist.Entry{}}
	for _, name := range slices.Compact(names) {
		e := s.entry(name, rows[name])
		if !withHashes {
			e.Hash = ""
			e.Row = ""
		}
		l.Users = append(l.Users, e)
	}
	return l
}

// Entry returns what List has about a user, including the hash. Its Row is "" for a name that was never stored.
func (s *Store) Entry(name string) userlist.Entry {
	s.mu.Lock()
	s.refresh()
	s.mu.Unlock()
	row, _ := s.table.Get(name)
	return s.entry(name, row)
}

// entry returns the list entry for a user who has this row in the table. It locks s.mu per user, because
// verifying all signatures takes seconds on a small board and would block authentication.
func (s *Store) entry(name string, row []byte) userlist.Entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	row = s.effectiveRow(name, row)
	e := userlist.Entry{Name: name, Hash: s.resolve(name, row), Row: string(row)}
	if e.Ignored = e.Hash == ""; e.Ignored {
		e.Hash = rowHash(bytes.TrimPrefix(row, []byte(importedPrefix)))
	} else {
		e.Revision = operator.Revision(row)
	}
	e.Removed = e.Hash == userlist.Removed
	e.Topics = TopicsOf(e.Hash)
	if line := s.fileHashes()[name]; s.file != nil && line != "" {
		e.FollowsFile = isImported(row) || (len(row) == 0 && s.carried[name] == "")
		e.InFile = line != userlist.Removed
	}
	return e
}

// maxChecks is the maximum number of signatures that one call to Unsigned verifies. Each takes milliseconds
// on a small board.
const maxChecks = 50

// Unsigned returns the names of users that have no operator signature: old ones, which are still valid on
// this gateway, and ignored ones. It omits users that are in the gateway's password file. After startup, it
// takes several calls to find them all.
func (s *Store) Unsigned() (old, ignored []string) {
	if len(s.config.Operators) == 0 {
		return nil, nil
	}
	checks := 0
	for name, stored := range s.table.Range("") {
		s.mu.Lock()
		row := s.effectiveRow(name, stored)
		checked := isImported(row) || bytes.Equal(s.checked[name].value, row)
		s.mu.Unlock()
		if !checked {
			if checks++; checks > maxChecks {
				continue
			}
		}
		switch e := s.entry(name, stored); {
		case e.Ignored && e.Removed && !isSignedRemoval(row): // cannot authenticate either way
		case e.Ignored, isImported(row) && e.Row != importedPrefix+e.Hash:
			ignored = append(ignored, name)
		case e.Revision == 0 && !e.FollowsFile:
			old = append(old, name)
		}
	}
	return old, ignored
}
