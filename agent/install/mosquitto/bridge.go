package mosquitto

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"

	"cistern/agent/config"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/source"
	"cistern/bridge/mqtt/topicmap"
)

// bridge is a connection block that is being converted.
type bridge struct {
	section
	urls     []string
	clientID string
	rules    topicmap.Rules
	options  strings.Builder // the options of its TOML table
}

// set writes an option of the bridge's table. value is TOML.
func (b *bridge) set(option string, value any) { fmt.Fprintf(&b.options, "%s = %v\n", option, value) }

// convertBridge converts a connection block. A bridge that would be less secure than in Mosquitto is omitted.
func (c *converter) convertBridge(s section) {
	b := &bridge{section: s}
	s[0].handled = true
	c.convertTopics(b)
	protected := c.convertBridgeTLS(b)
	c.convertAddresses(b)
	hostname, _ := os.Hostname()
	b.clientID = cmp.Or(c.use(s, "remote_clientid").text(), hostname+"."+s[0].value) // Mosquitto's default, so that the broker resumes the session
	isConvertible := protected && len(b.urls) > 0 && len(b.rules) > 0
	if !isConvertible || !c.claimSession(b) {
		for _, d := range s {
			d.handled = true // a note already explains why the bridge is omitted
		}
		return
	}
	c.hasOutbound = c.hasOutbound || len(b.rules.Outbound()) > 0
	c.convertCredentials(b)
	c.convertVersion(b)
	c.convertNotifications(b)
	c.convertSession(b)
	c.printf("\n## From %s.\n[[bridge]]\nname = %s\nurl = %s\n", s[0].position(), quote(s[0].value), quote(b.urls[0]))
	if len(b.urls) > 1 {
		c.printf("fallback_urls = %s\n", quoteAll(b.urls[1:]))
	}
	c.printf("client_id = %s\n%stopics = [\n", quote(b.clientID), b.options.String())
	for _, r := range b.rules {
		c.printf("  %s,\n", formatRule(r))
	}
	c.printf("]\n")
}

// claimSession records the bridge's client ID at its broker. It returns false if an earlier bridge already
// uses it.
func (c *converter) claimSession(b *bridge) bool {
	session := [2]string{b.urls[0], b.clientID}
	if slices.Contains(c.bridgeSessions, session) {
		c.addDifference(b.section[0], "this bridge is left out, because another one has the same client id at its broker, and they would disconnect each other: change remote_clientid")
		return false
	}
	c.bridgeSessions = append(c.bridgeSessions, session)
	return true
}

// formatRule returns a rule as an inline table.
func formatRule(r topicmap.Rule) string {
	text := fmt.Sprintf("{ filter = %s, direction = %q, qos = %d", quote(r.Filter), r.Direction, r.QoS)
	if r.LocalPrefix != "" {
		text += ", local_prefix = " + quote(r.LocalPrefix)
	}
	if r.RemotePrefix != "" {
		text += ", remote_prefix = " + quote(r.RemotePrefix)
	}
	return text + " }"
}

// convertTopics sets b.rules.
func (c *converter) convertTopics(b *bridge) {
	if b.find("topic") == nil {
		c.reject(b.section[0], "the bridge has no topic")
	}
	for _, d := range b.all("topic") {
		d.handled = true
		r, err := parseTopic(d.value)
		if err != nil {
			c.reject(d, "%s", err)
			continue
		}
		if problem, _ := config.RuleProblem(r); problem != "" {
			c.addDifference(d, "this line is left out, because %s: %s", problem, topicHint(r))
			continue
		}
		if len(b.rules) == source.MaxTopics {
			c.addDifference(d, "this line is left out, because a bridge has at most %d: use wildcards", source.MaxTopics)
			continue
		}
		b.rules = append(b.rules, r)
	}
	// Mosquitto remaps a topic using the first matching line that has a prefix, whereas the gateway uses the
	// first matching rule.
	isPlain := func(r topicmap.Rule) int { return 1 - min(1, len(r.LocalPrefix+r.RemotePrefix)) }
	slices.SortStableFunc(b.rules, func(a, b topicmap.Rule) int { return isPlain(a) - isPlain(b) })
}

func topicHint(r topicmap.Rule) string {
	switch {
	case strings.HasPrefix(r.RemoteFilter(), packet.SharedPrefix):
		return "subscribe without $share"
	case r.Direction == topicmap.Out && strings.HasPrefix(r.LocalFilter(), "$SYS"):
		return "monitor the gateway by its metrics instead"
	}
	return "add a local prefix without $, and let the devices use that"
}

// parseTopic parses the value of a topic line: PATTERN [[[DIRECTION] QOS] LOCAL_PREFIX REMOTE_PREFIX]. It
// returns an error if Mosquitto would reject the line.
func parseTopic(value string) (r topicmap.Rule, err error) {
	w := words(value)
	if i := slices.IndexFunc(w[min(2, len(w)):], func(word string) bool { return word[0] == '#' }); i >= 0 { // a comment can start at the QoS or later
		w = w[:2+i]
	}
	w = append(w, "", "", "", "", "")
	for _, i := range []int{0, 3, 4} {
		if w[i] == `""` {
			w[i] = ""
		}
	}
	r = topicmap.Rule{Filter: w[0], Direction: cmp.Or(strings.ToLower(w[1]), topicmap.Out), QoS: int(uint8(atoi(w[2]))), LocalPrefix: w[3], RemotePrefix: w[4]}
	switch {
	case !slices.Contains([]string{topicmap.In, topicmap.Out, topicmap.Both}, r.Direction):
		return r, fmt.Errorf("the direction is %.40q, and not in, out or both", w[1])
	case r.QoS > 2:
		return r, fmt.Errorf("the QoS is %.40q, and not 0, 1 or 2", w[2])
	case strings.ContainsAny(r.LocalPrefix+r.RemotePrefix, "+#"):
		return r, errors.New("a prefix must not contain + or #")
	case r.LocalFilter() == "" || r.RemoteFilter() == "":
		return r, errors.New("an empty pattern needs both prefixes")
	case !packet.ValidFilter(r.LocalFilter()) || !packet.ValidFilter(r.RemoteFilter()):
		return r, errors.New("the pattern with its prefixes is not a topic filter: + and # must be whole levels, and # the last one")
	}
	return r, nil
}

// convertAddresses sets b.urls.
func (c *converter) convertAddresses(b *bridge) {
	d := c.use(b.section, "address")
	scheme := "mqtt://"
	if b.usesTLS() {
		scheme = "mqtts://"
	}
	for _, address := range words(d.text()) {
		if address[0] == '#' {
			break
		}
		host, port := address, int64(1883)
		if i := strings.LastIndexByte(address, ':'); i >= 0 { // Mosquitto requires a port after an IPv6 address
			host, port = address[:i], atoi(address[i+1:])
		}
		if port < 1 || port > 65535 {
			c.reject(d, "%s has no port from 1 to 65535", quote(address))
			b.urls = nil
			return
		}
		host = strings.Trim(host, "[]")
		text := scheme + net.JoinHostPort(strings.Replace(host, "%", "%25", 1), strconv.FormatInt(port, 10))
		if u, err := url.Parse(text); err != nil || host == "" || u.Hostname() != host {
			c.addDifference(d, "%s is left out, because it is not a host name with a port: correct it", quote(address))
			continue
		}
		b.urls = append(b.urls, text)
	}
	if len(words(d.text())) == 0 || d.value[0] == '#' {
		c.reject(b.section[0], "the bridge has no address")
	}
	if roundRobin := b.find("round_robin"); len(b.urls) > 1 && !roundRobin.isTrue() {
		c.addDifference(d, "the gateway tries these addresses in order, but returns to the first one only when a connection ends: add round_robin true if all are equally good")
	}
}

// convertCredentials converts the user and the password.
func (c *converter) convertCredentials(b *bridge) {
	user := c.use(b.section, "remote_username")
	password := c.use(b.section, "remote_password")
	if user != nil {
		b.set("user", quote(user.value))
	}
	if password == nil {
		return
	}
	if user == nil {
		c.ignore(password, "Mosquitto sends no password without remote_username")
		return
	}
	name, err := c.save("bridge-password", []byte(password.value+"\n"))
	if err != nil {
		c.addDifference(password, "the gateway reads passwords from files, and %s: write it into a file with mode 0600, and name that with password_file", err)
		return
	}
	b.set("password_file", quote(name))
}

// convertVersion converts bridge_protocol_version and try_private. Mosquitto defaults to MQTT 3.1.1 with the
// bridge flag. Unless the user chose that explicitly or said that the broker is not a Mosquitto, the gateway
// tries MQTT 5 first, which lets it see what the broker denies.
func (c *converter) convertVersion(b *bridge) {
	version := c.use(b.section, "bridge_protocol_version")
	private := c.use(b.section, "try_private")
	if version.text() == "mqttv31" {
		c.ignore(version, "the gateway uses MQTT 3.1.1, which every maintained broker supports")
	}
	switch {
	case version.text() == "mqttv50":
	case private != nil && !private.isTrue():
		b.set("protocol", quote(string(client.V311)))
	case version != nil:
		b.set("protocol", quote(string(client.V311Bridge)))
	}
}

// convertNotifications converts the directives for connection state messages.
func (c *converter) convertNotifications(b *bridge) {
	enabled := c.use(b.section, "notifications")
	localOnly := c.use(b.section, "notifications_local_only")
	topic := c.use(b.section, "notification_topic")
	if enabled != nil && !enabled.isTrue() {
		return
	}
	name := cmp.Or(topic.text(), "$SYS/broker/connection/"+b.clientID+"/state")
	if !packet.ValidTopic(name) {
		c.addDifference(cmp.Or(topic, b.section[0]), "the gateway publishes no state, because %s is not a topic: set notification_topic to one without + and #", quote(name))
		return
	}
	if !localOnly.isTrue() {
		b.set("remote_state_topic", quote(name))
	}
	if !config.IsLocalStateTopic(name) {
		c.addDifference(topic, "clients on site don't get the state of the bridge on this topic: set notification_topic to one without $, or under $SYS/broker/connection/")
		return
	}
	b.set("local_state_topic", quote(name))
}

// minKeepAlive and maxKeepAlive bound keep_alive in [[bridge]], in seconds.
const minKeepAlive, maxKeepAlive = 30, 18 * 3600

// convertSession converts the directives for what the two sides keep, and for how long they wait.
func (c *converter) convertSession(b *bridge) {
	isClean := c.use(b.section, "cleansession").isTrue()
	if isClean {
		b.set("clean_session", true)
	}
	if d := c.use(b.section, "local_cleansession"); d != nil && d.isTrue() != isClean {
		b.set("local_clean_session", !isClean)
	}
	if d := c.use(b.section, "bridge_outgoing_retain"); d != nil && !d.isTrue() {
		b.set("retain", false)
	}
	if d := c.use(b.section, "keepalive_interval"); d != nil {
		b.set("keep_alive", quote(fmt.Sprint(min(max(atoi(d.value), minKeepAlive), maxKeepAlive), "s")))
	}
}
