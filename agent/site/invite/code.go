// Package invite gives a new gateway the key and the files of its site.
//
// A gateway of the site opens an invitation ([Host.Open]), and an operator takes its [Code] to the new gateway, which calls
// [Fetch]:
//
//	10.0.0.11/k3v9...   the address of the site port, and a random secret
//
// Both sides derive a key from the secret, and use it as they would use a site key: TLS 1.3 with certificates on both
// sides (port.GuestListener). So the site port has no further code before authentication. The host sends one [Offer], and reads
// nothing.
//
// The secret is only in the host's memory, until a timer ends the invitation. So wrong clocks don't matter, and an old code
// is worthless. Until then it is as valuable as the site's key and the files.
//
// The keys for updates install packages as root, so the host, which is only the service, must not choose them. The operator's
// command appends a hash of its own copy to the code ([Code.Pin]), and the new gateway takes only keys with that hash.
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

// Code names an invitation.
type Code struct {
	Address string // host:port of the site port
	secret  [16]byte
	pin     string // "" for none
}

// pinBytes is the length of a pin. Only a second preimage would help an attacker.
const pinBytes = 15

func pinOf(updateKeys []byte) string {
	sum := sha256.Sum256(updateKeys)
	return letters.EncodeToString(sum[:pinBytes])
}

// Pin returns the code with a hash of the text of upgrade.pub, or with nil without any.
func (c Code) Pin(updateKeys []byte) Code {
	if c.pin = ""; updateKeys != nil {
		c.pin = pinOf(updateKeys)
	}
	return c
}

// ErrOtherKeys is the error of UpdateKeys if the offer's differ from those that the code pins.
var ErrOtherKeys = errors.New("the inviting gateway's upgrade.pub is not the one that the code was made for")

// UpdateKeys returns the offer's keys for updates if the code pins them, and nil if it pins none.
func (c Code) UpdateKeys(o *Offer) ([]byte, error) {
	switch c.pin {
	case "":
		return nil, nil
	case pinOf(o.UnverifiedUpdateKeys):
		return o.UnverifiedUpdateKeys, nil
	}
	return nil, ErrOtherKeys
}

// checkBytes is the length of the checksum behind the secret. It detects typing errors, also in the address.
const checkBytes = 4

// letters has neither capitals nor i, l, o and u, which are easily mistaken.
var letters = base32.NewEncoding("0123456789abcdefghjkmnpqrstvwxyz").WithPadding(base32.NoPadding)

func newCode(address string) Code {
	c := Code{Address: address}
	rand.Read(c.secret[:])
	return c
}

func (c Code) key() sitekey.Key {
	return sha256.Sum256(append([]byte("cistern invitation 1"), c.secret[:]...))
}

// Text returns the code as one word. It has no default port, and no brackets, which a shell would expand.
func (c Code) Text() string {
	host, number, _ := net.SplitHostPort(c.Address)
	if number != config.SitePort {
		host += "/" + number
	}
	sum := sha256.Sum256(append(c.secret[:], strings.ToLower(host)...))
	text := host + "/" + letters.EncodeToString(append(c.secret[:], sum[:checkBytes]...))
	if c.pin != "" {
		text += "-" + c.pin
	}
	return text
}

// codeCharacters has nothing that a shell would interpret, since a person pastes a gateway's code into a command for root.
var codeCharacters = regexp.MustCompile(`^[\w:][\w.:%/-]*$`)

// Parse reads the Text of a code. Its errors don't repeat the text.
func Parse(text string) (c Code, err error) {
	text = strings.TrimSpace(text)
	parts := strings.Split(text, "/")
	if len(parts) == 2 {
		parts = []string{parts[0], config.SitePort, parts[1]}
	}
	if len(parts) != 3 || !codeCharacters.MatchString(text) {
		return c, errors.New("this is not the code of an invitation, which looks like 10.0.0.11/ and 32 letters and digits")
	}
	coded, pin, hasPin := strings.Cut(strings.ToLower(parts[2]), "-")
	isPinCut := hasPin && len(pin) != letters.EncodedLen(pinBytes)
	if len(coded) != letters.EncodedLen(len(c.secret)+checkBytes) || isPinCut {
		return c, errors.New("the code was cut or is too long: it ends with 32 letters and digits, and often a dash and 24 more")
	}
	c.pin = pin
	secret, _ := letters.DecodeString(coded) // after an error the checksum differs
	c.Address = net.JoinHostPort(parts[0], parts[1])
	copy(c.secret[:], secret)
	if !strings.EqualFold(c.Text(), text) {
		return Code{}, errors.New("a character of the code is wrong")
	}
	return c, nil
}
