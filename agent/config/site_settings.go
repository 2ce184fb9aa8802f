package config

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"

	"cistern/agent/config/configdata"
)

// SiteConfigName stands for the file of the site config in errors.
const SiteConfigName = "site config"

// The site config in a data directory. Each of the two directories has SiteConfigFile, and the files that it names.
const (
	SiteConfigDir      = "settings"     // in effect
	CommittedConfigDir = "settings.old" // exists during a rollout, and has the config to which the gateway would roll back
	SiteConfigFile     = configdata.TextFile
)

// Words that only the site config has.
const (
	// IgnoreLocalKey lists options and tables of the local config that don't apply, such as "mqtt.acl_file" or
	// "stream.alarms.retention". They get their defaults, unless the site config sets them.
	IgnoreLocalKey = "ignore_local"
	// LocalFilePrefix begins a path that starts at each gateway's local config. Other paths name files of the site config.
	LocalFilePrefix = "local:"
)

// CommittedSiteConfig returns the path of the site config that a gateway starts with, or "" if it has none.
func CommittedSiteConfig(data string) (string, error) {
	for _, dir := range []string{CommittedConfigDir, SiteConfigDir} {
		file := filepath.Join(data, dir, SiteConfigFile)
		switch _, err := os.Stat(file); {
		case err == nil:
			return file, nil
		case !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR):
			return "", fmt.Errorf("can't read the site config, which overrides the local one: %w", err)
		}
	}
	return "", nil
}

// Ignored returns the options in the stored site config that this version does not know. They are no errors: a gateway that does
// not start could never get a corrected site config.
func (c *Config) Ignored() []string { return c.ignored }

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

// ignoreLocal removes the options in the site config's IgnoreLocalKey from the layers of the local config.
func (d *document) ignoreLocal(site *layer, local []layer) {
	list, isList := site.values[IgnoreLocalKey].([]any)
	if !isList {
		return // readTable reports any other value
	}
	delete(site.values, IgnoreLocalKey)
	for _, entry := range list {
		path, _ := entry.(string)
		for _, l := range local {
			l.remove(path)
		}
	}
}

// remove removes an option or a table, except for the options that the site config can't have.
func (l layer) remove(path string) {
	table, parent := l.values, ""
	parts := strings.Split(path, ".")
	key := parts[len(parts)-1]
	if streams, _ := table["stream"].([]any); parts[0] == "stream" && len(parts) > 2 {
		i := StreamIndex(streams, strings.Join(parts[1:len(parts)-1], "."))
		if i < 0 || key == "name" {
			return
		}
		table, parent = streams[i].(map[string]any), fmt.Sprintf("stream[%d]", i)
	} else {
		for _, part := range parts[:len(parts)-1] {
			table, _ = table[part].(map[string]any)
			parent = join(parent, part)
		}
	}
	path = join(parent, key)
	inner, isTable := table[key].(map[string]any)
	for name := range inner {
		l.remove(join(path, name))
	}
	if len(inner) > 0 || !isTable && new(Config).ScopeOf(path) != SiteWide {
		return
	}
	delete(table, key)
	delete(l.at, path)
	maps.DeleteFunc(l.at, func(p string, _ position) bool { return strings.HasPrefix(p, path+"[") })
}

// StreamIndex returns the index of a stream in the parsed list [[stream]], or -1.
func StreamIndex(streams []any, name string) int {
	return slices.IndexFunc(streams, func(v any) bool { return name != "" && nameOf(v) == name })
}

// nameOf returns the name in a parsed [[stream]], or "".
func nameOf(stream any) string {
	table, _ := stream.(map[string]any)
	name, _ := table["name"].(string)
	return name
}

// readSiteConfig lets the site config override c. A stream overrides options of the stream with its name. Other lists of tables
// replace those of the local config.
func (d *document) readSiteConfig(site *layer, local []layer, c *Config) {
	if merged, numbers := mergeStreams(site.values["stream"], local); merged != nil {
		site.values["stream"] = merged
		site.at = renumber(site.at, "stream", numbers)
	}
	for path := range site.at {
		if path != "stream" {
			maps.DeleteFunc(d.at, func(old string, _ position) bool { return strings.HasPrefix(old, path+"[") })
		}
	}
	maps.Copy(d.at, site.at)
	next := *c
	d.readTable("", site.values, reflect.ValueOf(&next).Elem())
	for path := range Flatten("", site.values) {
		d.require(next.ScopeOf(path) == SiteWide, path, "set it in the configuration file of each gateway", "belongs to one gateway, and can't be set for the site")
	}
	next.Gateway = c.Gateway // also after that error, the result has to name the right data directory
	*c = next
}

// mergeStreams returns the streams of the other files with the keys of the site's settings. numbers has the new number of
// each stream in the settings. mergeStreams returns nil if the settings have no valid list of streams.
func mergeStreams(settings any, others []layer) (merged []any, numbers []int) {
	list, _ := settings.([]any)
	if len(list) == 0 {
		return nil, nil
	}
	for _, file := range others {
		if streams, ok := file.values["stream"].([]any); ok {
			merged = slices.Clone(streams)
		}
	}
	for _, entry := range list {
		stream, _ := entry.(map[string]any)
		i := StreamIndex(merged, nameOf(entry))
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
