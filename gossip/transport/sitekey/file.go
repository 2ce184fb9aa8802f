package sitekey

import (
	"fmt"
	"strings"

	"cistern/gossip/base/atomicfile"
)

// KeysMax limits the keys of a file. While a site changes its key, the file has two.
const KeysMax = 4

// Load reads the newest key of a file. It refuses files that other users can read.
func Load(path string) (Key, error) {
	keys, err := LoadAll(path)
	if err != nil {
		return Key{}, err
	}
	return keys[0], nil
}

// LoadAll reads all keys of a file, the newest first. There is at least one.
func LoadAll(path string) ([]Key, error) {
	text, err := format.Read(path)
	if err != nil {
		return nil, err
	}
	keys, err := parseAll(text)
	if err != nil {
		return nil, fmt.Errorf("site key: %s: %w", path, err)
	}
	return keys, nil
}

// parseAll reads a text with one key in each line.
func parseAll(text string) (keys []Key, err error) {
	for line := range strings.Lines(strings.TrimSpace(text)) {
		k, err := Parse(line)
		if err != nil {
			return nil, err
		}
		keys = append(keys, k)
	}
	if len(keys) == 0 || len(keys) > KeysMax {
		return nil, fmt.Errorf("%d keys, one a line; allowed are 1 to %d", len(keys), KeysMax)
	}
	return keys, nil
}

// Add generates a key and adds it to a file, as the newest one. A gateway can connect to all gateways that have one of
// its keys.
func Add(path string) (added Key, err error) {
	keys, err := LoadAll(path)
	if err == nil && len(keys) == KeysMax {
		err = fmt.Errorf("site key: %s has %d keys already; remove the old ones first", path, KeysMax)
	}
	if err == nil {
		added, err = Generate()
	}
	if err != nil {
		return Key{}, err
	}
	return added, replace(path, append([]Key{added}, keys...))
}

// Drop removes all keys but the newest from a file. It returns the newest key and the number of removed ones. If the file
// has only one key, both are zero.
func Drop(path string) (kept Key, dropped int, err error) {
	keys, err := LoadAll(path)
	if err != nil || len(keys) == 1 {
		return Key{}, 0, err
	}
	return keys[0], len(keys) - 1, replace(path, keys[:1])
}

func replace(path string, keys []Key) error {
	var text strings.Builder
	for _, k := range keys {
		text.WriteString(k.encode())
	}
	if err := atomicfile.WriteBytes(path, []byte(text.String())); err != nil {
		return fmt.Errorf("site key: %w", err)
	}
	return nil
}

// Save writes the key to a new file with mode 0600, atomically. It does not overwrite a file, since a lost key has to be
// replaced on every gateway.
func (k Key) Save(path string) error { return format.Create(path, k.encode()) }
