package sitekey

import (
	"fmt"
	"strings"

	"cistern/gossip/base/atomicfile"
)

// MaxKeys is the maximum number of keys in a key file. During a key rotation the file holds two.
const MaxKeys = 4

// Load returns the newest key in a key file. It returns the same errors as [LoadAll].
func Load(path string) (Key, error) {
	keys, err := LoadAll(path)
	if err != nil {
		return Key{}, err
	}
	return keys[0], nil
}

// LoadAll returns all keys in a key file, newest first. There is always at least one.
//
// It fails if the file is malformed or other users can read it. Other errors come from the file system, such
// as fs.ErrNotExist.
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

// parseAll parses text that has one key per line.
func parseAll(text string) (keys []Key, err error) {
	for line := range strings.Lines(strings.TrimSpace(text)) {
		k, err := Parse(line)
		if err != nil {
			return nil, err
		}
		keys = append(keys, k)
	}
	if len(keys) == 0 || len(keys) > MaxKeys {
		return nil, fmt.Errorf("found %d keys, want 1 to %d, one per line", len(keys), MaxKeys)
	}
	return keys, nil
}

// Add generates a key and adds it to a key file as the newest one. A gateway can connect to any gateway with
// which it shares a key.
//
// Add fails if the file already holds MaxKeys keys. Other errors come from [LoadAll] or the file system.
func Add(path string) (added Key, err error) {
	keys, err := LoadAll(path)
	if err == nil && len(keys) == MaxKeys {
		err = fmt.Errorf("site key: %s already has %d keys; remove the old ones first", path, MaxKeys)
	}
	if err == nil {
		added, err = Generate()
	}
	if err != nil {
		return Key{}, err
	}
	return added, replace(path, append([]Key{added}, keys...))
}

// Drop removes all but the newest key from a key file. It returns the newest key and the number of keys
// removed, or zero values if the file has only one key. Errors come from [LoadAll] or the file system.
func Drop(path string) (newest Key, dropped int, err error) {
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

// Save atomically writes the key to a new file with mode 0600. It never overwrites a file, because a lost key
// has to be replaced on every gateway. The error wraps fs.ErrExist if the file exists; other errors come from
// the file system.
func (k Key) Save(path string) error { return format.Create(path, k.encode()) }
