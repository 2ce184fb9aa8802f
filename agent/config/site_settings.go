package config

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
)

// ownKeys are the keys and tables that belong to one gateway, so the site's settings can't have them.
var ownKeys = []string{"gateway", "site", "board", "machine", internalTable, "status.socket", "kafka.advertise", "uplink.mqtt.client_id"}

// settingsName stands for the file of the site's settings in errors.
const settingsName = "the site's settings"

// WithSettings reads the files of c again, and a file with the settings of the site. These override the keys of
// the other files. A stream in the settings overrides keys of the stream with its name; other lists of tables
// replace those of the other files. If settings is "", WithSettings only reads the files again.
func (c *Config) WithSettings(settings string) (Config, error) {
	next, err := load(c.from.file, c.from.overlay, settings)
	next.Gateway.Data = c.Gateway.Data // the flag --data may have set it
	all, _ := errors.AsType[Errors](err)
	for _, e := range all {
		if e.File == settings || e.File == "" {
			e.File, e.Line, e.Column = settingsName, 0, 0
		}
	}
	return next, err
}

// MoveFiles replaces the folder from by to in the paths of all files that c names.
func (c *Config) MoveFiles(from, to string) {
	for _, f := range c.files() {
		if filepath.Dir(*f.path) == from {
			*f.path = filepath.Join(to, filepath.Base(*f.path))
		}
	}
}

// IsFileKey reports whether a key, such as mqtt.acl_file, names a file.
func IsFileKey(key string) bool { return strings.HasSuffix(key, "_file") }

// addSettings adds the site's settings to the values of the other files. It reports keys that belong to one gateway.
func (d *document) addSettings(in input, settings map[string]any, others []map[string]any) {
	at := positions(in)
	site, _ := settings["site"].(map[string]any)
	isOnlyAddress := len(site) == 1 && site["address"] != nil // the one key of [site] that is for the whole site
	for _, key := range ownKeys {
		if place, ok := at[key]; ok && (key != "site" || !isOnlyAddress) {
			d.at[key] = place
			d.fail(key, "set it in the configuration file of each gateway", "belongs to one gateway, and can't be set for the site")
		}
	}
	if merged, numbers := mergeStreams(settings["stream"], others); merged != nil {
		settings["stream"] = merged
		at = renumber(at, "stream", numbers)
	}
	for path := range at {
		if list, isEntry := strings.CutSuffix(path, "[0]"); isEntry && list != "stream" {
			maps.DeleteFunc(d.at, func(old string, _ position) bool { return strings.HasPrefix(old, list+"[") })
		}
	}
	maps.Copy(d.at, at)
}

// mergeStreams returns the streams of the other files with the keys of the site's settings. numbers has the new number of
// each stream in the settings. mergeStreams returns nil if the settings have no valid list of streams.
func mergeStreams(settings any, others []map[string]any) (merged []any, numbers []int) {
	list, _ := settings.([]any)
	if len(list) == 0 {
		return nil, nil
	}
	for _, file := range others {
		if streams, ok := file["stream"].([]any); ok {
			merged = slices.Clone(streams)
		}
	}
	for _, entry := range list {
		stream, _ := entry.(map[string]any)
		same := func(other any) bool {
			o, ok := other.(map[string]any)
			return ok && stream != nil && o["name"] == stream["name"]
		}
		i := slices.IndexFunc(merged, same)
		if i < 0 {
			i = len(merged)
			merged = append(merged, entry)
		} else {
			both := maps.Clone(merged[i].(map[string]any))
			maps.Copy(both, stream)
			merged[i] = both
		}
		numbers = append(numbers, i)
	}
	return merged, numbers
}

// renumber returns at with other numbers for the entries of a list.
func renumber(at map[string]position, list string, numbers []int) map[string]position {
	moved := map[string]position{}
	for path, place := range at {
		for from, to := range numbers {
			entry := fmt.Sprintf("%s[%d]", list, from)
			if rest, ok := strings.CutPrefix(path, entry); ok {
				path = fmt.Sprintf("%s[%d]%s", list, to, rest)
				break
			}
		}
		moved[path] = place
	}
	return moved
}
