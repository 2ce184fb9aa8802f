package users

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash/maphash"
	"net/netip"
	"sync"

	"cistern/bridge/mqtt"
	"cistern/gossip/textfile"
)

// proofsMax is the number of passwords that are remembered.
const proofsMax = 2 * usersMax

// Directory has the users of the site. Get returns the hash of a user's password, in the format of
// a password file, or Removed. table.Table implements Directory.
type Directory interface {
	Get(name string) (hash []byte, ok bool)
}

// Verifier checks user names and passwords for the MQTT server. The users are those of a password
// file and of the site. If both have a user, the password in the file counts.
type Verifier struct {
	Site    Directory // users of the site; may be nil. Set it before the first use
	SaltKey []byte    // see SCRAM; nil for a random one

	path   string // "" if there is no file
	checks *attemptQueue
	vault  *vault   // nil if checked passwords are only remembered in memory
	key    [32]byte // of proofs; random for each process

	mu     sync.Mutex
	file   *File
	watch  *textfile.Watch
	loads  uint64 // successful readings of the file
	unread error  // why the file can't be read; nil if it was read. file keeps the last content
}

// NewVerifier reads a password file, which has to exist. path is "" for only the site's users.
func NewVerifier(path string) (*Verifier, error) {
	v := &Verifier{path: path, checks: newAttemptQueue(), file: &File{}, watch: textfile.NewWatch(path)}
	rand.Read(v.key[:])
	return v, v.refresh()
}

var _ mqtt.Authenticator = (*Verifier)(nil)

// Remember keeps proofs of checked passwords in a file, so that not all have to be checked the slow
// way after a restart. Call it before the first use.
func (v *Verifier) Remember(file string) {
	v.vault = openVault(file)
	v.vault.opened = v.checks.answerKnown
}

// decoy is checked for unknown users, so that the response time does not show whether one exists.
var decoy = sync.OnceValue(func() hash { h, _ := newHash("decoy", iterations); return h })

var errBusy = errors.New("too many passwords are waiting to be checked")

// Problem implements mqtt.Authenticator.
func (v *Verifier) Problem() error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if err := v.refresh(); err != nil {
		return fmt.Errorf("%w; until it can be read again, only the users that it had can connect", err)
	}
	return v.file.Problem()
}

// Has implements mqtt.Authenticator.
func (v *Verifier) Has(user string) bool {
	_, known, _ := v.lookup(user)
	return known
}

// Account implements mqtt.Accounts.
func (v *Verifier) Account(user string) mqtt.Account {
	v.mu.Lock()
	defer v.mu.Unlock()
	_ = v.refresh() // Problem reports the error
	h, known := v.file.users[user]
	text, isRemoved := h.text, v.file.removed[user]
	if !known && v.Site != nil {
		var b []byte
		b, known = v.Site.Get(user)
		text = string(b)
	}
	if !known || text == Removed {
		return mqtt.Account{IsRemoved: known || isRemoved}
	}
	return mqtt.Account{Password: maphash.String(passwordSeed, text) | 1}
}

var passwordSeed = maphash.MakeSeed()

// Revision returns a number that increases when the password file may have changed.
func (v *Verifier) Revision() uint64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	_ = v.refresh() // Problem reports the error
	return v.loads
}

// Authenticate implements mqtt.Authenticator.
func (v *Verifier) Authenticate(ctx context.Context, from netip.Addr, user string, password []byte) error {
	h, known, err := v.lookup(user)
	if err != nil && !known {
		return err // the user may be new
	}
	if !known {
		h = decoy()
	}
	ok, err := v.checks.do(ctx, &attempt{
		proof:   v.proof(h, password),
		from:    origin{from, user},
		isKnown: func() bool { return v.vault.has(h, password) },
		matches: func() bool { return v.vault.matches(h, password) },
	})
	if err != nil {
		return err
	}
	if !ok || !known {
		return fmt.Errorf("%w (%s)", mqtt.ErrBadCredentials, v.source())
	}
	return nil
}

// source names the file and the site, for errors.
func (v *Verifier) source() string {
	switch {
	case v.Site == nil:
		return "password file " + v.path
	case v.path == "":
		return "users of the site"
	}
	return "password file " + v.path + ", users of the site"
}

// proof returns a keyed hash of a password and its stored hash. It is kept instead of the password.
func (v *Verifier) proof(h hash, password []byte) (sum proof) {
	m := hmac.New(sha256.New, v.key[:])
	fmt.Fprintf(m, "%s:", h.text)
	m.Write(password)
	m.Sum(sum[:0])
	return sum
}

func (v *Verifier) lookup(user string) (h hash, known bool, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	err = v.refresh()
	h, known = v.file.users[user]
	if !known && v.Site != nil {
		h, known = v.lookupSite(user)
	}
	return h, known, err
}

func (v *Verifier) lookupSite(user string) (h hash, known bool) {
	b, known := v.Site.Get(user)
	if !known {
		return h, false
	}
	h, err := parseHash(string(b))
	return h, err == nil
}

// refresh reads the file again if it has changed. If that fails, the users that it had
// can still connect. The caller holds mu.
func (v *Verifier) refresh() error {
	if v.path == "" {
		return nil
	}
	changed, err := v.watch.Changed()
	if changed {
		var f *File
		if f, err = Open(v.path); err == nil {
			v.file, v.unread = f, nil
			v.loads++
		}
	}
	if err != nil {
		v.unread = fmt.Errorf("password file: %w", err)
	}
	return v.unread
}
