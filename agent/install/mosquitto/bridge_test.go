package mosquitto

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/config"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/topicmap"
	"cistern/gossip/base/await"
)

// importBridge imports a mosquitto.conf as the command does without --install. The result must load.
func importBridge(t *testing.T, text string) (config.Config, *Result) {
	t.Helper()
	dir := writeFiles(t, "mosquitto.conf", text)
	r, err := Import(filepath.Join(dir, "mosquitto.conf"), Options{Save: SaveIn(dir, func(string) {})})
	await.NoError(t, err)
	path := filepath.Join(dir, "cistern.toml")
	await.NoError(t, os.WriteFile(path, []byte(r.Text), 0o600))
	c, err := config.Load(path, "")
	if err != nil {
		t.Fatalf("the result has errors: %v\n%s", err, r.Text)
	}
	return c, r
}

func contentOf(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	await.NoError(t, err)
	return string(b)
}

func rule(filter, direction string, qos int, local, remote string) topicmap.Rule {
	return topicmap.Rule{Filter: filter, Direction: direction, QoS: qos, LocalPrefix: local, RemotePrefix: remote}
}

func TestTopicLines(t *testing.T) {
	for line, want := range map[string]topicmap.Rule{
		`#`:                            rule("#", "out", 0, "", ""),
		`# BOTH`:                       rule("#", "both", 0, "", ""),
		`a/+ in 2`:                     rule("a/+", "in", 2, "", ""),
		`a/# out 1 "" site/`:           rule("a/#", "out", 1, "", "site/"),
		`s/us out 2 c8y/ ""`:           rule("s/us", "out", 2, "c8y/", ""),
		`# out 1 here/`:                rule("#", "out", 1, "here/", ""),
		`"" out 1 one other`:           rule("", "out", 1, "one", "other"),
		`a out # 1 b/ c/`:              rule("a", "out", 0, "", ""),
		`a out 1 # b/ c/`:              rule("a", "out", 1, "", ""),
		`a  out  1 b/ #c/`:             rule("a", "out", 1, "b/", ""),
		`shadow/# both 1 aws/ $aws/t/`: rule("shadow/#", "both", 1, "aws/", "$aws/t/"),
	} {
		if got, err := parseTopic(line); err != nil || got != want {
			t.Errorf("topic %s: got %+v, %v; want %+v", line, got, err, want)
		}
	}
	for _, line := range []string{`a up`, `a # comment`, `a out 3`, `a out 1 +/ ""`, `"" out 1 one ""`, `# out 1 site ""`, `a/#/b`} {
		if got, err := parseTopic(line); err == nil {
			t.Errorf("topic %s: got %+v, want an error", line, got)
		}
	}
}

func TestBridgeInBothDirections(t *testing.T) {
	ca := certstest.New(t, "ca")
	cert, key := ca.Issue("thing")
	await.NoError(t, os.Chmod(key, 0o644))
	c, r := importBridge(t, fmt.Sprintf(`connection cloud
address a1.iot.example:443 b1.iot.example:443 # the second one is a copy
round_robin true
bridge_cafile %s
bridge_certfile %s
bridge_keyfile %s
bridge_alpn x-amzn-mqtt-ca
bridge_insecure true
bridge_tls_version tlsv1.3
bridge_protocol_version mqttv311
bridge_outgoing_retain false
bridge_attempt_unsubscribe false
try_private false
cleansession true
local_cleansession false
keepalive_interval 90
clientid thing-7
username me
password two words # and this
notifications_local_only true
notification_topic health/bridge
topic # out
topic shadow/# both 1 aws/ $aws/things/7/
`, ca.File, cert, key))
	checkDifferences(t, r)
	got := c.Bridges[0]
	var want config.Bridge
	want.Name = "cloud"
	want.URL, want.FallbackURLs, want.ALPN = "mqtts://a1.iot.example:443", []string{"mqtts://b1.iot.example:443"}, "x-amzn-mqtt-ca"
	want.ClientID, want.User, want.PasswordFile = "thing-7", "me", got.PasswordFile
	want.Protocol, want.Retain, want.CleanSession, want.KeepAlive, want.LocalStateTopic = client.V311, false, true, 90*time.Second, "health/bridge"
	want.TLS = certs.Client{Enabled: true, CAFile: ca.File, CertFile: cert, KeyFile: got.TLS.KeyFile, MinVersion: "1.3", SkipHostnameCheck: true}
	want.Topics = topicmap.Rules{rule("shadow/#", "both", 1, "aws/", "$aws/things/7/"), rule("#", "out", 0, "", "")} // prefixes win
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("bridges (-want +got):\n%s", diff)
	}
	if password := contentOf(t, got.PasswordFile); password != "two words # and this\n" || strings.Contains(r.Text, "two words") {
		t.Errorf("got the password %q, and this configuration:\n%s", password, r.Text)
	}
	if contentOf(t, got.TLS.KeyFile) != contentOf(t, key) {
		t.Errorf("%s is not a copy of the key", got.TLS.KeyFile)
	}
}

func TestSeveralBridges(t *testing.T) {
	c, r := importBridge(t, `connection hall
address ::1:1884
topic # in 1 hall/ ""
topic $SYS/# in

connection first
address 10.0.0.9
bridge_protocol_version mqttv311
topic hall/# out 1

connection second
address 10.0.0.10
notifications false
topic a/# out
topic b/# both 2
`)
	checkDifferences(t, r, "topic")
	host, _ := os.Hostname()
	var got []string
	for _, s := range c.Bridges {
		got = append(got, fmt.Sprint(s.URL, " ", s.ClientID, " ", s.Protocol, " ", s.RemoteStateTopic, " ", s.Topics))
	}
	want := strings.Split(strings.ReplaceAll(`mqtt://[::1]:1884 HOST.hall auto $SYS/broker/connection/HOST.hall/state [{# in 1 hall/ }]
mqtt://10.0.0.9:1883 HOST.first 3.1.1-bridge $SYS/broker/connection/HOST.first/state [{hall/# out 1  }]
mqtt://10.0.0.10:1883 HOST.second auto  [{a/# out 0  } {b/# both 2  }]`, "HOST", host), "\n")
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("bridges (-want +got):\n%s", diff)
	}
	if s := c.Bridges[0]; s.LocalStateTopic != s.RemoteStateTopic {
		t.Errorf("got the local state topic %q, want the remote one", s.LocalStateTopic)
	}
}

// A bridge that would be less secure on the gateway than in Mosquitto is omitted.
func TestBridgesFailClosed(t *testing.T) {
	root := certstest.New(t, "ca")
	ca, intermediate := root.File, root.Intermediate("intermediate").File
	leaf, _ := root.Issue("broker")
	for lines, difference := range map[string]string{
		"bridge_cafile " + intermediate:                             "bridge_cafile",
		"bridge_cafile " + leaf:                                     "bridge_cafile",
		"bridge_psk 1234\nbridge_identity me":                       "bridge_psk",
		"bridge_cafile DIR/missing.pem":                             "bridge_cafile",
		"bridge_cafile DIR/mosquitto.conf":                          "bridge_cafile",
		"bridge_capath DIR":                                         "bridge_capath",
		"bridge_cafile " + ca + "\nbridge_require_ocsp true":        "bridge_require_ocsp",
		"bridge_cafile " + ca + "\nbridge_tls_version tlsv1.3 # ok": "bridge_tls_version",
		"bridge_cafile " + ca + "\nbridge_certfile " + ca:           "bridge_certfile",
	} {
		c, r := importBridge(t, "connection c\naddress h:8883\ntopic # both\nremote_username u\nremote_password p\n"+lines+"\n")
		checkDifferences(t, r, difference)
		if len(c.Bridges) > 0 {
			t.Errorf("the bridge is converted:\n%s", r.Text)
		}
	}
}

func TestBridgeCAs(t *testing.T) {
	first, second := contentOf(t, certstest.New(t, "first").File), contentOf(t, certstest.New(t, "second").File)
	dir := writeFiles(t, "0a1b2c3d.0", first, "1a1b2c3d.0", second, "unhashed.pem", contentOf(t, certstest.New(t, "third").File))
	for lines, want := range map[string]struct{ url, cas string }{
		"bridge_capath /etc/ssl/certs/":                    {"mqtts://h:1883", ""},
		"bridge_cafile /etc/ssl/certs/ca-certificates.crt": {"mqtts://h:1883", ""},
		"bridge_tls_use_os_certs true":                     {"mqtts://h:1883", ""},
		"bridge_capath " + dir:                             {"mqtts://h:1883", first + "\n" + second + "\n"},
		"bridge_tls_version tlsv1.2\nbridge_insecure true": {"mqtt://h:1883", ""},
	} {
		c, r := importBridge(t, "connection c\naddress h\ntopic # in\n"+lines+"\n")
		checkDifferences(t, r)
		s, cas := c.Bridges[0], ""
		if s.TLS.CAFile != "" {
			cas = contentOf(t, s.TLS.CAFile)
		}
		if s.URL != want.url || cas != want.cas {
			t.Errorf("%s: got %s with the CAs %q, want %s with %q", lines, s.URL, cas, want.url, want.cas)
		}
	}
}

func TestSaveInReplacesNoFile(t *testing.T) {
	dir := t.TempDir()
	save := SaveIn(dir, func(string) {})
	for _, c := range []struct{ content, name string }{{"one", "p"}, {"two", "p.2"}, {"one", "p"}, {"three", "p.3"}} {
		path, err := save("p", []byte(c.content))
		await.NoError(t, err)
		if path != filepath.Join(dir, c.name) || contentOf(t, path) != c.content {
			t.Errorf("%q is in %s, which has %q; want %s", c.content, path, contentOf(t, path), c.name)
		}
	}
}
