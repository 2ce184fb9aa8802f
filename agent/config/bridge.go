package config

import (
	"fmt"
	"slices"
	"strings"

	"cistern/bridge/auth/certs"
	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/source"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// LocalStream holds the messages that a bridge does not send upstream. It is declared on demand, with drain =
// false.
const LocalStream = "local"

// inheritQoS marks a rule without a QoS. validateTopics replaces it with the QoS of the enclosing table.
const inheritQoS = -1

// IsBridge reports whether the uplink sends only the topics that its rules name, as a Mosquitto bridge does.
func (m *MQTTUplink) IsBridge() bool { return m.URL != "" && len(m.Topics) > 0 }

// Rules returns the bridge's rules with Prefix prepended to their remote prefixes, or nil if the uplink is
// not a bridge.
func (m *MQTTUplink) Rules() (all topicmap.Rules) {
	for _, r := range m.Topics {
		r.RemotePrefix = m.Prefix + r.RemotePrefix
		all = append(all, r)
	}
	return all
}

// Inbound returns the inbound half of a bridge as a source config.
func (m *MQTTUplink) Inbound() source.Config {
	return source.Config{URL: m.URL, ClientID: m.ClientID, User: m.User, PasswordFile: m.PasswordFile, TLS: m.TLS, ALPN: m.ALPN,
		Topics: m.Rules(), CleanSession: m.CleanSession}
}

// StaleFilters returns the remote filters that a bridge unsubscribes from. They belong to outbound-only rules
// whose direction may once have been "both".
func (m *MQTTUplink) StaleFilters() (filters []string) {
	if !m.Unsubscribe {
		return nil
	}
	rules := m.Rules()
	inbound := rules.Inbound()
	for _, out := range rules.Outbound() {
		filter := out.RemoteFilter()
		if !slices.ContainsFunc(inbound, func(in topicmap.Rule) bool { return in.RemoteFilter() == filter }) {
			filters = append(filters, filter)
		}
	}
	return filters
}

// validateTopics checks the topic rules in table and fills in their default direction and QoS.
func (d *document) validateTopics(table string, rules topicmap.Rules, direction string, qos byte) {
	d.require(len(rules) <= source.MaxTopics, table+".topics", "", "has %d entries; at most %d are allowed", len(rules), source.MaxTopics)
	for i := range rules {
		r, path := &rules[i], table+".topics"
		if r.Direction == "" {
			r.Direction = direction
		}
		if r.QoS == inheritQoS {
			r.QoS = int(qos)
		}
		if problem, hint := RuleProblem(*r); problem != "" {
			d.fail(path, hint, "%s", problem)
		}
	}
}

// RuleProblem describes why the gateway cannot use r and suggests a fix. problem is empty if r is valid.
func RuleProblem(r topicmap.Rule) (problem, hint string) {
	local, remote := r.LocalFilter(), r.RemoteFilter()
	for _, prefix := range []string{r.LocalPrefix, r.RemotePrefix} {
		if strings.ContainsAny(prefix, "+#\x00") {
			return fmt.Sprintf("the prefix %q has a wildcard", prefix), "only filter may contain + or #"
		}
	}
	if local == "" || remote == "" {
		return "a rule has no filter", "add filter, or name one topic with both local_prefix and remote_prefix"
	}
	for _, filter := range []string{local, remote} {
		if !packet.ValidFilter(filter) {
			return fmt.Sprintf("%q is not a topic filter: + (one level) and # (all remaining levels) must each occupy a whole level", filter), ""
		}
	}
	switch {
	case strings.HasPrefix(remote, packet.SharedPrefix):
		return fmt.Sprintf("%q is a shared subscription, which would leave messages on the broker in a stopped gateway's session", remote), "let one gateway read the broker"
	case strings.HasPrefix(local, "$"):
		return fmt.Sprintf("%q begins with $ on site, and such topics are never stored", local), `give them another name on site, as in { filter = "#", local_prefix = "aws/", remote_prefix = "$aws/" }`
	}
	return "", ""
}

// validateFallbacks checks that a broker's fallback URLs use the same transport security as its primary URL.
func (d *document) validateFallbacks(table string, urls []string, t certs.Client) {
	for _, text := range urls {
		encrypted := d.validateURL(table+".fallback_urls", text, "mqtt://host:1883", "mqtts://host:8883")
		d.require(encrypted == t.Enabled, table+".fallback_urls", "", "contains %q, whose scheme differs from the scheme of url", text)
	}
}

func (d *document) validateStateTopics(table, local, remote string) {
	d.require(remote == "" || packet.ValidTopic(remote), table+".remote_state_topic", "", "is %q; a topic must not contain + or #", remote)
	d.require(local == "" || IsLocalStateTopic(local), table+".local_state_topic", "",
		"is %q; it must not contain + or #, and may begin with $ only as in %sNAME/state", local, mqtt.ConnectionPrefix)
}

// IsLocalStateTopic reports whether a topic is valid as local_state_topic.
func IsLocalStateTopic(topic string) bool {
	reserved := strings.HasPrefix(topic, "$") && !strings.HasPrefix(topic, mqtt.ConnectionPrefix)
	return packet.ValidTopic(topic) && !reserved
}

// validateBridge checks the rules of [uplink.mqtt]. It runs before validateRoutes.
func (d *document) validateBridge(c *Config) {
	const table, path = "uplink.mqtt", "uplink.mqtt.topics"
	m := &c.Uplink.MQTT
	d.validateTopics(table, m.Topics, topicmap.Out, m.QoS)
	d.require(!m.CleanSession || len(m.Topics.Inbound()) > 0, table+".clean_session", "remove it", `has no effect without a rule in topics whose direction is "in" or "both"`)
	if len(m.Topics) == 0 {
		d.require(m.LocalStateTopic+m.RemoteStateTopic == "", table, "add topics, or see `cistern fleet` for the state of gateways", "local_state_topic and remote_state_topic are only for a bridge")
		return
	}
	d.require(m.URL != "", path, "set url", "has no effect without a broker")
	d.require(m.ClientID != "", path, "set client_id in [uplink.mqtt], to the same value on all gateways of a site", "needs a client id")
	d.require(len(m.Topics.Outbound()) > 0, path, "read the broker with [[mqtt.source]]", `has no rule whose direction is "out" or "both"`)
	for _, r := range m.Rules() {
		d.require(m.Prefix == "" || packet.ValidFilter(r.RemoteFilter()), table+".prefix", "end it with /", "is %q, which gives the invalid filter %q", m.Prefix, r.RemoteFilter())
	}
	for i, s := range c.MQTT.Sources {
		d.require(s.URL != m.URL || s.ClientID != m.ClientID, fmt.Sprintf("mqtt.source[%d].client_id", i), `move its topics to topics in [uplink.mqtt], with direction = "in"`,
			"is %q, which the uplink uses at %s; a broker allows only one connection with the same client_id", s.ClientID, s.URL)
	}
	c.Uplink.OmitsReports = !d.isSet("status.report")
	d.addBridgeRoutes(c)
}

// addBridgeRoutes keeps topics that a bridge does not send out of the drained streams. After the configured
// routes it appends a route to the default stream for each outbound rule, then a catch-all route to
// LocalStream.
func (d *document) addBridgeRoutes(c *Config) {
	outbound := c.Uplink.MQTT.Topics.Outbound()
	isBridged := func(filter string) bool {
		return slices.ContainsFunc(outbound, func(r topicmap.Rule) bool { return topicmap.Covers(r.LocalFilter(), filter) })
	}
	drains := func(stream string) bool {
		s, declared := c.Stream(stream)
		return !declared || s.Drains()
	}
	if i := slices.IndexFunc(c.Streams, func(s metadata.StreamConfig) bool { return s.Name == metadata.AuditStream && s.Drains() }); i >= 0 {
		d.require(isBridged(metadata.AuditStream+"/#"), fmt.Sprintf("stream[%d].drain", i), `add "`+metadata.AuditStream+`/#" to topics in [uplink.mqtt]`,
			"is true, but the bridge does not send the topics of the audit log")
	}
	if !d.isSet("mqtt.route") {
		c.MQTT.Routes = nil
	}
	for i, r := range c.MQTT.Routes {
		d.require(!drains(r.Stream) || isBridged(r.Filter), fmt.Sprintf("mqtt.route[%d].filter", i),
			"add a rule for it to topics in [uplink.mqtt], or use a stream with drain = false",
			"is %q, which routes to the drained stream %q, but the bridge does not send all these topics", r.Filter, r.Stream)
	}
	add := func(filter, stream string) {
		if !slices.ContainsFunc(c.MQTT.Routes, func(r record.Route) bool { return topicmap.Covers(r.Filter, filter) }) {
			c.MQTT.Routes = append(c.MQTT.Routes, record.Route{Filter: filter, Stream: stream})
		}
	}
	for _, r := range outbound {
		if problem, _ := RuleProblem(r); problem == "" {
			add(r.LocalFilter(), metadata.DefaultStream)
		}
	}
	bridged := len(c.MQTT.Routes)
	add("#", LocalStream)
	needsLocal := len(c.MQTT.Routes) > bridged

	declare := func(name string, drained bool, role string) {
		i := slices.IndexFunc(c.Streams, func(s metadata.StreamConfig) bool { return s.Name == name })
		if i < 0 {
			s := d.defaults.Streams[0]
			s.Name, s.SiteOnly = name, metadata.Inverted(!drained)
			c.Streams = append(slices.Clone(c.Streams), s)
			return
		}
		d.require(c.Streams[i].Drains() == drained, fmt.Sprintf("stream[%d].drain", i), fmt.Sprintf("set drain = %t, or rename this stream", drained),
			"is %t, but with topics in [uplink.mqtt], the stream %q holds the messages that %s", !drained, name, role)
	}
	declare(metadata.DefaultStream, true, "the bridge sends")
	if needsLocal {
		declare(LocalStream, false, "stay on site")
	}
}
