package users

import (
	"bytes"
	"crypto/pbkdf2"
	"crypto/sha512"
	"errors"
	"net/netip"
	"testing"

	"cistern/bridge/broker"
	"cistern/bridge/mqtt"
	"cistern/gossip/await"
)

// directory has password hashes by user name.
type directory map[string]string

func (d directory) Get(name string) ([]byte, bool) {
	h, ok := d[name]
	return []byte(h), ok
}

// Users of the site and of the file can connect; the file wins if both have one. After a change the
// old password is refused, even if it was remembered.
func TestSiteUsers(t *testing.T) {
	hashed := func(password string) string {
		h, err := Hash(password, false)
		await.NoError(t, err)
		return h
	}
	site := directory{"adam": hashed("of the site"), "eve": hashed("old"), "bad": "no hash"}
	v, err := NewVerifier(newFile(t, "adam", "of the file"))
	await.NoError(t, err)
	v.Site = site
	siteOnly, err := NewVerifier("")
	await.NoError(t, err)
	siteOnly.Site = site
	check := func(v *Verifier, user, password string, ok bool) {
		t.Helper()
		for range 2 { // the second time it is remembered
			err := v.Authenticate(t.Context(), netip.Addr{}, user, []byte(password))
			if ok && err != nil || !ok && !errors.Is(err, mqtt.ErrBadCredentials) {
				t.Errorf("%s with %q: got %v, want accepted = %t", user, password, err, ok)
			}
		}
	}
	check(v, "adam", "of the file", true)
	check(v, "adam", "of the site", false)
	check(siteOnly, "adam", "of the site", true)
	check(v, "eve", "old", true)
	site["eve"] = hashed("new")
	check(v, "eve", "old", false)
	check(v, "eve", "new", true)
	delete(site, "eve")
	check(v, "eve", "new", false)
	check(v, "bad", "", false)
	if err := siteOnly.Problem(); err != nil {
		t.Error(err)
	}
}

// A removed user differs from a name that never was a user, also after further edits of the file, until it is added again.
func TestRemovedUsers(t *testing.T) {
	path := newFile(t, "gone", "a", "back", "b", "moved", "c")
	edit(t, path, func(f *File) error { return errors.Join(f.Remove("gone"), f.Remove("back"), f.Remove("moved")) })
	edit(t, path, func(f *File) error { return f.Set("back", "d") })
	v, err := NewVerifier(path)
	if err != nil || v.Problem() != nil {
		t.Fatal(err, v.Problem())
	}
	hash, _ := Hash("e", true)
	v.Site = directory{"moved": hash, "gone from the site": Removed}
	for user, want := range map[string][2]bool{"gone": {false, true}, "gone from the site": {false, true}, "back": {true, false}, "moved": {true, false}, "never": {}} {
		if a := v.Account(user); [2]bool{a.Password != 0, a.IsRemoved} != want || v.Has(user) != want[0] {
			t.Errorf("%s: got %+v, want a password and a removal: %v", user, a, want)
		}
	}
}

// SCRAM needs the password. No stored hash is its SaltedPassword, so hashes without keys of their own have no SCRAM.
func TestSCRAMKeys(t *testing.T) {
	hash, _ := Hash("secret", false)
	other, _ := Hash("other", false)
	v, err := NewVerifier(write(t, "new:"+hash+"\nold:"+withoutSCRAM(hash)+"\nedited:"+withoutSCRAM(other)+hash[len(withoutSCRAM(hash)):]+"\n"))
	await.NoError(t, err)
	for user, want := range map[string]bool{"new": true, "old": false, "edited": false, "unknown": false} {
		keys := v.SCRAM(user)
		logsIn := func(salted []byte) bool {
			stored, _ := broker.SCRAMKeysOf(salted)
			return bytes.Equal(stored, keys.StoredKey)
		}
		salted, _ := pbkdf2.Key(sha512.New, "secret", keys.Salt, keys.Iterations, sha512.Size)
		if logsIn(salted) != want || len(keys.Salt) != saltBytes {
			t.Errorf("%s: got %+v, want a login with the password: %v", user, keys, want)
		}
		if logsIn(v.file.users[user].sum) || logsIn(keys.StoredKey) || logsIn(keys.ServerKey) {
			t.Errorf("%s: a stored value is a login", user)
		}
	}
}
