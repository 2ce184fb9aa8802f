// Package sitekey authenticates the gateways of a site.
//
// All gateways of a site share the same [Key], a 32-byte secret. A host that does not have it is rejected
// during the TLS handshake. There is no enrollment and there are no certificates to renew, because gateways
// run for years, often without a clock.
//
// All other secrets are derived from the key with HKDF (RFC 5869), each with its own label:
//
//	site key ─┬─ Gossip       the key that encrypts gossip
//	          ├─ Seal         encrypts site config that is sent via the upstream
//	          ├─ Fingerprint  not secret: shown to operators, and sent by mDNS
//	          ├─ AddressProof not secret: sent by mDNS, with the address that it is for
//	          └─ a certificate authority (Ed25519)
//	               └─ TLS     mutual TLS 1.3, a new certificate per process
//
// Every gateway derives the same certificate authority (CA) and signs its own certificate. It chooses the
// name in that certificate itself, so one gateway could impersonate another.
//
// Certificates are valid from 1970 to 9999 and are verified against a fixed time, so an incorrect clock does
// not matter. To lock out a stolen gateway, rotate the key on the others.
package sitekey

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"

	"cistern/gossip/base/keyfile"
)

// Key is a site's shared secret. Formatting it with fmt or JSON yields a placeholder; only Save and Line
// reveal it.
type Key [32]byte

// ErrKeyMismatch means that the other gateway has a different site key.
var ErrKeyMismatch = errors.New("the site keys differ")

var format = keyfile.Format{Name: "site key", Prefix: "cistern-site-key-1:", Bytes: len(Key{})}

const salt = "cistern site key 1"

// Generate returns a new random key. Errors come from crypto/rand.
func Generate() (Key, error) {
	var k Key
	_, err := rand.Read(k[:])
	return k, err
}

// Gossip returns the 32-byte AES-256 key that encrypts gossip.
func (k Key) Gossip() []byte { return k.derive("gossip", 32) }

// Salt returns the 32 bytes from which gateways derive password salts for users that do not exist.
func (k Key) Salt() []byte { return k.derive("salt", 32) }

// Fingerprint returns a short hash that identifies the key without revealing it.
func (k Key) Fingerprint() string { return hex.EncodeToString(k.derive("fingerprint", 8)) }

// AddressProof returns a message authentication code for an address. It shows that a holder of the key has
// announced that address at some time.
func (k Key) AddressProof(address string) string {
	return hex.EncodeToString(k.derive("address "+address, 16))
}

// ShortFingerprintLen is the length of a Fingerprint prefix that is enough to distinguish the few keys of one site.
const ShortFingerprintLen = 8

// Equal compares two keys in constant time.
func (k Key) Equal(o Key) bool { return subtle.ConstantTimeCompare(k[:], o[:]) == 1 }

func (k Key) derive(label string, n int) []byte {
	b, err := hkdf.Key(sha256.New, k[:], []byte(salt), label, n)
	if err != nil {
		panic("sitekey: " + err.Error()) // unreachable: n is a constant below the HKDF limit
	}
	return b
}

// Format implements fmt.Formatter. It prints a placeholder for every verb.
func (Key) Format(s fmt.State, _ rune) { fmt.Fprint(s, "[site key]") }

// MarshalText returns a placeholder, which keeps the key out of JSON logs.
func (Key) MarshalText() ([]byte, error) { return []byte("[site key]"), nil }

// encode returns the line for the key file.
func (k Key) encode() string { return format.Encode(k[:]) + "\n" }

// Line returns the contents of a key file that holds only this key.
func (k Key) Line() []byte { return []byte(k.encode()) }

// Parse parses one line of a key file. It returns an error if the line is not a site key or has been
// truncated or altered.
func Parse(line string) (Key, error) {
	b, err := format.Decode(line)
	if err != nil {
		return Key{}, err
	}
	return Key(b), nil
}

// Seal encrypts and authenticates a message that third parties relay to the site. It uses AES-256-GCM with a
// random nonce.
func (k Key) Seal(message []byte) []byte { return k.aead().Seal(nil, nil, message, nil) }

// Open decrypts a message that was encrypted by Seal. ok is false if the message was modified or sealed with
// a different key.
func (k Key) Open(sealed []byte) (message []byte, ok bool) {
	message, err := k.aead().Open(nil, nil, sealed, nil)
	return message, err == nil
}

func (k Key) aead() cipher.AEAD {
	block, _ := aes.NewCipher(k.derive("seal", 32)) // cannot fail: the key size is valid
	aead, _ := cipher.NewGCMWithRandomNonce(block)  // cannot fail: the cipher is AES
	return aead
}
