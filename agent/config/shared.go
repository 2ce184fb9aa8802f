package config

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// Dir returns the folder of the configuration's file.
func (c *Config) Dir() string { return filepath.Dir(c.from.File) }

// Shared returns the files that another gateway of the site needs, as they are on flash now: the text of the configuration
// without the overlay, and the files that it names, by their paths as they are written. It returns an error if the
// configuration has errors by now.
func (c *Config) Shared() (text []byte, files map[string][]byte, err error) {
	if _, err := c.from.Effective(); err != nil {
		return nil, nil, err
	}
	inputs, err := readInputs(c.from.File)
	if err != nil {
		return nil, nil, err
	}
	shared, _ := read(inputs...) // it may need keys of an overlay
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
