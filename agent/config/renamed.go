package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"cistern/agent/config/configdata"

	"github.com/pelletier/go-toml/v2"
)

// renamedOptions maps the previous path of each renamed option to its current name in the same table. Entries of
// [[stream]] count as the table "stream".
//
// These are not aliases: a user who writes a previous name gets an error that suggests the current one. But a stored
// site config is signed and cannot be rewritten in place, so it is translated whenever it is read.
var renamedOptions = map[string]string{
	"mqtt.connections_max":      "max_connections",
	"mqtt.packet_bytes_max":     "max_packet_bytes",
	"mqtt.keep_alive_max":       "max_keep_alive",
	"site.address":              "virtual_ip",
	"site.replica_lag_max":      "max_replica_lag",
	"stream.commit_latency_max": "max_commit_latency",
}

// renamedValues is like renamedOptions for the values of an option.
var renamedValues = map[string]map[string]string{
	"stream.when_full": {"refuse": "reject"},
}

// genericPath strips the name or index of a stream from the path of an option.
func genericPath(path string) string {
	if strings.HasPrefix(path, "stream.") || strings.HasPrefix(path, "stream[") {
		return "stream" + path[max(0, strings.LastIndexByte(path, '.')):]
	}
	return path
}

// MigrateOption returns the current form of a stored option, such as "stream.alarms.when_full", and of its parsed
// value, which may be nil. Anything that was not renamed is returned unchanged.
func MigrateOption(path string, value any) (string, any) {
	generic := genericPath(path)
	if name, ok := renamedOptions[generic]; ok {
		path = path[:strings.LastIndexByte(path, '.')+1] + name
	}
	if word, ok := value.(string); ok && renamedValues[generic][word] != "" {
		value = renamedValues[generic][word]
	}
	return path, value
}

// MigrateSiteConfig returns the TOML text of a stored site config with the current option names. A text that has no
// previous names, or that does not parse, is returned unchanged.
func MigrateSiteConfig(text string) string {
	var values map[string]any
	if toml.Unmarshal([]byte(text), &values) != nil {
		return text
	}
	changed := false
	for _, r := range findRenamed("", values) {
		delete(r.table, r.oldKey)
		r.table[r.newKey] = r.newValue
		changed = true
	}
	ignored, _ := values[IgnoreLocalKey].([]any)
	for i, entry := range ignored {
		path, _ := entry.(string)
		if current, _ := MigrateOption(path, nil); current != path {
			ignored[i], changed = current, true
		}
	}
	if !changed {
		return text
	}
	migrated, err := toml.Marshal(values)
	if err != nil {
		return text
	}
	return string(migrated)
}

// RejectRenamed returns [configdata.Errors] if the parsed values of a new site config use a previous option
// name or value.
func RejectRenamed(values map[string]any) error {
	var errs configdata.Errors
	for _, r := range findRenamed("", values) {
		e := &configdata.Error{File: SiteConfigName, Key: r.path, Problem: unknownOption, Hint: suggest(r.newKey)}
		if r.newKey == r.oldKey {
			e.Problem, e.Hint = fmt.Sprintf("unknown value %q", r.table[r.oldKey]), suggest(fmt.Sprint(r.newValue))
		}
		errs = append(errs, e)
	}
	if errs == nil {
		return nil
	}
	return errs
}

// renamed is an option that has a previous name or value.
type renamed struct {
	table          map[string]any // holds the option
	path           string
	oldKey, newKey string
	newValue       any
}

// findRenamed searches the parsed table at path, and the tables and streams in it.
func findRenamed(path string, table map[string]any) (found []renamed) {
	for _, key := range slices.Sorted(maps.Keys(table)) {
		option := join(path, key)
		switch v := table[key].(type) {
		case map[string]any:
			found = append(found, findRenamed(option, v)...)
		case []any:
			for _, entry := range v {
				if stream, ok := entry.(map[string]any); ok && option == "stream" {
					found = append(found, findRenamed("stream."+nameOf(stream), stream)...)
				}
			}
		default:
			if newPath, newValue := MigrateOption(option, v); newPath != option || newValue != v {
				_, newKey := split(newPath)
				found = append(found, renamed{table, option, key, newKey, newValue})
			}
		}
	}
	return found
}
