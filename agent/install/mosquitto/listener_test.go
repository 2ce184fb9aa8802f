package mosquitto

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"cistern/agent/config"
)

// describe returns what each listener of a configuration allows, in words.
func describe(c config.Config) (all []string) {
	for _, l := range c.MQTT.Listeners {
		words := []string{l.Address}
		add := func(applies bool, format string, args ...any) {
			if applies {
				words = append(words, fmt.Sprintf(format, args...))
			}
		}
		if isClosed(l) {
			all = append(all, l.Address+" closed")
			continue
		}
		add(l.Anonymous, "anonymous")
		add(l.Passwords == "ignore", "any-name")
		add(l.Passwords == "verify" && c.MQTT.PasswordFile != "", "users=%s", filepath.Base(c.MQTT.PasswordFile))
		add(l.ACLFile != "", "own-acl=%s", filepath.Base(l.ACLFile))
		add(l.ACLFile == "" && !l.SkipACL && c.MQTT.ACLFile != "", "acl=%s", filepath.Base(c.MQTT.ACLFile))
		add(l.CertFile != "", "tls")
		add(l.CAFile != "", "certificate=%s", l.CertificateUser)
		add(l.CRLFile != "", "crl")
		add(l.WebSocket, "websocket")
		add(l.UserAsClientID, "user-as-id")
		add(l.RequireClientID, "needs-id")
		add(l.ClientIDPrefix != "", "prefix=%s", l.ClientIDPrefix)
		add(l.MaxConnections > 0, "max=%d", l.MaxConnections)
		all = append(all, strings.Join(words, " "))
	}
	return all
}

// listenerTest holds the lines of a mosquitto.conf and the expected results of describe and checkDifferences,
// each separated by "; ".
type listenerTest struct{ lines, want, differences string }

func (test listenerTest) run(t *testing.T, files ...string) {
	t.Run(fmt.Sprintf("%.100s", test.lines), func(t *testing.T) {
		c, r := importFiles(t, append([]string{"m.conf", strings.ReplaceAll(test.lines, "; ", "\n")}, files...)...)
		checkDifferences(t, r, strings.Fields(strings.ReplaceAll(test.differences, ";", ""))...)
		if got := strings.Join(describe(c), "; "); got != test.want {
			t.Errorf("got  %s\nwant %s\n%s", got, test.want, r.Text)
		}
	})
}

const (
	anonymous   = "allow_anonymous true; "
	perListener = "per_listener_settings true; "
)

var securityFiles = []string{"pw", "", "pw2", "", "acl", "topic a", "acl2", "topic b", "misspelled", "user a\nUser b\ntopic #", "tab", "topic read\t#"}

func TestImportAuthentication(t *testing.T) {
	for _, test := range []listenerTest{
		{"", "localhost:1883 anonymous any-name", ""},
		{"password_file pw", "localhost:1883 anonymous users=pw", ""},
		{"password_file pw; allow_anonymous false", "localhost:1883 users=pw", ""},
		{"allow_anonymous false", "localhost:1883 closed", ""},
		{"listener 1883 127.0.0.1", "127.0.0.1:1883 closed", "listener"},
		{"port 1884; allow_anonymous false", ":1884 closed", ""},
		{"listener 1883; allow_anonymous true; allow_anonymous false # later", ":1883 closed", ""},
		{"listener 1883; password_file pw; acl_file acl", ":1883 users=pw acl=acl", ""},
		{"listener 1883; password_file /mosquitto/config/pw", ":1883 users=pw", ""},
		{anonymous + "listener 1883; password_file pw", ":1883 anonymous users=pw", ""},
		{anonymous + "listener 1883; acl_file acl", ":1883 anonymous any-name own-acl=acl", ""},
		{"listener 1; allow_anonymous true; listener 2; password_file pw; allow_anonymous false", ":1 users=pw; :2 users=pw", ""},
		{"listener 1; listener_allow_anonymous true; listener 2; password_file pw", ":1 anonymous users=pw; :2 users=pw", ""},

		{perListener + "listener 1 127.0.0.1; allow_anonymous true; listener 2; password_file pw; acl_file acl", "127.0.0.1:1 anonymous any-name; :2 users=pw acl=acl", ""},
		{perListener + "listener 1; password_file pw; acl_file acl; listener 2; password_file DIR/pw; acl_file acl2; listener 3; password_file pw",
			":1 users=pw acl=acl; :2 users=pw own-acl=acl2; :3 users=pw", ""},
		{perListener + "listener 1; password_file pw; listener 2 127.0.0.1; allow_anonymous false", ":1 users=pw; 127.0.0.1:2 closed", ""},
		{perListener + "listener 1; password_file pw; listener 2; password_file pw2", ":1 users=pw; :2 closed", "password_file"},
		{perListener + anonymous + "acl_file acl; listener 1; password_file pw", ":1 users=pw", ""},
		{perListener + "password_file pw; listener 1; allow_anonymous true", ":1883 users=pw; :1 anonymous any-name", "password_file"},
		{perListener + "listener 1; allow_anonymous true; per_listener_settings false; password_file pw", ":1 users=pw", ""},

		{anonymous + "listener 1; password_file nowhere", ":1 closed", "password_file"},
		{anonymous + "listener 1; password_file pw # users", ":1 closed", "password_file"},
		{anonymous + `listener 1; acl_file "acl"`, ":1 closed", "acl_file"},
		{anonymous + "listener 1; acl_file /elsewhere/acl", ":1 closed", "acl_file"},
		{anonymous + "listener 1; acl_file DIR", ":1 closed", "acl_file"},
		{anonymous + "listener 1; acl_file misspelled", ":1 closed", "acl_file"},
		{anonymous + "listener 1; acl_file tab", ":1 closed", "acl_file"},
		{anonymous + "listener 1; listener 2 localhost; auth_plugin p.so; auth_opt_backends files", ":1 closed; localhost:2 closed", "auth_plugin"},
		{anonymous + "global_plugin p.so; password_file pw", "localhost:1883 closed", "global_plugin"},
		{anonymous + "plugin_load p p.so; listener 1; plugin_use p; listener 2", ":1 closed; :2 anonymous any-name", "plugin_use"},
		{perListener + "listener 1; plugin p.so; listener 2; password_file pw", ":1 closed; :2 users=pw", "plugin"},
		{anonymous + "psk_file pw; listener 1; psk_hint h; listener 2", ":1 closed; :2 anonymous any-name", "psk_hint"},
		{anonymous + "listener 1; mount_point a/; listener 2", ":1 closed; :2 anonymous any-name", "mount_point"},
	} {
		test.run(t, securityFiles...)
	}
}

func TestImportListeners(t *testing.T) {
	for _, test := range []listenerTest{
		{"listener 1 # all; listener 2 ::1 # local; listener 3 0.0.0.0; listener 3 ::", ":1; [::1]:2; 0.0.0.0:3; [::]:3", ""},
		{"listener 1; port 2; bind_address 127.0.0.1; protocol websockets", "127.0.0.1:2; :1 websocket", ""},
		{"protocol mqtt; max_connections -1; listener 1", ":1", ""},
		{"max_connections 5; listener 1; max_connections 7; listener 2", ":1883 max=5; :1 max=7; :2", ""},
		{"protocol websockets", "localhost:1883 websocket", "protocol"},
		{"listener 1; socket_domain ipv4; listener 2; socket_domain ipv6; listener 3 localhost; socket_domain ipv4", "0.0.0.0:1; [::]:2; 127.0.0.1:3", ""},
		{"listener 1 ::0; listener 1 0.0.0.0", "[::]:1; 0.0.0.0:1", ""},
		{"listener 1 lo; protocol websockets", "localhost:1 websocket", ""},
		{"listener 1 lo; protocol websockets; socket_domain ipv4", "127.0.0.1:1 websocket", ""},
		{"port 1; bind_address lo; protocol websockets", "localhost:1 websocket", ""},
		{"listener 1; clientid_prefixes ${HOME}$${", ":1 prefix=${HOME}$${", ""},
		{"listener 1; bind_interface lo", "localhost:1", ""},
		{"listener 1 0.0.0.0; bind_interface nowhere0", "localhost:1 closed", "bind_interface"},
		{"listener 0 /run/m.sock; max_qos 1", "", "listener"},
		{"listener 1; use_username_as_clientid true; listener 2", ":1 user-as-id; :2", ""},
		{"listener 1; allow_zero_length_clientid false; clientid_prefixes secure-", ":1 needs-id prefix=secure-", ""},
		{"listener 1; clientid_prefixes a; auto_id_prefix b", ":1 needs-id prefix=a", ""},
		{"listener 1; max_qos 2; listener 2; maximum_qos 1", ":1; :2", "maximum_qos"},
		{"listener 1; accept_protocol_versions 3, 4,5; listener 2; accept_protocol_versions 5", ":1; :2 closed", "accept_protocol_versions"},
		{"listener 1; http_dir /www; listener 2; protocol websockets; http_dir /www", ":1; :2 websocket", "http_dir"},
		{"listener 1; require_certificate true; use_identity_as_username true", ":1", ""},
	} {
		test.lines = "password_file pw; allow_anonymous false; " + test.lines
		want := slices.DeleteFunc(strings.Split(test.want, "; "), func(s string) bool { return s == "" })
		for i, l := range want {
			if address, rest, _ := strings.Cut(l, " "); rest != "closed" {
				want[i] = strings.TrimSpace(address + " users=pw " + rest)
			}
		}
		test.want = strings.Join(want, "; ")
		test.run(t, securityFiles...)
	}
}

func TestWebUIYieldsItsPortToAListener(t *testing.T) {
	for address, want := range map[string]string{"7612": "", "7612 localhost": "", "7612 192.0.2.1": "127.0.0.1:7612"} {
		if c, _ := importFiles(t, "m.conf", "listener "+address); c.Status.HTTP != want {
			t.Errorf("listener %s: got the web UI on %q, want %q", address, c.Status.HTTP, want)
		}
	}
}
