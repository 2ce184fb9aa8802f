package users

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/base64"
	"strings"

	"cistern/bridge/auth"
)

// scramPrefix follows the $7$ hash of a password that has keys for SCRAM-SHA-512. The StoredKey, a $ and the ServerKey of
// RFC 5802 follow it. Neither is enough to log in. SCRAM never uses the $7$ hash: it would be the SaltedPassword, which is.
const scramPrefix = ":$scram$"

// minScramIterations is the lowest number of iterations that clients accept.
const minScramIterations = 4096

// withoutSCRAM returns a result of Hash without its keys for SCRAM.
func withoutSCRAM(hash string) string {
	hash, _, _ = strings.Cut(hash, scramPrefix)
	return hash
}

// scramSalt returns the salt and the iterations for the SCRAM keys of a hash. The salt follows from the $7$ hash, so the keys
// become invalid if an editor replaces only that.
func (h hash) scramSalt() (salt []byte, count int) {
	sum := sha256.Sum256([]byte(scramPrefix + withoutSCRAM(h.text)))
	return sum[:saltBytes], max(h.iterations, minScramIterations)
}

// scramText returns the SCRAM keys of a password, as they follow its hash h.
func (h hash) scramText(password string) string {
	salt, count := h.scramSalt()
	salted, _ := pbkdf2.Key(sha512.New, password, salt, count, hashBytes) // fails for wrong parameters only
	stored, server := auth.SCRAMKeysOf(salted)
	return scramPrefix + base64.StdEncoding.EncodeToString(stored) + "$" + base64.StdEncoding.EncodeToString(server)
}

// SCRAM implements broker.Authenticator. If the user is unknown or has no keys for SCRAM, salt and iterations are invented,
// so that the answer does not show whether the user exists.
func (v *Verifier) SCRAM(user string) auth.SCRAMKeys {
	v.awaitCaughtUp()
	h, _ := v.lookup(user)
	_, text, _ := strings.Cut(h.text, scramPrefix)
	storedText, serverText, _ := strings.Cut(text, "$")
	stored, _ := decode(storedText)
	server, _ := decode(serverText)
	if len(stored) == hashBytes && len(server) == hashBytes {
		salt, count := h.scramSalt()
		return auth.SCRAMKeys{Salt: salt, Iterations: count, StoredKey: stored, ServerKey: server}
	}
	m := hmac.New(sha256.New, v.saltKey())
	m.Write([]byte(user))
	return auth.SCRAMKeys{Salt: m.Sum(nil)[:saltBytes], Iterations: iterations}
}

// saltKey returns the key for the salts of users without SCRAM. Another key would show which salts are made up, so it is the
// same after a restart, and on all gateways of a site.
func (v *Verifier) saltKey() []byte {
	if v.SaltKey != nil {
		return v.SaltKey
	}
	return v.key[:]
}
