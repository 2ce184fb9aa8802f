package users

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
	"strings"
	"sync"
	"time"

	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/userlist"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/retry"
	"cistern/segstore"
	"cistern/segstore/table"
)

// importedPrefix starts the value of a row that was imported from a password file.
const importedPrefix = "file:"

func isImported(row []byte) bool { return bytes.HasPrefix(row, []byte(importedPrefix)) }

// Files in the data directory.
const (
	importedFile = "users-imported.json" // a snapshot
	carriedFile  = "users-carried.json"  // rows by name; see CarryOver and CarrySigned
)

const (
	// importInterval is how often the password file is checked. If users have disappeared from the file, it
	// must also stay unchanged for this long, because an editor may have written only half of it.
	importInterval = time.Second
	importTimeout  = 30 * time.Second
	// conflictReportTime is how long [Store.Problem] reports a change to the file that had no effect.
	conflictReportTime = time.Hour
)

// snapshot is the contents of the password file when it was last imported.
type snapshot struct {
	SiteID string            `json:"site_id"` // the site whose table it was imported into
	Hashes map[string]string `json:"hashes"`  // by name; userlist.Removed for users that used to be in the file
}

// inputs holds the users that a [Store] gets from sources other than its table. Store.mu guards the fields.
// The maps are replaced, never modified.
type inputs struct {
	carried  map[string]string // hashes from carriedFile that are not in the table yet
	signed   map[string][]byte // signed rows from carriedFile, until the table has them or later ones
	imported *snapshot         // nil before the first import

	latest      *File             // the most recently read contents of the password file
	latestSince time.Time         // when those contents were first seen
	hashes      map[string]string // the hashes in the last accepted contents
	accepted    *File             // the last accepted contents

	conflicts   []string // users whose lines changed without effect
	conflictsAt time.Time
}

// CarryOver saves the users of a standalone gateway that is joining a site, before its logs are orphaned. The
// [Store] later adds those that the site does not already have. Errors come from the file system.
func CarryOver(store *segstore.Store, data string) error {
	return carry(store, data, chooseRow(nil, ""), func([]byte) bool { return true })
}

// CarrySigned saves the signed users of a site, including removed ones, before its logs are orphaned. The [Store]
// later restores those that the next site lacks or has older revisions of. Errors come from the file system.
func CarrySigned(store *segstore.Store, data string, operators operator.PublicKeys, site string) error {
	return carry(store, data, chooseRow(operators, site), isSigned)
}

// isSigned reports whether a row has a signature, which may be invalid.
func isSigned(row []byte) bool { return operator.Revision(row) > 0 }

// carry adds the wanted rows of the table to carriedFile.
func carry(store *segstore.Store, data string, choose func(name string, old, new []byte) table.Choice, wanted func(row []byte) bool) error {
	path := filepath.Join(data, carriedFile)
	rows := map[string]string{}
	_ = atomicfile.ReadJSON(path, &rows) // exists if the rows that were carried last time are not in a table yet
	for name, row := range table.New(table.Config{Name: userlist.Table, Store: store, MaxBytes: tableBytes, Choose: choose}).Range("") {
		if wanted(row) && choose(name, []byte(rows[name]), row) == table.Replace {
			rows[name] = string(row)
		}
	}
	if len(rows) == 0 {
		return nil
	}
	return atomicfile.WriteJSON(path, rows)
}

func (s *Store) openInputs() (err error) {
	if s.config.PasswordFile != "" {
		if s.file, err = Watch(s.config.PasswordFile); err != nil {
			return err
		}
	}
	var rows map[string]string
	for name, into := range map[string]any{importedFile: &s.imported, carriedFile: &rows} {
		if err := atomicfile.ReadJSON(s.path(name), into); err != nil && !errors.Is(err, fs.ErrNotExist) {
			s.config.Logger.Error("a list of users can't be read; check the users with `cistern user`", incident.StateLost.Attr(), "file", s.path(name), "error", err)
		}
	}
	s.refresh()
	s.carried = map[string]string{}
	s.signed = map[string][]byte{}
	for name, row := range rows {
		if isSigned([]byte(row)) {
			s.signed[name] = []byte(row)
			continue
		}
		hash, wasImported := strings.CutPrefix(row, importedPrefix)
		if !wasImported || s.hashes[name] == "" { // otherwise it will be imported again
			s.carried[name] = hash
		}
	}
	return nil
}

// refresh picks up changes to the password file. s.mu must be held.
func (s *Store) refresh() {
	if s.file == nil {
		return
	}
	f, _ := s.file.current() // Problem reports the error
	if f != s.latest {
		if s.latest == nil || !maps.EqualFunc(f.users, s.latest.users, func(a, b hash) bool { return a.text == b.text }) {
			s.latestSince = time.Now()
		}
		s.latest = f
	}
	if f == s.accepted {
		return
	}
	if s.accepted != nil && time.Since(s.latestSince) < importInterval && hasLostUsers(s.accepted, f) {
		return
	}
	hashes := f.Hashes()
	for _, earlier := range []map[string]string{s.lastImport(), s.hashes} {
		for name := range earlier {
			hashes[name] = cmp.Or(hashes[name], userlist.Removed)
		}
	}
	s.accepted = f
	s.hashes = hashes
	s.revision.Add(1)
}

func hasLostUsers(before, after *File) bool {
	for name := range before.users {
		if after.Get(name) == "" {
			return true
		}
	}
	return false
}

// lastImport returns the hashes that this gateway last imported into its current site's table, or nil. s.mu
// must be held.
func (s *Store) lastImport() map[string]string {
	if s.imported == nil || s.imported.SiteID != s.config.SiteID() {
		return nil
	}
	return s.imported.Hashes
}

// fileHashes returns the hashes in the password file, by name. If no file is configured, it returns those of the
// last import. s.mu must be held.
func (s *Store) fileHashes() map[string]string {
	if s.file == nil {
		return s.lastImport()
	}
	return s.hashes
}

// lacksSigned reports whether a user has a valid carried row that is newer than row, the one in the table. s.mu
// must be held.
func (s *Store) lacksSigned(name string, row []byte) bool {
	carried := s.signed[name]
	if carried == nil || bytes.Equal(carried, row) {
		return false
	}
	_, _, err := s.config.Operators.Open(s.location(name), carried)
	return err == nil && s.config.Operators.MayReplace(s.location(name), row, carried)
}

// nextRow returns the value that this gateway still has to write for a user, or "" if there is none. row is
// the current value. s.mu must be held.
//
// The first import only adds users, because a new gateway's file may be older than the table.
func (s *Store) nextRow(name string, row []byte) string {
	if len(row) == 0 && s.carried[name] != "" {
		return s.carried[name]
	}
	line := s.fileHashes()[name]
	last := s.lastImport()
	hasChanged := last != nil && line != last[name]
	mayWrite := len(row) == 0 || (hasChanged && isImported(row))
	if line == "" || !mayWrite {
		return ""
	}
	return importedPrefix + line
}

// Run imports the password file whenever it changes and advances [Store.Revision] when the table changes.
// Call it once the gateway knows its site. It retries failed imports and returns nil when ctx is canceled.
func (s *Store) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		for range s.table.Changes(ctx) {
			s.revision.Add(1)
		}
	})
	var done *File // the most recently imported contents
	for failing := false; ; {
		s.mu.Lock()
		s.refresh()
		content := s.accepted
		hasCarried := len(s.carried)+len(s.signed) > 0
		s.mu.Unlock()
		if content != done || hasCarried {
			err := s.importInputs(ctx)
			if err == nil {
				done = content
			} else if !failing && ctx.Err() == nil {
				s.config.Logger.Warn("some of this gateway's users are not in the user store yet; until they are, they can only authenticate here", "error", err)
			}
			failing = err != nil
		} else if s.file == nil {
			<-ctx.Done()
		}
		if retry.Sleep(ctx, retry.UntilNext(importInterval)) != nil {
			return nil
		}
	}
}

// importInputs writes the results of nextRow to the table.
func (s *Store) importInputs(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, importTimeout)
	defer cancel()
	if err := s.table.AwaitCaughtUp(ctx); err != nil {
		return err
	}
	s.mu.Lock()
	next := &snapshot{s.config.SiteID(), s.fileHashes()}
	last := s.lastImport()
	rows, conflicts := s.plan()
	s.mu.Unlock()

	if len(rows) > 0 {
		if err := s.putRows(ctx, rows); err != nil {
			return err
		}
		s.reportImport(rows)
	}
	if s.file != nil && (last == nil || !maps.Equal(last, next.Hashes)) {
		if err := atomicfile.WriteJSON(s.path(importedFile), next); err != nil {
			return err
		}
	}
	// An acknowledgment is not enough: it may be from a stolen gateway that never replicates the rows.
	if slices.ContainsFunc(rows, s.isUnreplicated) {
		return errors.New("they have not reached this gateway's replica")
	}
	if err := os.Remove(s.path(carriedFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.carried = nil
	s.signed = nil
	if s.file != nil {
		s.imported = next
	}
	if len(conflicts) > 0 {
		s.conflicts = conflicts
		s.conflictsAt = time.Now()
	}
	return nil
}

// isUnreplicated reports whether this gateway's table still lacks the signed row that was carried for a user.
func (s *Store) isUnreplicated(c table.Change) bool {
	row, _ := s.table.Get(c.Key)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lacksSigned(c.Key, row)
}

// plan returns the rows to write, and the users whose lines changed even though the file no longer controls
// them. s.mu must be held.
func (s *Store) plan() (rows []table.Change, conflicts []string) {
	lines := s.fileHashes()
	last := s.lastImport()
	names := slices.Concat(slices.Collect(maps.Keys(lines)), slices.Collect(maps.Keys(s.carried)), slices.Collect(maps.Keys(s.signed)))
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		row, _ := s.table.Get(name)
		switch next := s.nextRow(name, row); {
		case s.lacksSigned(name, row):
			rows = append(rows, table.Change{Key: name, Value: s.signed[name]})
		case next == "" && last != nil && lines[name] != last[name]:
			conflicts = append(conflicts, name)
		case next != "" && next != string(row):
			rows = append(rows, table.Change{Key: name, Value: []byte(next)})
		}
	}
	return rows, conflicts
}

func (s *Store) reportImport(rows []table.Change) {
	var set, removed []string
	for _, r := range rows {
		if rowHash(bytes.TrimPrefix(r.Value, []byte(importedPrefix))) == userlist.Removed {
			removed = append(removed, r.Key)
		} else {
			set = append(set, r.Key)
		}
	}
	s.config.Logger.Info("users were imported", "set", len(set), "removed", len(removed))
	s.config.OnImport(set, removed)
}

// Problem implements [Directory]. It reports errors in the password file, and recent changes to it that had
// no effect.
func (s *Store) Problem() error {
	if s.file == nil {
		return nil
	}
	if err := s.file.Problem(); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.conflictsAt) > conflictReportTime {
		return nil
	}
	for _, name := range s.conflicts {
		if row, _ := s.table.Get(name); s.resolve(name, row) != s.hashes[name] {
			return fmt.Errorf("%s: the change for the user %q has no effect, because `cistern user` previously changed or removed this user: repeat the change with that command",
				s.config.PasswordFile, name)
		}
	}
	return nil
}
