package config

import (
	"maps"
	"strings"
)

// Scope says where an option can be set. sample.toml declares it with the option, or with its table.
type Scope int

// The scopes.
const (
	SiteWide   Scope = iota // in the local config, and in the site config
	Local                   // only in the local config, with the same value on all gateways: they need it to find their site
	PerGateway              // only in the local config, and never copied to another gateway
	PerHost                 // PerGateway for an address, whose port may be copied
)

// withoutTopics is the scope of the uplink's client id. A bridge has one id for the whole site; otherwise each gateway connects.
const withoutTopics = "per gateway without topics"

// scopes has the scopes by their words in the sample.
var scopes = map[string]Scope{
	"site-wide": SiteWide, "local": Local, "per gateway": PerGateway, "per gateway but for the port": PerHost, withoutTopics: PerGateway,
}

// cutScope splits the comment behind an option of the sample into the allowed values and the scope.
func cutScope(comment string) (allowed, scope string) {
	allowed, scope, hasBoth := strings.Cut(comment, "; ")
	if _, isScope := scopes[comment]; !hasBoth && isScope {
		return "", comment
	}
	return allowed, scope
}

// ScopeOf returns the scope of an option or a table in this configuration, such as site.zone. Unknown ones are SiteWide.
func (c *Config) ScopeOf(path string) Scope {
	for path != "" {
		table, key := split(path)
		for _, k := range keysOf(table) {
			switch {
			case k.key != key || k.scope == "":
			case k.scope == withoutTopics && len(c.Uplink.MQTT.Topics) > 0:
				return SiteWide
			default:
				return scopes[k.scope]
			}
		}
		path = table
	}
	return SiteWide
}

// PerGatewayOptions returns the options that the text of a local config sets for its gateway alone, with their values as they are
// written. Each has the scope PerGateway or PerHost in c. It returns none if the text is not valid TOML.
func (c *Config) PerGatewayOptions(text []byte) map[string]any {
	values, _ := ParseValues("", text)
	all := Flatten("", values)
	maps.DeleteFunc(all, func(path string, _ any) bool { return c.ScopeOf(path) < PerGateway })
	return all
}

// Flatten returns the values in a table and in the tables inside it, by their paths. A list of tables is one value.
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
