// Package cardusers keeps the password file from which a site's SD cards are made up to date.
//
// A card that starts its site again has only the users of that file, so an outdated one would bring revoked passwords
// back. On such a site, each change to a user needs an operator's key. So the workstation with that key lists the file
// of each site, and repeats each change there.
//
// A token proves that a file has missed no change. It is stored both beside the file and in the list, and each change
// replaces it. An old copy of the file, or one on another workstation, therefore has the wrong one.
package cardusers

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"

	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/sys"
)

// list holds the workstation's password files, by the name of their site.
type list map[string]entry

type entry struct {
	File  string `json:"file"`
	Token string `json:"token"`
}

func listPath() string {
	key, _ := operator.DefaultPath()
	return filepath.Join(filepath.Dir(key), "sites.json")
}

func readList() (list, error) {
	l := list{}
	if err := atomicfile.ReadJSON(listPath(), &l); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s is damaged, so delete it: %w", listPath(), err)
	}
	return l, nil
}

// editList calls change on the list, while no other process does.
func editList(change func(list) error) error {
	dir, err := os.Open(filepath.Dir(listPath()))
	if err != nil {
		return err
	}
	defer dir.Close()
	_ = sys.Lock(dir) // some file systems have no locks
	l, err := readList()
	if err != nil {
		return err
	}
	return errors.Join(change(l), atomicfile.WriteJSON(listPath(), l))
}

const tokenSuffix = ".token"

func (e entry) matches(file string) bool {
	token, err := os.ReadFile(file + tokenSuffix)
	return err == nil && string(token) == e.Token
}

// Find returns the path of a site's password file, or "" if this workstation has made no card for that site.
func Find(site string) string {
	l, _ := readList() // Record reports the error
	return l[site].File
}

// IsCurrent reports whether a password file has every change that was made on this workstation since [Register].
func IsCurrent(file string) bool {
	l, _ := readList() // without the list, nothing is known
	for _, e := range l {
		if e.matches(file) {
			return true
		}
	}
	return false
}

// Register declares that file has the site's current users, and makes it the one that gets further changes. Errors come
// from the file system.
func Register(site, file string) error {
	if err := atomicfile.MkdirAll(filepath.Dir(listPath()), 0o700); err != nil {
		return err
	}
	return editList(func(l list) error {
		maps.DeleteFunc(l, func(_ string, e entry) bool { return e.File == file || e.matches(file) }) // the site may have a new name
		l[site] = entry{file, rand.Text()}
		return atomicfile.WriteBytes(file+tokenSuffix, []byte(l[site].Token))
	})
}

// Record sets password hashes in the site's file, if [Find] knows one; the hash userlist.Removed removes a user. If
// that fails, no copy of the file is current any more.
func Record(site string, hashes map[string]string) error {
	if l, err := readList(); err != nil || l[site].File == "" {
		return err
	}
	return editList(func(l list) error {
		e := l[site]
		wasCurrent := e.matches(e.File)
		e.Token = rand.Text()
		l[site] = e
		if _, err := os.Stat(e.File); err != nil {
			return err // users.Edit would create it
		}
		if err := users.Edit(e.File, func(f *users.File) error { return f.SetHashes(hashes) }); err != nil || !wasCurrent {
			return err
		}
		return atomicfile.WriteBytes(e.File+tokenSuffix, []byte(e.Token))
	})
}
