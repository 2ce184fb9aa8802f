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

// scramPrefix separates a $7$ hash from the password's SCRAM-SHA-512 keys. It is followed by the StoredKey, a
// $ and the ServerKey of RFC 5802, neither of which is sufficient to authenticate. SCRAM never reuses the $7$
// hash, because that would make the hash the SaltedPassword, which is sufficient.
const scramPrefix = ":$scram$"

// minScramIterations is the lowest iteration count that clients accept.
const minScramIterations = 4096

// withoutSCRAM strips the SCRAM keys from a result of [Hash].
func withoutSCRAM(hash string) string {
	hash, _, _ = strings.Cut(hash, scramPrefix)
	return hash
}

// scramSalt returns the salt and iteration count for the SCRAM keys of a hash. The salt is derived from the
// $7$ hash, so the keys become invalid if someone edits the file and replaces only the hash.
func (h hash) scramSalt() (salt []byte, count int) {
	password, _ := cutTopics(h.text)
	sum := sha256.Sum256([]byte(scramPrefix + withoutSCRAM(password)))
	return sum[:saltBytes], max(h.iterations, minScramIterations)
}

// scramText returns the SCRAM keys of a password, encoded for appending to its hash h.
func (h hash) scramText(password string) string {
	salt, count := h.scramSalt()
	salted, _ := pbkdf2.Key(sha512.New, password, salt, count, hashBytes) // fails only for invalid parameters
	stored, server := auth.DeriveSCRAMKeys(salted)
	return scramPrefix + base64.StdEncoding.EncodeToString(stored) + "$" + base64.StdEncoding.EncodeToString(server)
}

// SCRAM returns a user's SCRAM keys, for the Kafka server. If the user is unknown or has no SCRAM keys, it
// returns a fake salt and iteration count, so that the response does not reveal whether the user exists.
func (v *Verifier) SCRAM(user string) auth.SCRAMKeys {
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

// saltKey returns the key from which fake salts are derived. It should be the same across restarts and on all
// gateways of a site, because a salt that changes would be recognizable as fake.
func (v *Verifier) saltKey() []byte {
	if v.SaltKey != nil {
		return v.SaltKey
	}
	return v.key[:]
}
