package operator

import (
	"crypto/ed25519"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"sync"

	"cistern/gossip/base/atomicfile"
	"cistern/gossip/transport/sitekey"
)

// ErrNoKey is returned by [Authenticator.Admit] if the client has only the site key.
var ErrNoKey = errors.New("only an operator may do this, and the site key is not enough: " + KeyHint)

// KeyHint is a hint that tells the user where to find the right operator key. Generating a new key would
// not help, because the gateways would not know it.
const KeyHint = "pass an operator key with --operator-key. The first one is ~/.config/cistern/operator.key " +
	"of the user who ran `cistern operator` or `cistern site init`, or made the first SD card, on their workstation"

// Authenticator decides who may operate this gateway through its site port.
//
// If the local config lists no operators, the gateway trusts the first operator key that it sees and saves it
// to a file (trust on first use). This keeps a gateway manageable whose config was written by hand.
type Authenticator struct {
	Keys PublicKeys // from the local config
	File string     // stores the first key; used only if Keys is empty

	mu sync.Mutex
}

// Admit returns the public key of the operator at the other end of a connection.
//
// It returns [ErrNoKey] if the client presented no operator key, and an error with a hint if the key is
// unknown. Other errors come from reading or writing File.
func (a *Authenticator) Admit(c tls.ConnectionState) (PublicKey, error) {
	if sitekey.PeerName(c) != operatorName {
		return PublicKey{}, ErrNoKey
	}
	client := PublicKey{key: [ed25519.PublicKeySize]byte(sitekey.PeerKey(c))}
	known, err := a.trustedKeys(client)
	if err != nil {
		return PublicKey{}, err
	}
	var labels []string
	for _, p := range known {
		if p.key == client.key {
			return p, nil
		}
		labels = append(labels, p.Label())
	}
	return PublicKey{}, fmt.Errorf("operator key %s is not one of this gateway's (%s): %s. Or add yours to operators in [site] on each gateway",
		client.ID(), strings.Join(labels, ", "), KeyHint)
}

// trustedKeys returns the trusted operator keys. If there are none yet, it saves and trusts first.
func (a *Authenticator) trustedKeys(first PublicKey) (PublicKeys, error) {
	if len(a.Keys) > 0 {
		return a.Keys, nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	text, err := os.ReadFile(a.File)
	if errors.Is(err, fs.ErrNotExist) {
		text = []byte(first.String() + "\n")
		err = atomicfile.WriteBytes(a.File, text)
	}
	if err != nil {
		return nil, fmt.Errorf("can't save the first operator key: %w", err)
	}
	return ParseAll([]string{string(text)})
}

// Identify describes the client at the other end of a connection, for the audit log. Unlike
// [Authenticator.Admit], it never saves a key.
func (a *Authenticator) Identify(c tls.ConnectionState) string {
	switch name := sitekey.PeerName(c); name {
	case guestName:
		return "holder of the site key"
	case operatorName:
	default:
		return "gateway " + name
	}
	client := PublicKey{key: [ed25519.PublicKeySize]byte(sitekey.PeerKey(c))}
	known := a.Keys
	if len(known) == 0 {
		text, _ := os.ReadFile(a.File) // if the file cannot be read, no key is known
		known, _ = ParseAll([]string{string(text)})
	}
	for _, p := range known {
		if p.key == client.key {
			return "operator " + p.Label()
		}
	}
	return "unknown operator key " + client.ID()
}
