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
	option
	pattern, direction, qos, local, remote string
}

func parseTopic(o option) topic {
	f := append(strings.Fields(o.value), "", "", "", "", "")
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

// writeBridge writes a bridge as an [[mqtt.source]] if it has topics with the direction in or both.
// Otherwise it writes the bridge as [uplink.mqtt].
func (w *writer) writeBridge(b options) {
	w.used[b[0]] = true
	var in, out []topic
	for _, o := range b {
		if o.key != "topic" {
			continue
		}
		w.used[o] = true
		t := parseTopic(o)
		if t.direction != "out" {
			in = append(in, t)
		}
		if t.direction != "in" {
			out = append(out, t)
		}
	}
	broker := w.broker(b)
	if len(in) > 0 && broker != "" {
		w.writeSource(b, in, broker)
	}
	written := len(in) > 0 && broker != ""
	for _, t := range out {
		switch {
		case broker == "":
		case len(in) > 0:
			w.addNote(t.option, "not converted, because [uplink.mqtt] would send the messages of this broker back to it: configure another broker there, or let this broker read from the gateway")
		case w.uplink:
			w.addNote(t.option, "not converted, because a gateway has only one uplink, which sends all records")
		case t.pattern != "#" || t.local != "":
			w.addNote(t.option, "not converted, because [uplink.mqtt] sends all records: add this section, and route all other topics to a stream with drain = false (see [[mqtt.route]])")
		default:
			w.uplink, written = true, true
			w.printf("\n[uplink.mqtt]\n")
			w.writeBroker(b, broker)
			if t.remote != "" {
				w.printf("prefix = %s\n", quote(t.remote))
			}
		}
	}
	if !written {
		for _, o := range b {
			w.used[o] = true // its topics have notes already
		}
	}
}

// writeSource writes an [[mqtt.source]] with the topics in.
func (w *writer) writeSource(b options, in []topic, broker string) {
	var topics []string
	qos := "0"
	for _, t := range in {
		filter := t.remote + strings.Trim(t.pattern, `"`)
		if !packet.ValidFilter(filter) || strings.HasPrefix(filter, packet.SharedPrefix) {
			w.addNote(t.option, "%s is not a topic filter that the gateway can subscribe to", quote(filter))
			continue
		}
		if t.local != t.remote {
			w.addNote(t.option, "the gateway does not rename topics: they arrive as %s, not as %s", quote(filter), quote(t.local+t.pattern))
		}
		topics = append(topics, quote(filter))
		qos = max(qos, t.qos)
	}
	if len(topics) == 0 {
		return
	}
	w.printf("\n[[mqtt.source]]\n")
	w.printf("topics = [%s]\n", strings.Join(slices.Compact(topics), ", "))
	w.printf("qos = %s\n", qos)
	w.writeBroker(b, broker)
}

// broker returns the URL of a bridge's broker, or "" if the bridge has none.
func (w *writer) broker(b options) string {
	address := w.first(b, "addresses", "address")
	all := strings.Fields(address.value)
	if len(all) == 0 {
		w.addNote(b[0], "the address is missing")
		return ""
	}
	host, port := all[0], "1883"
	if i := strings.LastIndexByte(host, ':'); i >= 0 {
		host, port = host[:i], host[i+1:]
	}
	scheme := "mqtt://"
	for _, o := range b {
		if slices.Contains([]string{"bridge_cafile", "bridge_capath", "bridge_certfile", "bridge_tls_use_os_certs", "bridge_tls_version"}, o.key) {
			scheme = "mqtts://"
		}
	}
	broker := scheme + net.JoinHostPort(strings.Trim(host, "[]"), port)
	if u, err := url.Parse(broker); err != nil || u.Hostname() == "" || strings.Trim(u.Path, "/")+u.RawQuery != "" || u.User != nil {
		w.addNote(address, "%s is not an address", quote(all[0]))
		return ""
	}
	if len(all) > 1 {
		w.addNote(address, "the gateway uses only the first address")
	}
	return broker
}

// writeBroker writes the URL of a broker, and the gateway's client id and user there.
func (w *writer) writeBroker(b options, broker string) {
	w.printf("url = %s\n", quote(broker))
	machine, _ := os.Hostname()
	id := cmp.Or(w.first(b, "remote_clientid", "clientid").value, machine+"."+b[0].value) // Mosquitto's default, with which the broker continues the session
	w.printf("client_id = %s\n", quote(id))
	if user := w.first(b, "remote_username", "username"); user.value != "" {
		w.printf("user = %s\n", quote(user.value))
	}
	if password := w.first(b, "remote_password", "password"); password.value != "" && w.Copy != nil {
		w.printf("password_file = %s\n", quote(w.Copy("bridge-password", []byte(password.value+"\n"))))
	} else if password.value != "" {
		w.addNote(password, "passwords are not allowed in the configuration: write it into a file with mode 0600, and name that file with password_file, below client_id = %s", quote(id))
		w.printf("# password_file = \"broker-password\"\n")
	}
	if strings.HasPrefix(broker, "mqtts:") {
		w.writeBrokerTLS(b)
	}
}

// writeBrokerTLS writes the TLS keys of a broker. They begin with "tls.", since a table [tls] would
// include the keys that follow.
func (w *writer) writeBrokerTLS(b options) {
	w.use(b, "bridge_tls_use_os_certs")
	w.writeFile(b, "bridge_cafile", "tls.ca_file")
	if o, ok := w.use(b, "bridge_capath"); ok {
		w.addNote(o, "write the authorities into one file (cat %s/*.pem), and name it with tls.ca_file; without it the system's authorities are trusted", o.value)
	}
	begin := w.text.Len()
	if _, ok := b.find("bridge_certfile"); ok && (!w.writeFile(b, "bridge_certfile", "tls.cert_file") || !w.writeFile(b, "bridge_keyfile", "tls.key_file")) {
		w.commentOut(begin)
	}
}

// first returns the line of the first of these keys that the bridge has. The keys are names of the
// same option.
func (w *writer) first(b options, keys ...string) (found option) {
	for _, key := range keys {
		if o, ok := w.use(b, key); ok && found.key == "" {
			found = o
		}
	}
	return found
}
