// Package cardusers keeps the password file from which a site's SD cards are made up to date.
//
// A card that starts its site again has only the users of that file, so an outdated one would bring revoked passwords
// back. On such a site, each change to a user needs an operator's key. So the workstation with that key lists the file
// of each site, and repeats each change there.
//
// A token proves that a file has missed no change. It is stored both beside the file and in the list, and each change
// replaces it. An old copy of the file therefore has the wrong one. The list also has the time when the token was written,
// which no copy keeps: a backup of the home directory has both the token and the list.
package cardusers

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/sys"
	"cistern/gossip/transport/sitekey"
)

// ReservedUser has a section in the ACL of a new site. It starts as a removed user, so that the section names no unknown one.
const ReservedUser = "zigbee2mqtt"

// list holds the workstation's password files, by the name of their site.
type list map[string]entry

type entry struct {
	File    string `json:"file"`
	KeyFile string `json:"key_file"` // has the site key
	Token   string `json:"token"`
	Written int64  `json:"written"` // see sys.ChangeTime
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
	written, timeErr := sys.ChangeTime(file + tokenSuffix)
	return errors.Join(err, timeErr) == nil && string(token) == e.Token && written == e.Written
}

// renew gives the site's file a new token, which makes it the only current one.
func (l list) renew(site string, e entry) (err error) {
	e.Token = rand.Text()
	if err := atomicfile.WriteBytes(e.File+tokenSuffix, []byte(e.Token)); err != nil {
		return err
	}
	e.Written, err = sys.ChangeTime(e.File + tokenSuffix)
	l[site] = e
	return err
}

// checkSite returns an error unless the file exists, and belongs to the site with this key.
func (e entry) checkSite(siteKey string) error {
	if _, err := os.Stat(e.File); err != nil {
		return err
	}
	keys, err := sitekey.LoadAll(e.KeyFile)
	if err == nil && !slices.ContainsFunc(keys, func(k sitekey.Key) bool { return k.Fingerprint() == siteKey }) {
		return fmt.Errorf("the gateway has another key than %s, or is not upgraded, so it may belong to another site with the same name", e.KeyFile)
	}
	return err
}

// Find returns the path of a site's password file, or "" if this workstation has made no card for that site.
func Find(site string) string {
	l, _ := readList() // Record reports the error
	return l[site].File
}

// Files returns the results of [Find] for all sites.
func Files() (all []string) {
	l, _ := readList() // Record reports the error
	for _, e := range l {
		all = append(all, e.File)
	}
	return all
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

// Distrust makes [IsCurrent] false for a password file that has missed a change. file may be "".
func Distrust(file string) error {
	if file == "" {
		return nil
	}
	if err := os.Remove(file + tokenSuffix); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Register declares that file has the site's current users, and makes it the one that gets further changes. Errors come
// from the file system.
func Register(site, file, keyFile string) error {
	if err := atomicfile.MkdirAll(filepath.Dir(listPath()), 0o700); err != nil {
		return err
	}
	return editList(func(l list) error {
		maps.DeleteFunc(l, func(_ string, e entry) bool { return e.File == file || e.matches(file) }) // the site may have a new name
		return l.renew(site, entry{File: file, KeyFile: keyFile})
	})
}

// Record sets password hashes in the site's file, if [Find] knows one; the hash userlist.Removed removes a user. siteKey is
// the fingerprint of the site key at the gateway that has the change. If Record fails, no copy of the file is current any more.
func Record(site, siteKey string, hashes map[string]string) error {
	if l, err := readList(); err != nil || l[site].File == "" {
		return err
	}
	return editList(func(l list) error {
		e := l[site]
		wasCurrent := e.matches(e.File)
		l[site] = entry{File: e.File, KeyFile: e.KeyFile} // no file matches it
		if err := e.checkSite(siteKey); err != nil {
			return err
		}
		if err := users.Edit(e.File, func(f *users.File) error { return f.SetHashes(hashes) }); err != nil || !wasCurrent {
			return err
		}
		return l.renew(site, e)
	})
}
