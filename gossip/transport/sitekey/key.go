// Package sitekey authenticates the gateways of a site.
//
// All gateways of a site have the same [Key], a secret of 32 bytes. A machine without it is
// refused in the TLS handshake. There is no registration and no certificate to renew, since
// gateways run for years, often without a clock.
//
// HKDF derives the other secrets from the key, each with its own label:
//
//	site key ─┬─ Gossip       the key that encrypts gossip
//	          ├─ Seal         encrypts settings that come through the centre
//	          ├─ Fingerprint  not secret: shown to operators, and sent by mDNS
//	          └─ a certificate authority (Ed25519)
//	               └─ TLS     mutual TLS 1.3, a new certificate per process
//
// Every gateway derives the same certificate authority and signs its own certificate. A
// gateway chooses the name in it, so a gateway could use the name of another one.
//
// Certificates are valid from 1970 to 9999, and are checked at a fixed time. So wrong clocks
// don't matter. To exclude a stolen gateway, change the key of the others.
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

// Key is the secret of a site. fmt and JSON print a placeholder instead of it; only Save and Line reveal it.
type Key [32]byte

// ErrKeysDiffer means that the other gateway has another site key.
var ErrKeysDiffer = errors.New("the site keys differ")

var format = keyfile.Format{Name: "site key", Prefix: "cistern-site-key-1:", Bytes: len(Key{})}

const salt = "cistern site key 1"

// Generate returns a new key.
func Generate() (Key, error) {
	var k Key
	_, err := rand.Read(k[:])
	return k, err
}

// Gossip returns the 32 bytes that encrypt gossip (AES-256).
func (k Key) Gossip() []byte { return k.derive("gossip", 32) }

// Salt returns the 32 bytes from which the gateways make the password salts of users that do not exist.
func (k Key) Salt() []byte { return k.derive("salt", 32) }

// Fingerprint returns a short hash that identifies the key and does not reveal it.
func (k Key) Fingerprint() string { return hex.EncodeToString(k.derive("fingerprint", 8)) }

// MarkLen is the length of a prefix of Fingerprint that identifies one of the few keys of a site.
const MarkLen = 8

// Equal compares two keys in constant time.
func (k Key) Equal(o Key) bool { return subtle.ConstantTimeCompare(k[:], o[:]) == 1 }

func (k Key) derive(label string, n int) []byte {
	b, err := hkdf.Key(sha256.New, k[:], []byte(salt), label, n)
	if err != nil {
		panic("sitekey: " + err.Error()) // not reached: n is a constant below the limit of HKDF
	}
	return b
}

// Format prints a placeholder, for every verb of fmt.
func (Key) Format(s fmt.State, _ rune) { fmt.Fprint(s, "[site key]") }

// MarshalText returns a placeholder, for JSON logs.
func (Key) MarshalText() ([]byte, error) { return []byte("[site key]"), nil }

// encode returns the line for the key file.
func (k Key) encode() string { return format.Encode(k[:]) + "\n" }

// Line returns the content of a key file with this key.
func (k Key) Line() []byte { return []byte(k.encode()) }

// Parse reads a key from a line of the key file.
func Parse(line string) (Key, error) {
	b, err := format.Decode(line)
	if err != nil {
		return Key{}, err
	}
	return Key(b), nil
}

// Seal encrypts and authenticates a message that others carry to the site (AES-256-GCM with a random nonce).
func (k Key) Seal(message []byte) []byte { return k.aead().Seal(nil, nil, message, nil) }

// Open returns the message that Seal has encrypted. ok is false if it was changed, or sealed with another key.
func (k Key) Open(sealed []byte) (message []byte, ok bool) {
	message, err := k.aead().Open(nil, nil, sealed, nil)
	return message, err == nil
}

func (k Key) aead() cipher.AEAD {
	block, _ := aes.NewCipher(k.derive("seal", 32)) // the size is valid
	aead, _ := cipher.NewGCMWithRandomNonce(block)  // the block is AES
	return aead
}
