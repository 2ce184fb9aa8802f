package auth

import (
	"crypto/hmac"
	"crypto/sha512"
)

// SCRAMKeys holds the values that a server needs to authenticate a client with SCRAM-SHA-512 (RFC 5802). They
// are not sufficient to authenticate as that client.
type SCRAMKeys struct {
	Salt                 []byte
	Iterations           int
	StoredKey, ServerKey []byte // nil if the user does not exist or cannot use SCRAM
}

// DeriveSCRAMKeys derives the StoredKey and ServerKey from a SaltedPassword (RFC 5802, section 3).
func DeriveSCRAMKeys(salted []byte) (storedKey, serverKey []byte) {
	stored := sha512.Sum512(HMACSHA512(salted, "Client Key"))
	return stored[:], HMACSHA512(salted, "Server Key")
}

// HMACSHA512 is the HMAC function of SCRAM-SHA-512 (RFC 5802, section 2.2).
func HMACSHA512(key []byte, message string) []byte {
	m := hmac.New(sha512.New, key)
	m.Write([]byte(message))
	return m.Sum(nil)
}
