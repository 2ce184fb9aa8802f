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

	"cistern/bridge/auth"
	"cistern/bridge/auth/userlist"
)

// maxCached is the maximum number of correct passwords that are cached.
const maxCached = 2 * maxUsers

// Directory is a source of users, such as a [Store] or a [WatchedFile]. It must be safe for concurrent use.
type Directory interface {
	// Get returns a user's password hash in password file format, [userlist.Removed] for a removed user, or
	// "" for an unknown name.
	Get(name string) (hash string)
	// Problem returns an error if some users can't be read.
	Problem() error
}

// Verifier checks the passwords of the users in a [Directory]. It implements [auth.Authenticator].
type Verifier struct {
	Directory
	SaltKey []byte // key for fake SCRAM salts; nil for a random key

	checks *attemptQueue
	key    [32]byte // HMAC key for password digests; random per process
}

// NewVerifier returns a Verifier for the users in d.
func NewVerifier(d Directory) *Verifier {
	v := &Verifier{Directory: d, checks: newAttemptQueue()}
	rand.Read(v.key[:])
	return v
}

// OnBusy registers f to be called with true when slow checks start and with false when the last one finishes.
// f must not block. OnBusy must be called before the Verifier is used.
func (v *Verifier) OnBusy(f func(busy bool)) { v.checks.onBusy = f }

var _ auth.Authenticator = (*Verifier)(nil)

// decoy is the hash that is checked for unknown users, so that the response time does not reveal whether a
// user exists.
var decoy = sync.OnceValue(func() hash { h, _ := newHash("decoy", iterations); return h })

var errBusy = errors.New("too many passwords are waiting to be checked")

// Has implements [auth.Authenticator].
func (v *Verifier) Has(user string) bool {
	_, known := v.lookup(user)
	return known
}

// Account implements [auth.Accounts].
func (v *Verifier) Account(user string) auth.Account {
	text := v.Get(user)
	if !IsPassword(text) {
		return auth.Account{Removed: text == userlist.Removed}
	}
	password, _ := cutTopics(text) // other topics are no reason to disconnect
	return auth.Account{PasswordID: maphash.String(passwordSeed, password) | 1}
}

var passwordSeed = maphash.MakeSeed()

// Authenticate implements [auth.Authenticator]. It returns [auth.ErrBadCredentials] if the user is unknown or
// the password is wrong or empty, and a different error if ctx is canceled before the check finishes.
func (v *Verifier) Authenticate(ctx context.Context, from netip.Addr, user string, password []byte) error {
	// mosquitto_passwd hashes an empty password too, but Mosquitto admits nobody with it. An import must not
	// turn such a user into one who needs no password.
	if len(password) == 0 {
		return auth.ErrBadCredentials
	}
	h, known := v.lookup(user)
	if !known {
		h = decoy()
	}
	ok, err := v.checks.do(ctx, &attempt{digest: v.digest(h, password), from: origin{from, user}, matches: func() bool { return h.matches(password) }})
	if err != nil {
		return err
	}
	if !ok || !known {
		return auth.ErrBadCredentials
	}
	return nil
}

// digest returns a keyed hash of a password and its stored hash. The caches hold this value instead of the
// password.
func (v *Verifier) digest(h hash, password []byte) (sum digest) {
	m := hmac.New(sha256.New, v.key[:])
	fmt.Fprintf(m, "%s:", h.text)
	m.Write(password)
	m.Sum(sum[:0])
	return sum
}

func (v *Verifier) lookup(user string) (h hash, known bool) {
	h, err := parseHash(v.Get(user))
	return h, err == nil
}
