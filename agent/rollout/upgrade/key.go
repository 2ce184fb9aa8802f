package upgrade

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/hiddeco/sshsig"
	"golang.org/x/crypto/ssh"

	"cistern/gossip/base/keyfile"
	"cistern/gossip/base/textfile"
)

// File names. All of these files use OpenSSH formats; see ssh-keygen(1).
const (
	PrivateFile     = "upgrade.key" // a private key
	PublicFile      = "upgrade.pub" // an "allowed signers" file
	SignatureSuffix = ".sig"        // appended to a package's name; an armored signature, as in PROTOCOL.sshsig
)

// Namespace is the signature namespace that lets any gateway install a package, unless it already has a newer
// one.
const Namespace = "cistern-upgrade"

// DowngradeNamespace returns the signature namespace that lets a package of any version replace one
// Package.Installation.
func DowngradeNamespace(installation string) string { return downgradePrefix + installation }

const downgradePrefix = "cistern-downgrade-"

// principal is the signer's name in a new PublicFile. Gateways accept any name.
const principal = "cistern"

// keyFile is only used to read and create key files. It rejects files that other users can read.
var keyFile = keyfile.Format{Name: "key for upgrades"}

// maxTextBytes limits the size of a public key or signature file.
const maxTextBytes = 16 << 10

// ErrSignature means that none of the gateway's keys verifies a package's signature.
var ErrSignature = errors.New("the package was changed, or not signed with a key that this gateway trusts")

// WriteKeys generates an Ed25519 key and writes PrivateFile and PublicFile to dir. It returns [fs.ErrExist]
// if either exists.
func WriteKeys(dir string) error {
	if _, err := os.Lstat(filepath.Join(dir, PublicFile)); err == nil {
		return fmt.Errorf("%s exists and was not changed: %w", filepath.Join(dir, PublicFile), fs.ErrExist)
	}
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return err
	}
	sshPublic, err := ssh.NewPublicKey(public)
	if err != nil {
		return err
	}
	block, err := ssh.MarshalPrivateKey(private, "signs packages of Cistern")
	if err != nil {
		return err
	}
	if err := keyFile.Create(filepath.Join(dir, PrivateFile), string(pem.EncodeToMemory(block))); err != nil {
		return err
	}
	return keyFile.Create(filepath.Join(dir, PublicFile), principal+" "+string(ssh.MarshalAuthorizedKey(sshPublic)))
}

// Signer is a private key.
type Signer struct{ key ssh.Signer }

// ReadSigner reads a private key that has no passphrase. It returns [fs.ErrNotExist] if the file is missing.
func ReadSigner(file string) (*Signer, error) {
	text, err := keyFile.Read(file)
	if err != nil {
		return nil, err
	}
	key, err := ssh.ParsePrivateKey([]byte(text))
	if _, ok := errors.AsType[*ssh.PassphraseMissingError](err); ok {
		return nil, fmt.Errorf("%s has a passphrase: sign the package with `ssh-keygen -Y sign -n %s -f %[1]s FILE`", file, Namespace)
	}
	if err != nil {
		return nil, fmt.Errorf("%s is not an SSH private key (%w): `cistern upgrade keygen` creates one", file, err)
	}
	return &Signer{key}, nil
}

// Sign returns the signature of a file, as `ssh-keygen -Y sign` writes it.
func (s *Signer) Sign(file, namespace string) (string, error) {
	f, err := os.Open(file)
	if err != nil {
		return "", err
	}
	defer f.Close()
	signature, err := sshsig.Sign(f, s.key, sshsig.HashSHA512, namespace)
	if err != nil {
		return "", err
	}
	return string(sshsig.Armor(signature)), nil
}

// ReadSignature returns the signature stored next to file.
func ReadSignature(file string) (string, error) {
	text, err := textfile.Read(file+SignatureSuffix, maxTextBytes)
	return string(text), err
}

// PublicKeys are the keys that a gateway trusts. There are two during a key rotation.
type PublicKeys []allowedSigner

type allowedSigner struct {
	key        ssh.PublicKey
	namespaces []string // patterns; nil for all
}

// ReadPublicKeys is like ParsePublicKeys but reads from a file.
func ReadPublicKeys(file string) (PublicKeys, error) {
	text, err := textfile.Read(file, maxTextBytes)
	if err != nil {
		return nil, err
	}
	return ParsePublicKeys(file, text)
}

// Parts of a line in an allowed signers file.
var (
	principals       = regexp.MustCompile(`^(?:"[^"]*"|\S+)\s+`)
	namespacesOption = regexp.MustCompile(`^(?i:namespaces)="([\w.@*?,-]+)"$`)
)

// ParsePublicKeys parses the text of an allowed signers file. name is used in errors. The only supported
// option is namespaces, without negation. Any other option is an error, since it may restrict its key.
func ParsePublicKeys(name string, text []byte) (keys PublicKeys, err error) {
	for i, line := range strings.Split(string(textfile.Plain(text)), "\n") {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		key, _, options, _, err := ssh.ParseAuthorizedKey([]byte(principals.ReplaceAllString(line, "")))
		if err != nil {
			return nil, fmt.Errorf("%s:%d: not a name and an SSH public key, such as \"%s ssh-ed25519 AAAA...\": `cistern upgrade keygen` creates such a file",
				name, i+1, principal)
		}
		signer := allowedSigner{key: key}
		for _, option := range options {
			m := namespacesOption.FindStringSubmatch(option)
			if m == nil || signer.namespaces != nil {
				return nil, fmt.Errorf("%s:%d: the option %.40q is not supported: remove it", name, i+1, option)
			}
			signer.namespaces = strings.Split(m[1], ",")
		}
		keys = append(keys, signer)
	}
	if len(keys) == 0 {
		return nil, fmt.Errorf("%s has no key: `cistern upgrade keygen` creates one", name)
	}
	return keys, nil
}

func (s *allowedSigner) allows(signature *sshsig.Signature) bool {
	matches := func(pattern string) bool {
		ok, _ := path.Match(pattern, signature.Namespace) // namespacesOption admits only valid patterns
		return ok
	}
	isSigner := bytes.Equal(s.key.Marshal(), signature.PublicKey.Marshal())
	return isSigner && (s.namespaces == nil || slices.ContainsFunc(s.namespaces, matches))
}

// Verify checks that one of keys signed file and returns the signature's namespace, which the caller must
// check. It returns [ErrSignature] if none did.
func (keys PublicKeys) Verify(file, armored string) (namespace string, err error) {
	signature, err := sshsig.Unarmor([]byte(armored))
	if err != nil {
		return "", errors.New("not a signature in the format of `ssh-keygen -Y sign`: sign the package again with `cistern upgrade sign`")
	}
	i := slices.IndexFunc(keys, func(s allowedSigner) bool { return s.allows(signature) })
	if i < 0 {
		return "", ErrSignature
	}
	f, err := os.Open(file)
	if err != nil {
		return "", err
	}
	defer f.Close()
	if err := sshsig.Verify(f, signature, keys[i].key, signature.HashAlgorithm, signature.Namespace); err != nil {
		if _, ok := errors.AsType[*fs.PathError](err); ok {
			return "", err
		}
		return "", ErrSignature
	}
	return signature.Namespace, nil
}
