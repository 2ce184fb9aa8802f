package config

import (
	"fmt"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"cistern/bridge/mqtt"
	"cistern/gossip/metadata"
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

// namedValues is like values, with paths such as stream[alarms].retention, because the order of the streams has no meaning.
func (c *Config) namedValues() map[string]reflect.Value {
	all := c.values()
	maps.DeleteFunc(all, func(key string, _ reflect.Value) bool { return strings.HasPrefix(key, "stream[") })
	for i := range c.Streams {
		collect(all, "stream["+c.Streams[i].Name+"]", reflect.ValueOf(&c.Streams[i]).Elem())
	}
	return all
}

// withAuditStream returns a copy of c with its own list of streams, which includes the audit log.
func (c *Config) withAuditStream() *Config {
	out := *c
	out.Streams = slices.Clone(c.Streams)
	if audit, _ := c.Stream(metadata.AuditStream); !slices.Contains(c.Streams, audit) {
		out.Streams = append(out.Streams, audit)
	}
	return &out
}

// WithLive returns a copy of c that has the values of next for all live options: see [IsLive]. That is the config of a gateway
// that ran with c and has reloaded next.
func (c *Config) WithLive(next *Config) *Config {
	live := c.withAuditStream()
	live.MQTT.Listeners = slices.Clone(c.MQTT.Listeners)
	live.MQTT.Routes = slices.Clone(next.MQTT.Routes)
	live.takeStreams(next)
	values := live.namedValues()
	for key, value := range next.withAuditStream().namedValues() {
		if own, exists := values[key]; exists && IsLive(key) && !IsAccessFile(key) {
			own.Set(value)
		}
	}
	live.Uplink.Schedule = next.Uplink.Schedule // derived from a live option
	live.takeAccessFiles(next)
	return live
}

// takeStreams adds the streams that only next declares to c, and removes those that it does not declare.
func (c *Config) takeStreams(next *Config) {
	c.Streams = slices.DeleteFunc(c.Streams, func(s metadata.StreamConfig) bool {
		_, isDeclared := next.Stream(s.Name)
		isInUse := metadata.IsDownlink(s.Name) && c.Downlink.Topic != "" // until the restart
		return !isDeclared && !isInUse
	})
	for _, s := range next.Streams {
		if _, isDeclared := c.Stream(s.Name); !isDeclared {
			c.Streams = append(c.Streams, s)
		}
	}
}

// WithExisting returns a copy of c that also declares those streams of next that exist already, with the options that existing
// returns. Such a stream was removed earlier, or a Kafka client has created it. It is in use with those options, so to
// declare it with others is a change of them, which may need a restart.
func (c *Config) WithExisting(next *Config, existing func(stream string) (metadata.StreamConfig, bool)) *Config {
	out := c.withAuditStream()
	for _, s := range next.Streams {
		_, isDeclared := c.Stream(s.Name)
		if was, exists := existing(s.Name); exists && !isDeclared {
			out.Streams = append(out.Streams, was.Replacing(s))
		}
	}
	return out
}

// IsAccessFile reports whether an option names an ACL or a CRL.
func IsAccessFile(key string) bool {
	return strings.HasSuffix(key, ".acl_file") || strings.HasSuffix(key, ".crl_file")
}

// takeAccessFiles gives c the ACLs and CRLs of next. A listener whose other options have changed keeps its files until the
// restart, because the new ones may be safe only with those options: with passwords = "verify", for example. For the same
// reason, such a listener delays the removal of the ACL in [mqtt].
func (c *Config) takeAccessFiles(next *Config) {
	candidates := slices.Clone(next.MQTT.Listeners)
	areAllSame := true
	for i := range c.MQTT.Listeners {
		l := &c.MQTT.Listeners[i]
		j := slices.IndexFunc(candidates, func(other mqtt.Listener) bool {
			other.ACLFile, other.CRLFile = l.ACLFile, l.CRLFile
			return reflect.DeepEqual(*l, other)
		})
		if j < 0 {
			areAllSame = false
			continue
		}
		*l = candidates[j]
		candidates = slices.Delete(candidates, j, j+1)
	}
	kafka := c.Kafka
	kafka.CRLFile = next.Kafka.CRLFile
	if reflect.DeepEqual(kafka, next.Kafka) {
		c.Kafka = kafka
	} else {
		areAllSame = false
	}
	if next.MQTT.ACLFile != "" || areAllSame {
		c.MQTT.ACLFile = next.MQTT.ACLFile
	}
}

// Changes returns the sorted options that differ between c and next, both of which must come from Load. An option also counts
// if the file that it names was modified, unless the gateway follows such changes.
func (c *Config) Changes(next *Config) (keys []string) {
	before, after := c.withAuditStream().namedValues(), next.withAuditStream().namedValues()
	all := maps.Clone(before)
	maps.Copy(all, after)
	for key := range all {
		oldValue := before[key]
		newValue := after[key]
		switch {
		case !oldValue.IsValid() || !newValue.IsValid(): // a list entry was added or removed
			keys = append(keys, key[:strings.LastIndexByte(key, ']')+1])
		case !reflect.DeepEqual(oldValue.Interface(), newValue.Interface()):
			keys = append(keys, key)
		case c.stamps[key] != next.stamps[key] && !c.followsFile(key, oldValue.String()):
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// NeedsRestart returns those Changes for which a gateway that runs with c must restart.
func (c *Config) NeedsRestart(next *Config) []string {
	return slices.DeleteFunc(c.Changes(next), IsLive)
}

// followsFile reports whether a running gateway picks up changes to a stamped file. It does for the files of [uplink]. If
// those come from the site config, it restarts anyway, because only a new connection tests them during the rollout.
func (c *Config) followsFile(key, path string) bool {
	isFromSiteConfig := filepath.Dir(path) == filepath.Join(c.Gateway.Data, SiteConfigDir)
	return strings.HasPrefix(key, "uplink.") && !isFromSiteConfig
}
