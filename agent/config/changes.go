package config

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// values returns every option's value, keyed by a path such as stream[1].commit_window.
func (c *Config) values() map[string]reflect.Value {
	all := map[string]reflect.Value{}
	collect(all, "", reflect.ValueOf(c).Elem())
	return all
}

// collect adds the values in v, whose option path is path, to all.
func collect(all map[string]reflect.Value, path string, v reflect.Value) {
	switch {
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			f := v.Type().Field(i)
			if key := f.Tag.Get("toml"); key != "" {
				collect(all, join(path, key), v.Field(i))
			} else if f.Anonymous {
				collect(all, path, v.Field(i))
			}
		}
	case isList(v):
		for i := range v.Len() {
			collect(all, fmt.Sprintf("%s[%d]", path, i), v.Index(i))
		}
	default:
		all[path] = v
	}
}

// Changes returns the sorted options that differ between c and next, both of which must come from Load. An
// option also counts as changed if the file it names was modified, provided that the file is only read at
// startup or is a password or CA file of [uplink].
func (c *Config) Changes(next *Config) (keys []string) {
	before, after := c.values(), next.values()
	all := maps.Clone(before)
	maps.Copy(all, after)
	for key := range all {
		oldValue := before[key]
		newValue := after[key]
		switch {
		case !oldValue.IsValid() || !newValue.IsValid(): // a list entry was added or removed
			keys = append(keys, key[:strings.LastIndexByte(key, ']')+1])
		case !reflect.DeepEqual(oldValue.Interface(), newValue.Interface()) || c.stamps[key] != next.stamps[key]:
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// IsReloaded reports whether key names the same [uplink] file in c and next. A running gateway picks up
// changes to such a file.
func (c *Config) IsReloaded(key string, next *Config) bool {
	return strings.HasPrefix(key, "uplink.") && IsFileOption(key) && c.values()[key].Equal(next.values()[key])
}
