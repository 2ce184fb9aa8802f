package config

import (
	"fmt"
	"net"
	"slices"
	"strings"

	"cistern/bridge/auth/certs"
	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/source"
	"cistern/bridge/mqtt/topicmap"
	"cistern/gossip/base/human"
	"cistern/gossip/controller"
)

// Bridge configures the exchange of topics with another MQTT broker.
type Bridge struct {
	source.Config
	LocalCleanSession bool   `toml:"local_clean_session"` // no outbound message waits for a connection
	LocalStateTopic   string `toml:"local_state_topic"`
	Retain            bool   `toml:"retain"`  // outbound messages keep their retain flag
	OnSite            bool   `toml:"on_site"` // the proxy and the limits of the uplink don't apply
}

// Sends reports whether the bridge has an outbound rule.
func (b Bridge) Sends() bool { return len(b.Topics.Outbound()) > 0 }

// feedsItself reports whether the bridge connects to one of the listeners over loopback, with a rule that matches its own output.
func (b Bridge) feedsItself(listeners []string) bool {
	broker := client.Config{}
	if b.TLS.Enabled || broker.SetURL(b.URL) != nil {
		return false
	}
	isLocal := func(host string) bool { return host == "localhost" || host == "127.0.0.1" }
	host, port, _ := net.SplitHostPort(broker.Address)
	isOwn := isLocal(host) && slices.ContainsFunc(listeners, func(address string) bool {
		ownHost, ownPort, _ := net.SplitHostPort(address)
		return ownPort == port && (isLocal(ownHost) || isWildcard(ownHost))
	})
	return isOwn && slices.ContainsFunc(b.Topics, func(r topicmap.Rule) bool { return packet.Overlap(r.LocalFilter(), r.RemoteFilter()) })
}

// maxBridgeName is the length limit of a bridge's name, in bytes.
const maxBridgeName = 64

func (d *document) validateBridges(c *Config) {
	d.require(len(c.Bridges) <= controller.MaxBridges, "bridge", "", "has %d entries; at most %d are allowed", len(c.Bridges), controller.MaxBridges)
	names := map[string]bool{}
	sessions := map[[2]string]bool{{c.Uplink.MQTT.URL, c.Uplink.MQTT.ClientID}: true}
	for i := range c.Bridges {
		b := &c.Bridges[i]
		path := fmt.Sprintf("bridge[%d]", i)
		if b.ClientID == "" && c.IsSite() {
			b.ClientID = "cistern-" + c.Gateway.Site + "-" + b.Name
		}
		if !d.isSet(path + ".local_clean_session") {
			b.LocalCleanSession = b.CleanSession
		}
		isName := len(b.Name) <= maxBridgeName && human.Printable(b.Name) == b.Name
		d.require(isName, path+".name", "", "is %q; must be up to %d printable characters", b.Name, maxBridgeName)
		d.require(b.Name == "" || !names[b.Name], path+".name", "give each bridge its own", "is %q, like that of a bridge above", b.Name)
		session := [2]string{b.URL, b.ClientID}
		d.require(b.ClientID == "" || !sessions[session], path+".client_id", "",
			"is %q, which the uplink or another bridge uses at %s; a broker allows only one connection with the same client_id", b.ClientID, b.URL)
		names[b.Name] = true
		sessions[session] = true
		d.validateBroker(path, b.URL, b.ClientID, b.User, b.PasswordFile, &b.TLS)
		d.validateALPN(path, b.ALPN, b.TLS)
		d.validateFallbacks(path, b.FallbackURLs, b.TLS)
		d.validateStateTopics(path, b.LocalStateTopic, b.RemoteStateTopic)
		d.validateTopics(path+".topics", b.Topics)
		d.require(!b.feedsItself(c.MQTT.Addresses()), path+".url", "correct it, or leave that port to the other broker with listener = [] in [mqtt]",
			"is %q, where this gateway listens, so messages would loop", b.URL)
	}
}

func (d *document) validateTopics(path string, rules topicmap.Rules) {
	d.require(len(rules) > 0, path, `for example topics = ["alarm/#", { filter = "set/#", direction = "in" }]`, "is missing")
	d.require(len(rules) <= source.MaxTopics, path, "", "has %d entries; at most %d are allowed", len(rules), source.MaxTopics)
	for _, r := range rules {
		if problem, hint := RuleProblem(r); problem != "" {
			d.fail(path, hint, "%s", problem)
		}
	}
}

// RuleProblem describes why the gateway cannot use r and suggests a fix. problem is empty if r is valid.
func RuleProblem(r topicmap.Rule) (problem, hint string) {
	local := r.LocalFilter()
	remote := r.RemoteFilter()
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
		return fmt.Sprintf("%q is a shared subscription, which would leave messages on the broker in a stopped gateway's session", remote), "subscribe without $share"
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
