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

// ErrNoKey is the error of Admit for a client that only has the site's key.
var ErrNoKey = errors.New("only an operator may do this, and the site's key is not enough: " + WhereIsKey)

// WhereIsKey tells a user without the right operator's key how to get it. A new key would not help: gateways don't know it.
const WhereIsKey = "name an operator's key with --operator-key. The first one is ~/.config/cistern/operator.key " +
	"of the user who ran `cistern site init` or `cistern card new`, on that machine"

// Authenticator decides who may operate this gateway through its site port.
//
// A gateway without operators in its configuration takes the first operator's key that it sees, and keeps it in a file.
// So a gateway that was configured before there were operators can still be operated.
type Authenticator struct {
	Keys PublicKeys // of the configuration
	File string     // for the first key; only used without Keys

	mu sync.Mutex
}

// Admit returns the operator at the other side of a connection, or an error with its cure.
func (a *Authenticator) Admit(c tls.ConnectionState) (PublicKey, error) {
	if sitekey.PeerName(c) != operatorName {
		return PublicKey{}, ErrNoKey
	}
	client := PublicKey{key: [ed25519.PublicKeySize]byte(sitekey.PeerKey(c))}
	known, err := a.known(client)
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
	return PublicKey{}, fmt.Errorf("the operator's key %s is not one of this gateway's (%s): %s. Or add yours to operators in [site] of each gateway",
		client.ID(), strings.Join(labels, ", "), WhereIsKey)
}

// known returns the keys that may operate. If there are none, it stores first.
func (a *Authenticator) known(first PublicKey) (PublicKeys, error) {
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
		return nil, fmt.Errorf("the first operator's key can't be kept: %w", err)
	}
	return ParseAll([]string{string(text)})
}

// Identify names the client at the other side of a connection, for the audit log. Unlike Admit, it never stores a key.
func (a *Authenticator) Identify(c tls.ConnectionState) string {
	switch name := sitekey.PeerName(c); name {
	case guestName:
		return "holder of the site key"
	case operatorName:
	default:
		return "gateway " + name
	}
	client, known := PublicKey{key: [ed25519.PublicKeySize]byte(sitekey.PeerKey(c))}, a.Keys
	if len(known) == 0 {
		text, _ := os.ReadFile(a.File) // without it, no key is known
		known, _ = ParseAll([]string{string(text)})
	}
	for _, p := range known {
		if p.key == client.key {
			return "operator " + p.Label()
		}
	}
	return "unknown operator key " + client.ID()
}
