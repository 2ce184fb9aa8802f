package mosquitto

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"cistern/gossip/textfile"
)

const fileBytesMax = 1 << 20 // of a mosquitto.conf

// option is one line of a mosquitto.conf.
type option struct {
	file       string
	line       int
	key, value string
}

// options are the lines of one part of a configuration.
type options []option

// find returns the last line of a key.
func (o options) find(key string) (option, bool) {
	for _, line := range slices.Backward(o) {
		if line.key == key {
			return line, true
		}
	}
	return option{}, false
}

// value returns the value in the last line of a key, or "" without such a line.
func (o options) value(key string) string {
	found, _ := o.find(key)
	return found.value
}

func (o options) isTrue(key string) bool { return o.value(key) == "true" || o.value(key) == "1" }

// conf is a parsed mosquitto.conf.
type conf struct {
	general   options   // for the broker or all listeners, and those above the first listener
	listeners []options // each begins with its listener line
	bridges   []options // each begins with its connection line
	empty     options   // lines without a value
}

var (
	// perListener has the options that belong to the listener above them. The options in security
	// do that only if per_listener_settings is true.
	perListener = []string{"accept_protocol_versions", "bind_interface", "cafile", "capath", "certfile", "ciphers", "ciphers_tls1.3", "crlfile",
		"dhparamfile", "disable_client_cert_date_checks", "enable_proxy_protocol", "http_dir", "keyfile", "max_connections", "max_qos", "max_topic_alias", "max_topic_alias_broker",
		"maximum_qos", "mount_point", "protocol", "proxy_protocol_v2_require_tls", "psk_hint", "require_certificate", "socket_domain", "tls_engine", "tls_engine_kpass_sha1",
		"tls_keyform", "tls_version", "use_identity_as_username", "use_subject_as_username", "use_username_as_clientid", "websockets_origin"}
	security = []string{"acl_file", "allow_anonymous", "allow_zero_length_clientid", "auto_id_prefix", "password_file", "psk_file", "plugin", "auth_plugin"}

	ofBridge = []string{"address", "addresses", "cleansession", "clientid", "idle_timeout", "keepalive_interval", "local_cleansession", "local_clientid",
		"local_password", "local_username", "notification_topic", "notifications", "notifications_local_only", "password", "remote_clientid", "remote_password",
		"remote_username", "restart_timeout", "round_robin", "start_type", "threshold", "topic", "try_private", "username"}
)

// add adds an option to its listener, its bridge, or the general options.
func (c *conf) add(o option) {
	isBridge := slices.Contains(ofBridge, o.key) || strings.HasPrefix(o.key, "bridge_")
	isListener := slices.Contains(perListener, o.key) || c.general.isTrue("per_listener_settings") && slices.Contains(security, o.key)
	switch {
	case o.key == "listener":
		c.listeners = append(c.listeners, options{o})
	case o.key == "connection":
		c.bridges = append(c.bridges, options{o})
	case isBridge && len(c.bridges) > 0:
		last := &c.bridges[len(c.bridges)-1]
		*last = append(*last, o)
	case isListener && len(c.listeners) > 0:
		last := &c.listeners[len(c.listeners)-1]
		*last = append(*last, o)
	default:
		c.general = append(c.general, o)
	}
}

// read reads a file and the files of its include_dir. Mosquitto ignores include_dir in included files.
func (c *conf) read(path string, isIncluded bool) error {
	text, err := textfile.Read(path, fileBytesMax)
	if err != nil {
		return err
	}
	n := 0
	for line := range strings.Lines(string(text)) {
		n++
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		o := option{file: path, line: n, key: line}
		if i := strings.IndexAny(line, " \t"); i > 0 {
			o.key, o.value = line[:i], strings.TrimSpace(line[i:])
		}
		switch {
		case o.value == "":
			c.empty = append(c.empty, o)
		case o.key != "include_dir" || isIncluded:
			c.add(o)
		default:
			if err := c.include(o); err != nil {
				return err
			}
		}
	}
	return nil
}

// include reads the files of an include_dir in Mosquitto's order. If the folder is missing, it
// keeps the option, which then gets a note.
func (c *conf) include(o option) error {
	files, err := filepath.Glob(filepath.Join(o.value, "*.conf"))
	if err != nil {
		return fmt.Errorf("%s:%d: %w", o.file, o.line, err)
	}
	if info, err := os.Stat(o.value); err != nil || !info.IsDir() {
		c.general = append(c.general, o)
	}
	for _, f := range files {
		if err := c.read(f, true); err != nil {
			return err
		}
	}
	return nil
}
