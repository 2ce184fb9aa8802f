package update

import (
	"crypto"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha512"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"cistern/gossip/keyfile"
	"cistern/gossip/textfile"
)

// Names of files.
const (
	PrivateFile     = "update.key"
	PublicFile      = "update.pub"
	SignatureSuffix = ".sig" // behind the name of a package
)

var (
	privateFormat   = keyfile.Format{Name: "key for updates", Prefix: "cistern-update-key-1:", Bytes: ed25519.SeedSize}
	publicFormat    = keyfile.Format{Name: "public key for updates", Prefix: "cistern-update-pub-1:", Bytes: ed25519.PublicKeySize}
	signatureFormat = keyfile.Format{Name: "signature of an update", Prefix: "cistern-update-sig-1:", Bytes: ed25519.SignatureSize}

	// signing is Ed25519ph (RFC 8032), which does not need the whole package in memory.
	signing = &ed25519.Options{Hash: crypto.SHA512, Context: "cistern update"}
)

// textBytesMax limits a file with public keys or a signature.
const textBytesMax = 4096

// ErrSignature means that no key of the gateway matches a package and its signature.
var ErrSignature = errors.New("the package was changed, or not signed with a key that this gateway trusts")

// WriteKeys makes PrivateFile and PublicFile in a folder. It does not replace existing keys.
func WriteKeys(dir string) error {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return err
	}
	if _, err := os.Lstat(filepath.Join(dir, PublicFile)); err == nil {
		return fmt.Errorf("%s exists and was not changed: %w", filepath.Join(dir, PublicFile), fs.ErrExist)
	}
	if err := privateFormat.Create(filepath.Join(dir, PrivateFile), privateFormat.Encode(private.Seed())+"\n"); err != nil {
		return err
	}
	return publicFormat.Create(filepath.Join(dir, PublicFile), publicFormat.Encode(public)+"\n")
}

// Sign returns the signature of a file, as one line without a line break.
func Sign(path, privateFile string) (string, error) {
	text, err := privateFormat.Read(privateFile)
	if err != nil {
		return "", err
	}
	seed, err := privateFormat.Decode(text)
	if err != nil {
		return "", fmt.Errorf("%s: %w", privateFile, err)
	}
	sum, err := hashFile(path)
	if err != nil {
		return "", err
	}
	signature, err := ed25519.NewKeyFromSeed(seed).Sign(nil, sum, signing)
	return signatureFormat.Encode(signature), err
}

// ReadSignature returns the signature that lies beside a file.
func ReadSignature(path string) (string, error) {
	text, err := textfile.Read(path+SignatureSuffix, textBytesMax)
	return strings.TrimSpace(string(textfile.Plain(text))), err
}

// PublicKeys are the keys that a gateway trusts. It has two while the key is changed.
type PublicKeys []ed25519.PublicKey

// ReadPublicKeys reads a file with one public key a line.
func ReadPublicKeys(path string) (keys PublicKeys, err error) {
	text, err := textfile.Read(path, textBytesMax)
	if err != nil {
		return nil, err
	}
	for line := range strings.FieldsSeq(string(textfile.Plain(text))) {
		key, err := publicFormat.Decode(line)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		keys = append(keys, key)
	}
	return keys, nil
}

// Verify returns ErrSignature unless one of the keys has signed a file.
func (keys PublicKeys) Verify(path, signature string) error {
	decoded, err := signatureFormat.Decode(signature)
	if err != nil {
		return err
	}
	sum, err := hashFile(path)
	if err != nil {
		return err
	}
	for _, key := range keys {
		if ed25519.VerifyWithOptions(key, sum, decoded, signing) == nil {
			return nil
		}
	}
	return ErrSignature
}

func hashFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	h := sha512.New()
	_, err = io.Copy(h, f)
	return h.Sum(nil), err
}
