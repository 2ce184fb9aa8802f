package users

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"cistern/gossip/base/sys"

	"cistern/bridge/auth/userlist"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/textfile"
)

// Limits of a password file.
const (
	maxUsers         = 10_000
	maxNameBytes     = 256
	minPasswordBytes = 1
	maxPasswordBytes = 1024
)

// MaxFileBytes is the maximum size of a password file.
const MaxFileBytes = 8 << 20

// File is the parsed contents of a password file.
type File struct {
	path     string
	users    map[string]hash
	removed  map[string]bool // names; see Removed
	badLines []badLine
}

// badLine is an invalid line. [Edit] preserves its text unless the edit changes or removes that user.
type badLine struct {
	user, text string // text is "" if the line is only a duplicate of an earlier one for the same user
	err        error
}

// Open reads a password file. A missing file is treated as empty. Invalid lines are ignored and reported by
// [File.Problem]. Open returns an error if the file is larger than [MaxFileBytes]. Other errors come from the
// file system.
func Open(path string) (*File, error) {
	text, err := textfile.Read(path, MaxFileBytes)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return Parse(path, text), nil
}

// Parse is like [Open], but takes the text of the file. path is used in error messages.
func Parse(path string, text []byte) *File {
	f := &File{path: path, users: map[string]hash{}, removed: map[string]bool{}}
	n := 0
	for text := range strings.Lines(string(text)) {
		n++
		text = strings.TrimSpace(text)
		if name, ok := strings.CutPrefix(text, removedPrefix); ok && ValidateName(name) == nil {
			f.removed[name] = true
		}
		if text == "" || text[0] == '#' {
			continue
		}
		if l := f.add(text); l.err != nil {
			l.err = fmt.Errorf("%s:%d: %w", f.path, n, l.err)
			f.badLines = append(f.badLines, l)
		}
	}
	return f
}

// add parses a line and adds its user to f. If a user has several lines, the last one wins, as in Mosquitto
// 2.0, because people append a line to change a password.
func (f *File) add(text string) (l badLine) {
	l.text = text
	name, rest, found := strings.Cut(text, ":")
	name = strings.TrimSpace(name)
	if !found {
		l.err = errors.New("expected name:hash")
		return l
	}
	if l.err = ValidateName(name); l.err != nil {
		return l
	}
	l.user = name
	text, _, _ = strings.Cut(rest, ":") // Mosquitto also ignores additional fields
	if more := rest[len(text):]; strings.HasPrefix(more, scramPrefix) || strings.HasPrefix(more, topicsPrefix) {
		text = rest
	}
	h, err := parseHash(strings.TrimSpace(text))
	if err != nil {
		l.err = fmt.Errorf("the password of %q %w", name, err)
		return l
	}
	if _, twice := f.users[name]; twice {
		l.text = ""
		l.err = fmt.Errorf("%q has several lines; the last one is used", name)
	} else if len(f.users) >= maxUsers {
		l.err = fmt.Errorf("%q is one user too many; at most %d are allowed", name, maxUsers)
		return l
	}
	f.users[name] = h
	return l
}

// Problem returns an error that identifies the first invalid line and gives the number of invalid lines, or
// nil if there are none.
func (f *File) Problem() error {
	switch n := len(f.badLines); n {
	case 0:
		return nil
	case 1:
		return f.badLines[0].err
	default:
		return fmt.Errorf("%w; %d lines are invalid", f.badLines[0].err, n)
	}
}

// Names returns the names of all users, sorted.
func (f *File) Names() []string {
	names := slices.AppendSeq(make([]string, 0, len(f.users)), maps.Keys(f.users))
	slices.Sort(names)
	return names
}

// Get returns a user's password hash, [userlist.Removed] for a removed user, or "" for an unknown name.
func (f *File) Get(name string) (hash string) {
	if h, ok := f.users[name]; ok {
		return h.text
	}
	if f.removed[name] {
		return userlist.Removed
	}
	return ""
}

// Hashes returns the result of Get for each user, including removed ones.
func (f *File) Hashes() map[string]string {
	all := make(map[string]string, len(f.users))
	for name := range f.removed {
		all[name] = userlist.Removed
	}
	for name, h := range f.users {
		all[name] = h.text
	}
	return all
}

// Set adds a user or changes its password. It returns the errors of [Hash] and [File.SetHash].
func (f *File) Set(name, password string) error {
	text, err := Hash(password, false)
	if err != nil {
		return err
	}
	return f.SetHash(name, text)
}

// SetHash is like [File.Set], but takes a password hash or [userlist.Removed]. It returns an error if the
// name or hash is invalid, or if the file already has the maximum number of users.
func (f *File) SetHash(name, text string) error {
	if err := ValidateName(name); err != nil {
		return err
	}
	if text == userlist.Removed {
		delete(f.users, name)
		f.removed[name] = true
		return nil
	}
	if _, known := f.users[name]; !known && len(f.users) >= maxUsers {
		return fmt.Errorf("%s already has the maximum of %d users", f.path, len(f.users))
	}
	h, err := parseHash(text)
	if err != nil {
		return err
	}
	f.users[name] = h
	f.dropBadLines(name)
	return nil
}

// SetHashes calls [File.SetHash] for each entry, and returns the first error. It undoes an addition for "", which is the result of
// [File.Get] before it.
func (f *File) SetHashes(hashes map[string]string) error {
	for name, text := range hashes {
		if text == "" {
			delete(f.users, name)
		} else if err := f.SetHash(name, text); err != nil {
			return err
		}
	}
	return nil
}

// dropBadLines deletes a user's invalid lines and reports whether there were any.
func (f *File) dropBadLines(name string) (found bool) {
	n := len(f.badLines)
	f.badLines = slices.DeleteFunc(f.badLines, func(l badLine) bool { return l.user == name })
	return len(f.badLines) < n
}

// removedPrefix starts the line of a removed user. Mosquitto treats such a line as a comment.
const removedPrefix = "#" + userlist.Removed + ":"

// ErrNoUser is returned by [File.Remove] for an unknown user.
var ErrNoUser = errors.New("no such user")

// Remove removes a user. It returns [ErrNoUser] if the file has no such user.
func (f *File) Remove(name string) error {
	if _, known := f.users[name]; !f.dropBadLines(name) && !known {
		return fmt.Errorf("%w: %q in %s", ErrNoUser, name, f.path)
	}
	return f.SetHash(name, userlist.Removed)
}

// ValidateName returns an error if name is not allowed in a password file.
func ValidateName(name string) error {
	isForbidden := func(r rune) bool { return r == ':' || unicode.IsControl(r) }
	switch {
	case name == "" || len(name) > maxNameBytes:
		return fmt.Errorf("a user name must be 1 to %d bytes long", maxNameBytes)
	case !utf8.ValidString(name), strings.ContainsFunc(name, isForbidden),
		name[0] == '#', strings.TrimSpace(name) != name:
		return fmt.Errorf("the user name %q: must not contain control characters or :, start with #, or start or end with a space", name)
	}
	return nil
}

// Edit reads a password file, calls change on it and replaces the file with the result. It creates the file
// if necessary. It locks the directory so that concurrent edits do not overwrite each other. Errors come from
// change, [Open] or the file system.
func Edit(path string, change func(*File) error) error {
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := sys.Lock(dir); err != nil {
		return fmt.Errorf("locking %s: %w", dir.Name(), err)
	}
	f, err := Open(path)
	if err != nil {
		return err
	}
	if err := change(f); err != nil {
		return err
	}
	return atomicfile.WriteBytes(path, f.Text())
}

// Text returns the contents of the file, sorted by name.
func (f *File) Text() []byte {
	var text bytes.Buffer
	for _, name := range f.Names() {
		fmt.Fprintf(&text, "%s:%s\n", name, f.users[name].text)
	}
	for _, name := range slices.Sorted(maps.Keys(f.removed)) {
		if f.Get(name) == userlist.Removed {
			fmt.Fprintln(&text, removedPrefix+name)
		}
	}
	for _, l := range f.badLines {
		if l.text != "" {
			fmt.Fprintln(&text, l.text)
		}
	}
	return text.Bytes()
}
