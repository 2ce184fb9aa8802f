package config

import (
	"maps"
	"strings"
)

// Scope says where an option can be set. It is declared in sample.toml, on the option or on its table.
type Scope int

// The scopes.
const (
	SiteWide   Scope = iota // local config or site config
	Local                   // local config only, but the same on all gateways, which need it to find their site
	PerGateway              // local config only, and never copied to another gateway
	PerHost                 // like PerGateway, for an address whose port may be copied
)

// liveScope is the name in sample.toml for a SiteWide option that changes without a restart. Its users must read it
// from the result of [Config.WithLive].
const liveScope = "live"

// scopes maps the scope names in sample.toml to their values.
var scopes = map[string]Scope{
	"site-wide": SiteWide, liveScope: SiteWide, "local": Local, "per gateway": PerGateway, "per gateway but for the port": PerHost,
}

// cutScope splits an option's trailing comment in sample.toml into the allowed values and the scope.
func cutScope(comment string) (allowed, scope string) {
	allowed, scope, hasBoth := strings.Cut(comment, "; ")
	if _, isScope := scopes[comment]; !hasBoth && isScope {
		return "", comment
	}
	return allowed, scope
}

// ScopeOf returns the scope of an option or a table, such as site.zone. Unknown ones are SiteWide.
func ScopeOf(path string) Scope { return scopes[declaredScope(path)] }

// declaredScope returns the name of the scope that sample.toml gives an option or its nearest table, or "".
func declaredScope(path string) string {
	for path != "" {
		table, key := split(path)
		key = entryIndex.ReplaceAllString(key, "")
		for _, k := range optionsIn(table) {
			if k.key == key && k.scope != "" {
				return k.scope
			}
		}
		path = table
	}
	return ""
}

// IsLive reports whether an option or a table changes without a restart. A stream's option may be written as
// stream[NAME].retention or as stream.NAME.retention. stream[NAME] means that the stream is added or removed.
func IsLive(path string) bool {
	if strings.HasPrefix(path, "stream[") && strings.HasSuffix(path, "]") {
		return true
	}
	if table, key := split(path); strings.HasPrefix(table, "stream") {
		path = join("stream[0]", key)
	}
	return declaredScope(path) == liveScope
}

// PerGatewayOptions returns the options in the local config text whose scope is PerGateway or PerHost,
// with their values as written. The result is empty if text is not valid TOML.
func PerGatewayOptions(text []byte) map[string]any {
	values, _ := ParseValues("", text)
	all := Flatten("", values)
	maps.DeleteFunc(all, func(path string, _ any) bool { return ScopeOf(path) < PerGateway })
	return all
}

// Flatten returns the values in table and its nested tables, keyed by path. A list of tables counts as one
// value.
func Flatten(path string, table map[string]any) map[string]any {
	all := map[string]any{}
	for key, v := range table {
		if inner, isTable := v.(map[string]any); isTable {
			maps.Copy(all, Flatten(join(path, key), inner))
		} else {
			all[join(path, key)] = v
		}
	}
	return all
}
