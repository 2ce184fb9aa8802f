package operator

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
	"unicode"

	"cistern/gossip/base/keyfile"
)

var (
	privateFormat = keyfile.Format{Name: "operator's key", Prefix: "cistern-operator-key-1:", Bytes: ed25519.SeedSize}
	publicFormat  = keyfile.Format{Name: "public key of an operator", Prefix: "cistern-operator-1:", Bytes: ed25519.PublicKeySize}
)

// maxNameBytes limits the name of an operator.
const maxNameBytes = 64

// Key is the secret key of an operator. fmt and JSON print a placeholder instead of it; only Save writes it.
type Key struct {
	private ed25519.PrivateKey
	name    string
}

// Generate returns a new key. The name tells operators apart in logs. It may be empty.
func Generate(name string) (*Key, error) {
	if err := checkName(name); err != nil {
		return nil, err
	}
	_, private, err := ed25519.GenerateKey(rand.Reader)
	return &Key{private, name}, err
}

func checkName(name string) error {
	if len(name) > maxNameBytes || strings.ContainsFunc(name, func(r rune) bool { return unicode.IsSpace(r) || !unicode.IsPrint(r) }) {
		return fmt.Errorf("the operator's name %q: at most %d bytes are allowed, and no spaces", name, maxNameBytes)
	}
	return nil
}

// Load reads a key file. It refuses files that other users can read.
func Load(path string) (*Key, error) {
	text, err := privateFormat.Read(path)
	if err != nil {
		return nil, err
	}
	line, name, _ := strings.Cut(strings.TrimSpace(text), " ")
	seed, err := privateFormat.Decode(line)
	if err != nil {
		return nil, fmt.Errorf("operator's key: %s: %w", path, err)
	}
	return &Key{ed25519.NewKeyFromSeed(seed), name}, checkName(name)
}

// Save writes the key to a new file with mode 0600, atomically. It does not overwrite a file.
func (k *Key) Save(path string) error {
	return privateFormat.Create(path, strings.TrimSpace(privateFormat.Encode(k.private.Seed())+" "+k.name)+"\n")
}

// Format prints a placeholder, for every verb of fmt.
func (*Key) Format(s fmt.State, _ rune) { fmt.Fprint(s, "[operator's key]") }

// MarshalText returns a placeholder, for JSON logs.
func (*Key) MarshalText() ([]byte, error) { return []byte("[operator's key]"), nil }

// Public returns the public key.
func (k *Key) Public() PublicKey {
	return PublicKey{[ed25519.PublicKeySize]byte(k.private.Public().(ed25519.PublicKey)), k.name}
}

// Sign signs a message. The context names the purpose, and has to be the same in Verify.
func (k *Key) Sign(context string, message []byte) (signature string) {
	s, err := k.private.Sign(nil, message, &ed25519.Options{Context: context})
	if err != nil {
		panic("operator: " + err.Error()) // not reached: contexts are constants with less than 256 bytes
	}
	return k.Public().ID() + "." + base64.RawURLEncoding.EncodeToString(s)
}

// PublicKey is the public key of an operator.
type PublicKey struct {
	key  [ed25519.PublicKeySize]byte
	Name string // of the operator; may be empty
}

// ParsePublic reads a public key as String returns it.
func ParsePublic(line string) (PublicKey, error) {
	line, name, _ := strings.Cut(strings.TrimSpace(line), " ")
	if strings.HasPrefix(line, privateFormat.Prefix) {
		return PublicKey{}, errors.New("this is an operator's secret key, which does not belong here; `cistern operator` prints the public one")
	}
	b, err := publicFormat.Decode(line)
	if err != nil {
		return PublicKey{}, err
	}
	return PublicKey{[ed25519.PublicKeySize]byte(b), name}, checkName(name)
}

// String returns the public key as a line for operators in [site].
func (p PublicKey) String() string {
	return strings.TrimSpace(publicFormat.Encode(p.key[:]) + " " + p.Name)
}

// idBytes is the length of the part of a public key that its ID has.
const idBytes = 6

// ID returns a short name of the key, for logs and signatures.
func (p PublicKey) ID() string { return base64.RawURLEncoding.EncodeToString(p.key[:idBytes]) }

// Label returns the operator's name and the key's ID, for logs and errors.
func (p PublicKey) Label() string { return strings.TrimSpace(p.Name + " " + p.ID()) }

// PublicKeys are the keys of all operators of a site.
type PublicKeys []PublicKey

// ParseAll reads the public keys of a configuration.
func ParseAll(lines []string) (all PublicKeys, err error) {
	for _, line := range lines {
		p, err := ParsePublic(line)
		if err != nil {
			return nil, err
		}
		all = append(all, p)
	}
	return all, nil
}

// ErrSignature means that no operator of the configuration has made a signature.
var ErrSignature = errors.New("not signed by an operator of this site")

// Verify returns the public key that matches a signature, or ErrSignature.
func (k PublicKeys) Verify(context string, message []byte, signature string) (PublicKey, error) {
	id, coded, _ := strings.Cut(signature, ".")
	s, err := base64.RawURLEncoding.DecodeString(coded)
	if err != nil {
		return PublicKey{}, ErrSignature
	}
	for _, p := range k {
		if p.ID() == id && ed25519.VerifyWithOptions(p.key[:], message, s, &ed25519.Options{Context: context}) == nil {
			return p, nil
		}
	}
	return PublicKey{}, ErrSignature
}
