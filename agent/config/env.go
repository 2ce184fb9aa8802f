package config

import (
	"fmt"
	"reflect"
	"regexp"
	"strconv"
	"strings"
)

// variable matches $${, ${NAME}, ${NAME:-default}, and any other ${, which is an error.
var variable = regexp.MustCompile(`\$\$\{|\$\{(?:([A-Za-z_]\w*)(:-[^}]*)?\})?`)

// expand substitutes environment variables in the strings of v. It runs after the TOML is parsed, so a
// variable cannot inject options. ok is false if it reported an error.
//
// An empty variable counts as unset. Otherwise a mistake could make acl_file = "${ACL}" allow all topics.
func (d *document) expand(path string, v any) (expanded any, ok bool) {
	before := len(d.errors)
	expanded = mapStrings(v, func(text string) string {
		return variable.ReplaceAllStringFunc(text, func(match string) string {
			parts := variable.FindStringSubmatch(match)
			name := parts[1]
			fallback := parts[2]
			switch {
			case match == "$${":
				return "${"
			case name == "":
				d.fail(path, "write ${NAME}, ${NAME:-default}, or $${ for a literal ${", "has a ${ that does not name an environment variable")
				return match
			}
			if value := d.getenv(name); value != "" {
				d.env[name] = value
				return value
			}
			d.require(fallback != "", path, fmt.Sprintf("set it in the gateway's environment, or write ${%s:-default}", name), "the environment variable %s is not set, or empty", name)
			return strings.TrimPrefix(fallback, ":-")
		})
	})
	return expanded, len(d.errors) == before
}

// mapStrings returns a copy of a TOML value with f applied to its strings.
func mapStrings(v any, f func(string) string) any {
	switch v := v.(type) {
	case string:
		return f(v)
	case []any:
		list := make([]any, len(v))
		for i := range v {
			list[i] = mapStrings(v[i], f)
		}
		return list
	case map[string]any:
		table := map[string]any{}
		for key := range v {
			table[key] = mapStrings(v[key], f)
		}
		return table
	}
	return v
}

// convert converts the text of an environment variable to the kind of value that want holds. If that is not
// possible, it returns text unchanged.
func convert(text string, want reflect.Value) any {
	switch n, err := strconv.ParseInt(text, 10, 64); {
	case err == nil && (want.CanInt() || want.CanUint()):
		return n
	case want.Kind() == reflect.Bool && (text == "true" || text == "false"):
		return text == "true"
	case want.Kind() == reflect.Slice:
		list := []any{}
		for part := range strings.SplitSeq(text, ",") {
			if part = strings.TrimSpace(part); part != "" {
				list = append(list, part)
			}
		}
		return list
	}
	return text
}
