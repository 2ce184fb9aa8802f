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

// Names of files. All have the formats of OpenSSH: see ssh-keygen(1).
const (
	PrivateFile     = "upgrade.key" // a private key
	PublicFile      = "upgrade.pub" // an "allowed signers" file
	SignatureSuffix = ".sig"        // behind the name of a package; an armored signature, as in PROTOCOL.sshsig
)

// Namespace is that of a signature that lets any gateway install a package, unless it has a newer one.
const Namespace = "cistern-upgrade"

// DowngradeNamespace returns that of a signature that lets a package replace one Package.Installation, whatever its version.
func DowngradeNamespace(installation string) string { return downgradePrefix + installation }

const downgradePrefix = "cistern-downgrade-"

// principal is the signer's name in a new PublicFile. Gateways accept any.
const principal = "cistern"

// keyFile is only for reading and creating key files: it rejects those that others can read.
var keyFile = keyfile.Format{Name: "key for updates"}

// maxTextBytes limits a file with public keys or a signature.
const maxTextBytes = 16 << 10

// ErrSignature means that no key of the gateway matches a package and its signature.
var ErrSignature = errors.New("the package was changed, or not signed with a key that this gateway trusts")

// WriteKeys makes PrivateFile and PublicFile in a directory, with an Ed25519 key. If one exists, it returns fs.ErrExist.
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

// ReadSigner reads a private key without a passphrase. A missing file is fs.ErrNotExist.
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
		return nil, fmt.Errorf("%s is not an SSH private key (%w): `cistern upgrade keygen` makes one", file, err)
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

// ReadSignature returns the signature that lies beside a file.
func ReadSignature(file string) (string, error) {
	text, err := textfile.Read(file+SignatureSuffix, maxTextBytes)
	return string(text), err
}

// PublicKeys are the keys that a gateway trusts. It has two while the key is changed.
type PublicKeys []allowedSigner

type allowedSigner struct {
	key        ssh.PublicKey
	namespaces []string // patterns; nil for all
}

// ReadPublicKeys is ParsePublicKeys for a file.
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

// ParsePublicKeys reads the text of an allowed signers file with this name. Of the options it knows only namespaces, without
// negation. Any other is an error, since it may restrict its key.
func ParsePublicKeys(name string, text []byte) (keys PublicKeys, err error) {
	for i, line := range strings.Split(string(textfile.Plain(text)), "\n") {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		key, _, options, _, err := ssh.ParseAuthorizedKey([]byte(principals.ReplaceAllString(line, "")))
		if err != nil {
			return nil, fmt.Errorf("%s:%d: not a name and an SSH public key, such as \"%s ssh-ed25519 AAAA...\": `cistern upgrade keygen` makes such a file",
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
		return nil, fmt.Errorf("%s has no key: `cistern upgrade keygen` makes one", name)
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

// Verify returns the namespace in which one of the keys has signed a file. The caller has to check that. Without such a key the
// error is ErrSignature.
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
