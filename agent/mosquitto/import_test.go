package mosquitto

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/config"
	"cistern/bridge/certs/certstest"
	"cistern/gossip/await"
)

// importFiles writes files, given as name and text, and imports the first one. The result must have
// no errors. DIR in a text is replaced by the folder.
func importFiles(t *testing.T, files ...string) (config.Config, []Note) {
	t.Helper()
	dir := t.TempDir()
	for i := 0; i < len(files); i += 2 {
		path := filepath.Join(dir, files[i])
		await.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		await.NoError(t, os.WriteFile(path, []byte(strings.ReplaceAll(files[i+1], "DIR", dir)), 0o600))
	}
	r, err := Import(filepath.Join(dir, files[0]), Options{})
	await.NoError(t, err)
	text, notes := r.Text, r.Notes
	path := filepath.Join(dir, "cistern.toml")
	await.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	c, err := config.Load(path, "")
	if err != nil {
		t.Errorf("the result has errors: %v\n%s", err, text)
	}
	for _, n := range notes {
		if !strings.Contains(text, fmt.Sprintf("%s:%d: %s\n", n.File, n.Line, n.Option)) {
			t.Errorf("the result lacks the note %+v", n)
		}
	}
	return c, notes
}

// checkNotes checks that exactly the lines of these keys have notes, in this order.
func checkNotes(t *testing.T, notes []Note, keys ...string) {
	t.Helper()
	var got []string
	for _, n := range notes {
		key, _, _ := strings.Cut(n.Option, " ")
		got = append(got, key)
	}
	if !slices.Equal(got, keys) {
		t.Errorf("notes about %q, want %q", got, keys)
	}
}

func TestImportDebianConfiguration(t *testing.T) {
	c, notes := importFiles(t, "mosquitto.conf", "# comment\npid_file /run/mosquitto.pid\npersistence true\npersistence_location /var/lib/mosquitto/\n"+
		"log_dest file /var/log/mosquitto/mosquitto.log\ninclude_dir DIR/conf.d\n", "conf.d/README", "not read")
	checkNotes(t, notes, "pid_file", "persistence", "persistence_location", "log_dest")
	if l := c.MQTT.Listeners; len(l) != 1 || l[0].Address != "localhost:1883" || !l[0].Anonymous {
		t.Errorf("got listeners %+v, want one on localhost:1883", l)
	}
}

func TestImportIncludedFiles(t *testing.T) {
	c, notes := importFiles(t, "mosquitto.conf", "include_dir DIR/conf.d\n", "conf.d/1.conf", "\ufefflistener 1883\r\n\r\nallow_anonymous false\r\n",
		"conf.d/2.conf", "password_file /mosquitto/config/passwd\nacl_file DIR/acl\n", "passwd", "", "acl", "")
	checkNotes(t, notes)
	if l := c.MQTT.Listeners; len(l) != 1 || l[0].Address != ":1883" || l[0].Anonymous || filepath.Base(c.MQTT.PasswordFile) != "passwd" || filepath.Base(c.MQTT.ACLFile) != "acl" {
		t.Errorf("got %+v, want one listener on port 1883, with passwd and acl", c.MQTT)
	}
}

// The limits of all listeners are added up. If a listener has none, there is no limit.
func TestImportConnectionLimits(t *testing.T) {
	c, notes := importFiles(t, "mosquitto.conf", "listener 1883 localhost\nmax_connections 500\nlistener 9001 localhost\nmax_connections 10\n")
	checkNotes(t, notes)
	if c.MQTT.Connections != 510 {
		t.Errorf("connections_max: got %d, want 510", c.MQTT.Connections)
	}
	c, notes = importFiles(t, "mosquitto.conf", "listener 1883 localhost\nlistener 9001 localhost\nmax_connections 10\n")
	checkNotes(t, notes, "max_connections")
	if c.MQTT.Connections != config.Default().MQTT.Connections {
		t.Errorf("connections_max: got %d, want the default", c.MQTT.Connections)
	}
}

// The broker of Home Assistant has its users in a plugin, so all listeners get a loopback address.
func TestImportHomeAssistantConfiguration(t *testing.T) {
	a := certstest.New(t, "authority")
	cert, key := a.Issue("gateway")
	tls := "cafile " + cert + "\ncertfile " + cert + "\nkeyfile " + key + "\nrequire_certificate false\n"
	c, notes := importFiles(t, "mosquitto.conf", "user root\nlog_type error\nlog_type warning\nmax_queued_messages 8192\nauth_plugin /usr/share/go-auth.so\nauth_opt_backends files\n"+
		"listener 1883\nprotocol mqtt\nlistener 1884\nprotocol websockets\nlistener 8883\nprotocol mqtt\n"+tls+"listener 8884\nprotocol websockets\n"+tls)
	checkNotes(t, notes, "auth_plugin", "auth_opt_backends", "listener", "listener", "listener", "listener", "user", "max_queued_messages")
	for i, l := range c.MQTT.Listeners {
		if !l.Loopback() || l.Anonymous || l.WebSocket != (i%2 == 1) || (l.CertFile != "") != (i > 1) {
			t.Errorf("listener %d: got %+v, want a loopback address", i, l)
		}
	}
}

func TestImportClientCertificates(t *testing.T) {
	a := certstest.New(t, "authority")
	cert, key := a.Issue("gateway")
	tls := "certfile " + cert + "\nkeyfile " + key + "\ncafile " + a.File + "\nrequire_certificate true\n"
	c, notes := importFiles(t, "mosquitto.conf", "per_listener_settings true\nlistener 8883 0.0.0.0\n"+tls+"use_identity_as_username true\n"+
		"listener 8884\nallow_anonymous true\n"+tls+"listener 8885\ncertfile missing.pem\nkeyfile "+key+"\nallow_anonymous true\nlistener 0 /run/socket\n")
	checkNotes(t, notes, "listener", "certfile", "listener")
	l := c.MQTT.Listeners
	if len(l) != 3 || !l[0].NeedsCertificate() || l[0].Anonymous || l[1].CertificateUser != "none" || !l[1].Anonymous || l[2].Address != "127.0.0.1:8885" {
		t.Errorf("got listeners %+v; want three: with a certificate, anonymous, and on loopback", l)
	}
}

// Without its list of revoked certificates, a listener stays on the loopback address.
func TestImportRevocations(t *testing.T) {
	a := certstest.New(t, "authority")
	cert, key := a.Issue("gateway")
	tls := "certfile " + cert + "\nkeyfile " + key + "\ncafile " + a.File + "\nrequire_certificate true\nuse_identity_as_username true\n"
	list := a.Revoke()
	c, notes := importFiles(t, "mosquitto.conf", "listener 8883\n"+tls+"crlfile "+list+"\nlistener 8884\n"+tls+"crlfile missing.pem\n")
	checkNotes(t, notes, "listener", "crlfile")
	if l := c.MQTT.Listeners; l[0].CRLFile != list || l[0].Loopback() || !l[1].Loopback() {
		t.Errorf("got listeners %+v, want one with the list, and one on loopback", l)
	}
}

func TestImportSessionExpiry(t *testing.T) {
	const day = 24 * time.Hour
	for value, want := range map[string]time.Duration{"2h": 2 * time.Hour, "14d": 14 * day, "2w": 14 * day, "2m": 60 * day, "1y": 365 * day, "0d": 0, "100y": 0, "soon": 90 * day} {
		c, notes := importFiles(t, "mosquitto.conf", "persistent_client_expiration "+value+"\n")
		if c.MQTT.SessionExpiry != want || (len(notes) > 0) != (value == "soon") {
			t.Errorf("%s: got %s and the notes %v, want %s", value, c.MQTT.SessionExpiry, notes, want)
		}
	}
}

func TestImportBridges(t *testing.T) {
	c, notes := importFiles(t, "mosquitto.conf", `connection plant
address broker.example:8883 other.example
bridge_cafile DIR/ca.pem
remote_clientid gateway-7
remote_username me
remote_password secret
topic line/# in 1 "" plant/
topic +/state both
notifications false

connection centre
address 10.0.0.9
topic # out 1 "" site-7/

connection third
address 10.0.0.10
topic # out
`, "ca.pem", "")
	checkNotes(t, notes, "address", "remote_password", "topic", "topic", "notifications", "topic")
	for _, n := range notes {
		if strings.Contains(n.Option+n.Reason, "secret") {
			t.Errorf("a note has a password: %+v", n)
		}
	}
	if len(c.MQTT.Sources) != 1 {
		t.Fatalf("got sources %+v, want one", c.MQTT.Sources)
	}
	s := c.MQTT.Sources[0]
	if s.URL != "mqtts://broker.example:8883" || s.ClientID != "gateway-7" || s.User != "me" || !slices.Equal(s.Topics, []string{"plant/line/#", "+/state"}) || s.QoS != 1 || filepath.Base(s.TLS.CAFile) != "ca.pem" {
		t.Errorf("got source %+v, want the bridge plant", s)
	}
	if u := c.Uplink.MQTT; u.URL != "mqtt://10.0.0.9:1883" || u.Prefix != "site-7/" || u.ClientID == "" {
		t.Errorf("got uplink %+v, want the bridge centre", u)
	}
}

// Every option of Mosquitto is converted or has a note, in every part of the file. The result never
// has errors.
func TestImportEveryOption(t *testing.T) {
	var all, keys []string
	for key := range reasons {
		keys = append(keys, strings.TrimSuffix(key, "*")+strings.Repeat("x", strings.Count(key, "*")))
	}
	keys = append(append(append(keys, perListener...), ofBridge...), security...)
	slices.Sort(keys)
	for _, key := range slices.Compact(keys) {
		all = append(all, key+` 7 "\x`+"\x01")
	}
	lines := strings.Join(all, "\n") + "\n"
	_, notes := importFiles(t, "mosquitto.conf", lines+"listener 1883\n"+lines+"connection a\n"+lines+"port 1884\nnew_option 1\n")
	for _, n := range notes {
		if strings.Contains(n.Reason, "not a known option") != strings.HasPrefix(n.Option, "new_option") {
			t.Errorf("note %+v: only new_option is an unknown option", n)
		}
	}
	if len(notes) < len(all) {
		t.Errorf("got %d notes, want one or more for each of %d options", len(notes), len(all))
	}
}
