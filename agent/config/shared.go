package config

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// Dir returns the directory that contains the config file.
func (c *Config) Dir() string { return filepath.Dir(c.from.File) }

// Shared reads from disk the files that another gateway of the site needs: the text of the local config
// without its overlay, and the files it references, keyed by their paths as written. It returns an error if
// the configuration on disk is no longer valid.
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
		content, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue // the overlay names another file
		}
		if err != nil {
			return nil, nil, fmt.Errorf("%s: %w", f.key, err)
		}
		files[*f.path] = content
	}
	return inputs[0].text, files, nil
}
