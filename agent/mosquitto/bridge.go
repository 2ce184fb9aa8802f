package mosquitto

import (
	"cmp"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"

	"cistern/bridge/mqtt/packet"
)

// topic is a parsed topic line of a bridge.
type topic struct {
	*directive
	pattern, direction, qos, local, remote string
}

func parseTopic(o *directive) topic {
	f := append(words(o.value), "", "", "", "", "")
	for i, word := range f {
		if i > 0 && strings.HasPrefix(word, "#") { // a comment
			clear(f[i:])
			break
		}
	}
	prefix := func(s string) string { return strings.Trim(s, `"`) }
	t := topic{o, f[0], cmp.Or(strings.ToLower(f[1]), "out"), f[2], prefix(f[3]), prefix(f[4])}
	if t.qos != "1" && t.qos != "2" {
		t.qos = "0"
	}
	return t
}

// convertBridge writes a bridge as an [[mqtt.source]] if it has topics with the direction in or both.
// Otherwise it writes the bridge as [uplink.mqtt].
func (c *converter) convertBridge(b section) {
	b[0].handled = true
	var in, out []topic
	for _, o := range b {
		if o.name != "topic" {
			continue
		}
		o.handled = true
		t := parseTopic(o)
		if t.direction != "out" {
			in = append(in, t)
		}
		if t.direction != "in" {
			out = append(out, t)
		}
	}
	broker := c.broker(b)
	if len(in) > 0 && broker != "" {
		c.writeSource(b, in, broker)
	}
	written := len(in) > 0 && broker != ""
	for _, t := range out {
		switch {
		case broker == "":
		case len(in) > 0:
			c.differ(t.directive, "not converted, because [uplink.mqtt] would send the messages of this broker back to it: configure another broker there, or let this broker read from the gateway")
		case c.hasUplink:
			c.differ(t.directive, "not converted, because a gateway has only one uplink, which sends all records")
		case t.pattern != "#" || t.local != "":
			c.differ(t.directive, "not converted, because [uplink.mqtt] sends all records: add this section, and route all other topics to a stream with drain = false (see [[mqtt.route]])")
		default:
			c.hasUplink, written = true, true
			c.printf("\n[uplink.mqtt]\n")
			c.writeBroker(b, broker)
			if t.remote != "" {
				c.printf("prefix = %s\n", quote(t.remote))
			}
		}
	}
	if !written {
		for _, o := range b {
			o.handled = true // its topics have notes already
		}
	}
}

// writeSource writes an [[mqtt.source]] with the topics in.
func (c *converter) writeSource(b section, in []topic, broker string) {
	var topics []string
	qos := "0"
	for _, t := range in {
		filter := t.remote + strings.Trim(t.pattern, `"`)
		if !packet.ValidFilter(filter) || strings.HasPrefix(filter, packet.SharedPrefix) {
			c.differ(t.directive, "%s is not a topic filter that the gateway can subscribe to", quote(filter))
			continue
		}
		if t.local != t.remote {
			c.differ(t.directive, "the gateway does not rename topics: they arrive as %s, not as %s", quote(filter), quote(t.local+t.pattern))
		}
		topics = append(topics, quote(filter))
		qos = max(qos, t.qos)
	}
	if len(topics) == 0 {
		return
	}
	c.printf("\n[[mqtt.source]]\n")
	c.printf("topics = [%s]\n", strings.Join(slices.Compact(topics), ", "))
	c.printf("qos = %s\n", qos)
	c.writeBroker(b, broker)
}

// broker returns the URL of a bridge's broker, or "" if the bridge has none.
func (c *converter) broker(b section) string {
	address := c.use(b, "address")
	all := words(address.text())
	if len(all) == 0 {
		c.differ(b[0], "the address is missing")
		return ""
	}
	host, port := all[0], "1883"
	if i := strings.LastIndexByte(host, ':'); i >= 0 {
		host, port = host[:i], host[i+1:]
	}
	scheme := "mqtt://"
	for _, o := range b {
		if slices.Contains([]string{"bridge_cafile", "bridge_capath", "bridge_certfile", "bridge_tls_use_os_certs", "bridge_tls_version"}, o.name) {
			scheme = "mqtts://"
		}
	}
	broker := scheme + net.JoinHostPort(strings.Trim(host, "[]"), port)
	if u, err := url.Parse(broker); err != nil || u.Hostname() == "" || strings.Trim(u.Path, "/")+u.RawQuery != "" || u.User != nil {
		c.differ(address, "%s is not an address", quote(all[0]))
		return ""
	}
	if len(all) > 1 {
		c.differ(address, "the gateway uses only the first address")
	}
	return broker
}

// writeBroker writes the URL of a broker, and the gateway's client id and user there.
func (c *converter) writeBroker(b section, broker string) {
	c.printf("url = %s\n", quote(broker))
	machine, _ := os.Hostname()
	id := cmp.Or(c.use(b, "remote_clientid").text(), machine+"."+b[0].value) // Mosquitto's default, with which the broker continues the session
	c.printf("client_id = %s\n", quote(id))
	if user := c.use(b, "remote_username"); user != nil {
		c.printf("user = %s\n", quote(user.value))
	}
	if password := c.use(b, "remote_password"); password != nil && c.Copy != nil {
		c.printf("password_file = %s\n", quote(c.Copy("bridge-password", []byte(password.value+"\n"))))
	} else if password != nil {
		c.differ(password, "passwords are not allowed in the configuration: write it into a file with mode 0600, and name that file with password_file, below client_id = %s", quote(id))
		c.printf("# password_file = \"broker-password\"\n")
	}
	if strings.HasPrefix(broker, "mqtts:") {
		c.writeBrokerTLS(b)
	}
}

// writeBrokerTLS writes the TLS keys of a broker. They begin with "tls.", since a table [tls] would
// include the keys that folloc.
func (c *converter) writeBrokerTLS(b section) {
	c.use(b, "bridge_tls_use_os_certs")
	c.writeFile(b, "bridge_cafile", "tls.ca_file")
	if o := c.use(b, "bridge_capath"); o != nil {
		c.differ(o, "write the authorities into one file (cat %s/*.pem), and name it with tls.ca_file; without it the system's authorities are trusted", o.value)
	}
	if b.find("bridge_certfile") != nil {
		c.writeFile(b, "bridge_certfile", "tls.cert_file")
		c.writeFile(b, "bridge_keyfile", "tls.key_file")
	}
}

// writeFile writes an option with the file that a directive names. A file that can't be read is a difference.
func (c *converter) writeFile(s section, name, option string) {
	d := c.use(s, name)
	if d == nil {
		return
	}
	f, err := c.readFile(d)
	if err != nil {
		c.differ(d, "%s: run the import where the file can be read", err)
		c.printf("%s = %s\n", option, quote(d.value))
		return
	}
	c.printf("%s = %s\n", option, c.refer(f, ""))
}
