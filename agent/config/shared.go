package config

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"cistern/bridge/auth/certs"
	"cistern/gossip/base/textfile"
)

// maxSharedFileBytes is more than any option allows for its file.
const maxSharedFileBytes = 32 << 20

// Dir returns the directory that contains the config file.
func (c *Config) Dir() string { return filepath.Dir(c.from.File) }

// Shared reads from disk the files that another gateway of the site needs: the text of the local config
// without its overlay, and the files it references, keyed by their paths as written. It omits the key of a
// certificate that belongs to this gateway alone. It returns an error if the configuration on disk is no longer valid.
func (c *Config) Shared() (text []byte, files map[string][]byte, err error) {
	if _, err := c.from.Effective(); err != nil {
		return nil, nil, err
	}
	inputs, err := readInputs(c.from.File)
	if err != nil {
		return nil, nil, err
	}
	shared, _ := read(inputs...) // it may be incomplete without the overlay
	if !shared.IsSite() {
		return nil, nil, fmt.Errorf("other gateways get %s, and it has no key_file in [site]: move [site] there", MainFile)
	}
	files = map[string][]byte{}
	for _, f := range shared.files() {
		path := *f.path
		if !filepath.IsAbs(path) {
			path = filepath.Join(c.Dir(), path)
		}
		content, err := textfile.Read(path, maxSharedFileBytes)
		if errors.Is(err, fs.ErrNotExist) {
			continue // the overlay names another file
		}
		if err != nil {
			return nil, nil, fmt.Errorf("%s: %w", f.key, err)
		}
		files[*f.path] = content
	}
	for _, pair := range shared.KeyPairs() {
		if chain := certs.ParseCertificates(files[pair.CertFile]); len(chain) > 0 && certs.IsOfOneGateway(chain[0]) {
			delete(files, pair.KeyFile)
		}
	}
	return inputs[0].text, files, nil
}

// KeyPair has the paths of a certificate and its key.
type KeyPair struct {
	CertFile, KeyFile string
}

// KeyPairs returns each certificate that c references together with a key, once.
func (c *Config) KeyPairs() (all []KeyPair) {
	values := c.values()
	for _, f := range c.files() {
		table, isCert := strings.CutSuffix(f.key, ".cert_file")
		if !isCert {
			continue
		}
		if pair := (KeyPair{*f.path, values[table+".key_file"].String()}); pair.KeyFile != "" && !slices.Contains(all, pair) {
			all = append(all, pair)
		}
	}
	return all
}
