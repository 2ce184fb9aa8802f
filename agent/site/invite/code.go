// Package invite gives a new gateway the key and the files of its site.
//
// A gateway of the site opens an invitation ([Host.Open]), and an operator takes its [Code] to the new
// gateway, which calls [Fetch]:
//
//	10.0.0.11/k3v9...   the address of the site port, and a random secret
//
// Both sides derive a key from the secret and use it like a site key: TLS 1.3 with certificates on both sides
// (transport.Port.GuestListener). The site port therefore runs no additional code before authentication. The
// host sends one [Offer] and reads nothing.
//
// The secret exists only in the host's memory, until a timer expires the invitation. Clock skew therefore
// doesn't matter, and an old code is worthless. Until it expires, a code is as sensitive as the site key and
// the files.
package invite

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"errors"
	"net"
	"regexp"
	"strings"

	"cistern/agent/config"
	"cistern/gossip/transport/sitekey"
)

// Code identifies an invitation.
type Code struct {
	Address string // host:port of the site port
	secret  [16]byte
}

// checksumBytes is the length of the checksum that follows the secret. It detects typos, including in the
// address.
const checksumBytes = 4

// codeEncoding has no capitals, and omits i, l, o and u, which are easily misread.
var codeEncoding = base32.NewEncoding("0123456789abcdefghjkmnpqrstvwxyz").WithPadding(base32.NoPadding)

func newCode(address string) Code {
	c := Code{Address: address}
	rand.Read(c.secret[:])
	return c
}

func (c Code) key() sitekey.Key {
	return sha256.Sum256(append([]byte("cistern invitation 1"), c.secret[:]...))
}

// Text returns the code as a single word. It omits the default port, and has no brackets, which a shell would
// expand.
func (c Code) Text() string {
	host, number, _ := net.SplitHostPort(c.Address)
	if number != config.SitePort {
		host += "/" + number
	}
	sum := sha256.Sum256(append(c.secret[:], strings.ToLower(host)...))
	return host + "/" + codeEncoding.EncodeToString(append(c.secret[:], sum[:checksumBytes]...))
}

// codeCharacters excludes everything that a shell would interpret, because a code from a gateway is pasted
// into a command that runs as root.
var codeCharacters = regexp.MustCompile(`^[\w:][\w.:%/-]*$`)

// Parse parses the output of Code.Text. Its errors never include the text, which is a secret.
func Parse(text string) (c Code, err error) {
	text = strings.TrimSpace(text)
	parts := strings.Split(text, "/")
	if len(parts) == 2 {
		parts = []string{parts[0], config.SitePort, parts[1]}
	}
	if len(parts) != 3 || !codeCharacters.MatchString(text) {
		return c, errors.New("this is not an invitation code, which looks like 10.0.0.11/ and 32 letters and digits")
	}
	coded := strings.ToLower(parts[2])
	if len(coded) != codeEncoding.EncodedLen(len(c.secret)+checksumBytes) {
		return c, errors.New("the code is truncated or too long: it ends with 32 letters and digits")
	}
	secret, _ := codeEncoding.DecodeString(coded) // on error, the checksum won't match
	c.Address = net.JoinHostPort(parts[0], parts[1])
	copy(c.secret[:], secret)
	if !strings.EqualFold(c.Text(), text) {
		return Code{}, errors.New("a character of the code is wrong")
	}
	return c, nil
}
