// Package keyfile reads and writes secret keys as text: one key per line, with a prefix that identifies its
// kind, and a checksum.
package keyfile

import (
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/sys"
	"cistern/gossip/base/textfile"
)

// Format describes the text encoding of one kind of key.
type Format struct {
	Name   string // used in error messages, such as "site key"
	Prefix string // starts each line and includes the format version
	Bytes  int    // length of the key
}

const (
	// checkBytes is the length of the checksum that follows the key and catches typos.
	checkBytes = 4
	// maxFileBytes is larger than any valid key file.
	maxFileBytes = 4096
)

// Encode returns the line for a key, without a trailing newline.
func (f *Format) Encode(key []byte) string {
	sum := sha256.Sum256(key)
	return f.Prefix + base64.RawURLEncoding.EncodeToString(append(key[:len(key):len(key)], sum[:checkBytes]...))
}

// Decode parses a line and returns its key. It returns an error if the prefix, the length or the checksum is
// wrong.
func (f *Format) Decode(line string) ([]byte, error) {
	coded, ok := strings.CutPrefix(strings.TrimSpace(line), f.Prefix)
	if !ok {
		return nil, fmt.Errorf("not a %s: it must begin with %q", f.Name, f.Prefix)
	}
	b, err := base64.RawURLEncoding.DecodeString(coded)
	if err != nil || len(b) != f.Bytes+checkBytes {
		return nil, fmt.Errorf("not a %s: it was truncated or modified; copy the whole line again", f.Name)
	}
	sum := sha256.Sum256(b[:f.Bytes])
	if string(sum[:checkBytes]) != string(b[f.Bytes:]) {
		return nil, fmt.Errorf("not a %s: a character is wrong; copy the whole line again", f.Name)
	}
	return b[:f.Bytes], nil
}

// Read returns the contents of a key file. It rejects files that other users can read. Other errors come from
// [textfile.Read], such as [fs.ErrNotExist].
func (f *Format) Read(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", fmt.Errorf("%s: %w", f.Name, err)
	}
	defer file.Close()
	st, err := file.Stat()
	if err != nil {
		return "", fmt.Errorf("%s: %w", f.Name, err)
	}
	switch mode := st.Mode(); {
	case !mode.IsRegular():
		return "", fmt.Errorf("%s: %s is not a file", f.Name, path)
	case sys.IsExposed(st) || mode.Perm()&0o100 != 0:
		return "", fmt.Errorf("%s: %s has mode %04o, %s could have read it; run: %s"+
			" (and create a new key if others had access)", f.Name, path, mode.Perm(), cmp.Or(sys.ExposedTo(st), "others"), sys.ProtectCommand(path))
	}
	b, err := textfile.ReadOpen(file, maxFileBytes)
	if err != nil {
		return "", fmt.Errorf("%s: %w", f.Name, err)
	}
	return string(b), nil
}

// Create atomically writes a new key file with mode 0600. It never overwrites a file, because a lost key has
// to be replaced everywhere, and returns [fs.ErrExist] instead. Other errors come from the file system.
func (f *Format) Create(path, text string) error {
	err := atomicfile.Create(path, func(file *os.File) error {
		_, err := file.WriteString(text)
		return err
	})
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s: %s exists and was not changed: %w", f.Name, path, fs.ErrExist)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", f.Name, err)
	}
	return nil
}
