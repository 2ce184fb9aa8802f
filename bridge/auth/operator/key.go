package operator

import (
	"cmp"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"unicode"

	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/keyfile"
)

var (
	privateFormat = keyfile.Format{Name: "operator's key", Prefix: "cistern-operator-key-1:", Bytes: ed25519.SeedSize}
	publicFormat  = keyfile.Format{Name: "public key of an operator", Prefix: "cistern-operator-1:", Bytes: ed25519.PublicKeySize}
)

// maxNameBytes is the maximum length of an operator's name.
const maxNameBytes = 64

// Key is an operator's private key. It is redacted in fmt and JSON output; only [Key.Save] writes it out.
type Key struct {
	private ed25519.PrivateKey
	name    string
}

// Generate returns a new key. The name identifies the operator in logs and may be empty. Generate returns an
// error if the name is too long or contains spaces or unprintable characters.
func Generate(name string) (*Key, error) {
	if err := checkName(name); err != nil {
		return nil, err
	}
	_, private, err := ed25519.GenerateKey(rand.Reader)
	return &Key{private, name}, err
}

func checkName(name string) error {
	if len(name) > maxNameBytes || strings.ContainsFunc(name, func(r rune) bool { return unicode.IsSpace(r) || !unicode.IsPrint(r) }) {
		return fmt.Errorf("operator name %q: must be at most %d bytes long and contain no spaces", name, maxNameBytes)
	}
	return nil
}

// Load reads a key file. It returns an error if the file is malformed or other users can read it. Other
// errors, such as [fs.ErrNotExist], come from the file system.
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

// DefaultPath returns the path of this user's key file, and whether the environment variable
// CISTERN_OPERATOR_KEY names it.
func DefaultPath() (path string, named bool) {
	if path := os.Getenv("CISTERN_OPERATOR_KEY"); path != "" {
		return path, true
	}
	dir, err := os.UserConfigDir()
	if err != nil {
		return "operator.key", false // a service or container without a home directory
	}
	return filepath.Join(dir, "cistern", "operator.key"), false
}

// LoadOrCreate is like [Load], but if the file does not exist, it saves a new key there, named after this user and host.
func LoadOrCreate(path string) (*Key, error) {
	k, err := Load(path)
	if !errors.Is(err, fs.ErrNotExist) {
		return k, err
	}
	host, _ := os.Hostname()
	if k, err = Generate(cmp.Or(os.Getenv("USER"), "operator") + "@" + host); err != nil {
		return nil, err
	}
	if err := atomicfile.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return nil, err
	}
	return k, k.Save(path)
}

// Save atomically writes the key to a new file with mode 0600. It returns [fs.ErrExist] if the file already
// exists. Other errors come from the file system.
func (k *Key) Save(path string) error {
	return privateFormat.Create(path, strings.TrimSpace(privateFormat.Encode(k.private.Seed())+" "+k.name)+"\n")
}

// Format implements [fmt.Formatter]. It prints a placeholder for every verb.
func (*Key) Format(s fmt.State, _ rune) { fmt.Fprint(s, "[operator's key]") }

// MarshalText returns a placeholder, which keeps the key out of JSON logs. It never fails.
func (*Key) MarshalText() ([]byte, error) { return []byte("[operator's key]"), nil }

// Public returns the public key.
func (k *Key) Public() PublicKey {
	return PublicKey{[ed25519.PublicKeySize]byte(k.private.Public().(ed25519.PublicKey)), k.name}
}

// Sign signs a message. The context identifies the purpose of the signature, and the same context must be
// passed to [PublicKeys.Verify].
func (k *Key) Sign(context string, message []byte) (signature string) {
	s, err := k.private.Sign(nil, message, &ed25519.Options{Context: context})
	if err != nil {
		panic("operator: " + err.Error()) // unreachable: contexts are constants shorter than 256 bytes
	}
	return k.Public().ID() + "." + base64.RawURLEncoding.EncodeToString(s)
}

// PublicKey is the public key of an operator.
type PublicKey struct {
	key  [ed25519.PublicKeySize]byte
	Name string // the operator's name; may be empty
}

// ParsePublic parses a public key in the format of [PublicKey.String]. It returns an error if the line is
// malformed or holds a private key.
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

// String returns the public key in the format of the operators option in [site].
func (p PublicKey) String() string {
	return strings.TrimSpace(publicFormat.Encode(p.key[:]) + " " + p.Name)
}

// idBytes is the number of leading bytes of a public key that make up its ID.
const idBytes = 6

// ID returns a short identifier for the key, for use in logs and signatures.
func (p PublicKey) ID() string { return base64.RawURLEncoding.EncodeToString(p.key[:idBytes]) }

// Label returns the operator's name and the key's ID, for logs and errors.
func (p PublicKey) Label() string { return strings.TrimSpace(p.Name + " " + p.ID()) }

// PublicKeys holds the public keys of all of a site's operators.
type PublicKeys []PublicKey

// ParseAll parses the public keys from a local config. It returns the first error from [ParsePublic].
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

// ErrSignature means that a signature is missing or was not made by a configured operator.
var ErrSignature = errors.New("not signed by an operator of this site")

// Verify returns the public key that made a signature. It returns [ErrSignature] if none of the keys did.
func (k PublicKeys) Verify(context string, message []byte, signature string) (PublicKey, error) {
	id, encoded, _ := strings.Cut(signature, ".")
	s, err := base64.RawURLEncoding.DecodeString(encoded)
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
