package auth

import (
	"crypto/hmac"
	"crypto/sha512"
)

// SCRAMKeys are the values with which a server checks logins by SCRAM-SHA-512. They are not enough to log in.
type SCRAMKeys struct {
	Salt                 []byte
	Iterations           int
	StoredKey, ServerKey []byte // nil if the user does not exist, or can't log in by SCRAM
}

// SCRAMKeysOf returns the keys for a SaltedPassword.
func SCRAMKeysOf(salted []byte) (storedKey, serverKey []byte) {
	stored := sha512.Sum512(HMACSHA512(salted, "Client Key"))
	return stored[:], HMACSHA512(salted, "Server Key")
}

// HMACSHA512 is the HMAC function of SCRAM-SHA-512 (RFC 5802, section 2.2).
func HMACSHA512(key []byte, message string) []byte {
	m := hmac.New(sha512.New, key)
	m.Write([]byte(message))
	return m.Sum(nil)
}
