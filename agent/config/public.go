package config

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// Public returns the options that differ from the defaults, one per line, with user names redacted. Passwords
// and keys never appear because the configuration only holds the paths of their files.
func (c *Config) Public() string {
	defaults := Default()
	defaultValues := defaults.values()
	values := c.values()
	var b strings.Builder
	for _, key := range slices.Sorted(maps.Keys(values)) {
		v := values[key]
		if d, ok := defaultValues[key]; ok && reflect.DeepEqual(d.Interface(), v.Interface()) {
			continue
		}
		text := fmt.Sprintf("%v", v)
		switch {
		case strings.HasSuffix(key, ".user") && text != "":
			text = `"…"`
		case v.Kind() == reflect.String, v.Kind() == reflect.Slice, v.Kind() == reflect.Interface:
			text = fmt.Sprintf("%q", v)
		}
		fmt.Fprintf(&b, "%s = %s\n", key, text)
	}
	return b.String()
}
