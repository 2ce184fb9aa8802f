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

// SiteConfigName is used in errors in place of the site config's file name.
const SiteConfigName = "site config"

// Location of the site config in a data directory. Each of the two directories holds a SiteConfigFile and the
// files it references. The names are part of the on-disk format.
const (
	SiteConfigDir      = "site-config"     // in effect
	CommittedConfigDir = "site-config.old" // exists during a rollout and holds the config to roll back to
	SiteConfigFile     = configdata.TextFile
)

// Keywords that are only valid in the site config.
const (
	// IgnoreLocalKey lists options and tables to ignore in the local config, such as "mqtt.acl_file" or
	// "stream.alarms.retention". They revert to their defaults unless the site config sets them.
	IgnoreLocalKey = "ignore_local"
	// LocalFilePrefix marks a path as relative to each gateway's local config. Other paths name files in the
	// site config.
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

// Ignored returns the options in the stored site config that this version does not know. They are not errors,
// because a gateway that fails to start could never receive a corrected site config.
func (c *Config) Ignored() []string { return c.ignored }

// MoveFiles rewrites the paths of referenced files in the directory from so that they point into the
// directory to.
func (c *Config) MoveFiles(from, to string) {
	for _, f := range c.files() {
		if filepath.Dir(*f.path) == from {
			*f.path = filepath.Join(to, filepath.Base(*f.path))
		}
	}
}

// IsFileOption reports whether an option, such as mqtt.acl_file, names a file.
func IsFileOption(key string) bool { return strings.HasSuffix(key, "_file") }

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

// remove removes an option or table, but keeps options that the site config cannot set.
func (l layer) remove(path string) {
	table := l.values
	parent := ""
	parts := strings.Split(path, ".")
	key := parts[len(parts)-1]
	if parts[0] == "stream" && len(parts) > 2 {
		streams, _ := table["stream"].([]any)
		i := StreamIndex(streams, strings.Join(parts[1:len(parts)-1], "."))
		if i < 0 || key == "name" {
			return
		}
		table = streams[i].(map[string]any)
		parent = fmt.Sprintf("stream[%d]", i)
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
	if len(inner) > 0 || (!isTable && ScopeOf(path) != SiteWide) {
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

// readSiteConfig applies the site config to c. Streams are merged by name, option by option. Other lists of
// tables replace their counterparts in the local config.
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
		d.require(ScopeOf(path) == SiteWide, path, "set it in each gateway's local config", "belongs to one gateway, and can't be set for the site")
	}
	next.Gateway = c.Gateway // the result must name the right data directory even after that error
	*c = next
}

// mergeStreams overlays the site config's streams on those of the other layers. It returns the merged list
// and the index in it of each stream from the site config, or nil if the site config has no valid list of
// streams.
func mergeStreams(siteStreams any, others []layer) (merged []any, indexes []int) {
	list, _ := siteStreams.([]any)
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
		indexes = append(indexes, i)
	}
	return merged, indexes
}

// renumber returns a copy of at in which the entries of list have their new indexes.
func renumber(at map[string]position, list string, indexes []int) map[string]position {
	moved := map[string]position{}
	for path, place := range at {
		for from, to := range indexes {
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
