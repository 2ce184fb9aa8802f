package config

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"cistern/agent/config/configdata"
	"cistern/gossip/base/await"
)

func TestEnvironmentVariables(t *testing.T) {
	for name, value := range map[string]string{"N": "7", "YES": "true", "LIST": "a:1, b:2", "EMPTY": "", "EVIL": "x\"\nacl_file = \"${N}"} {
		t.Setenv(name, value)
	}
	for text, want := range map[string]string{
		`gateway.name = "gw-${N}-${N}"`:          `gateway.name = "gw-7-7"`,
		`gateway.name = "${N}"`:                  `gateway.name = "7"`,
		`gateway.name = "${UNSET:-a b}"`:         `gateway.name = "a b"`,
		`gateway.name = "${EMPTY:-a}${UNSET:-}"`: `gateway.name = "a"`,
		`gateway.name = "$${N} $N"`:              `gateway.name = "${N} $N"`,
		`gateway.name = "${EVIL}"`:               `gateway.name = "x\"\nacl_file = \"${N}"`,
		`mqtt.max_connections = "${N}"`:          "mqtt.max_connections = 7",
		`mqtt.max_keep_alive = "${N}m"`:          "mqtt.max_keep_alive = 7m0s",
		`mqtt.queue_qos0 = "${YES}"`:             "mqtt.queue_qos0 = true",
		`uplink.kafka.brokers = "${LIST}"`:       `uplink.kafka.brokers = ["a:1" "b:2"]`,
		`uplink.kafka.brokers = ["k:${N}"]`:      `uplink.kafka.brokers = ["k:7"]`,
		"[[stream]]\nname = 's${N}'":             `stream[0].name = "s7"`,

		"\nmqtt.acl_file = '${UNSET}'": "f:2:6: mqtt.acl_file: the environment variable UNSET is not set, or empty (set it",
		"\nmqtt.acl_file = '${EMPTY}'": "f:2:6: mqtt.acl_file: the environment variable EMPTY is not set, or empty",
		`gateway.name = "${N"`:         "f:1:9: gateway.name: has a ${ that does not name an environment variable",
		`mqtt.queue_qos0 = "${N}"`:     `f:1:6: mqtt.queue_qos0: is "7"`,
		`mqtt.queue_qos0 = "true"`:     `f:1:6: mqtt.queue_qos0: is "true"`,
		`mqtt.max_connections = ${N}`:  "needs quotes",
	} {
		c, err := Parse("f", []byte(text))
		got := c.Public()
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s\n got %s\nwant %s", text, got, want)
		}
	}
}

func TestOrigins(t *testing.T) {
	l := Layers{
		Local: []configdata.Text{{Name: "main", Text: "log.level = 'warn'\n[uplink]\norder = '${F}'\n[[stream]]\nname = 'a'\nlane = 'bulk'\n[[mqtt.route]]\nfilter = 'old/#'"}, {Name: "overlay", Text: "gateway.name = 'g'"}},
		Site:  "log.level = 'debug'\nmqtt.route = []\n[[stream]]\nname = 'a'\nretention = '1d'", Env: map[string]string{"F": "live_first"}, Data: "/d",
	}
	got := map[string]string{}
	for _, o := range l.Options(true) {
		got[o.Path] = fmt.Sprint(o.Value, " from ", o.Origin)
	}
	for path, want := range map[string]string{
		"gateway.name": "g from overlay:1", "gateway.data": "/d from --data", "log.level": "debug from site config", "uplink.order": "live_first from main:3",
		"stream[0].lane": "bulk from main:6", "stream[0].retention": "1d from site config", "stream[0].acks": "all from default",
		"stream[1].name": "mqtt from default", "mqtt.route[0].filter": "# from default", "mqtt.max_packet_bytes": "3MB from default",
	} {
		if got[path] != want {
			t.Errorf("%s: got %s, want %s", path, got[path], want)
		}
	}
}

// Each option has one scope, which both the site config and `cistern site join` follow.
func TestScopes(t *testing.T) {
	const text = `gateway = { name = "a", site = "s", data = "d" }
site = { key_file = "k", zone = "z", gossip = "10.0.0.1:7610", virtual_ip = "10.0.0.10/24" }
status = { socket = "s", http = ":8080" }
machine.hostname = "h"
board.led.name = "ACT"
kafka.advertise = "k"
[uplink.mqtt]
url = "mqtt://a"
client_id = "id"
`
	const want = "board.led.name gateway.data gateway.name kafka.advertise machine.hostname site.gossip site.zone status.socket uplink.mqtt.client_id"
	if got := strings.Join(slices.Sorted(maps.Keys(PerGatewayOptions([]byte(text)))), " "); got != want {
		t.Errorf("got the per-gateway options %s, want %s", got, want)
	}
	_, d := Layers{Site: text}.read()
	var rejected []string
	for _, e := range d.errors {
		if strings.HasPrefix(e.Problem, "belongs to one gateway") && e.Key != "gateway.site" && e.Key != "site.key_file" {
			rejected = append(rejected, e.Key)
		}
	}
	if slices.Sort(rejected); strings.Join(rejected, " ") != want {
		t.Errorf("the site config can't have %s, want %s", rejected, want)
	}
}

// A gateway starts even if its stored site config has options from another version. A new site config or a
// local config with such options is rejected.
func TestUnknownOptionsInStoredSiteConfig(t *testing.T) {
	data := t.TempDir()
	site := filepath.Join(data, SiteConfigDir, SiteConfigFile)
	await.NoError(t, os.Mkdir(filepath.Dir(site), 0o700))
	write(t, site, "uplink.ramp_up = false\nlog.level = 'warn'\n[[mqtt.route]]\nfilter = '#'\npayload = 'json'", 0o600)
	c, err := Sources{Data: data}.Effective()
	if want := []string{"mqtt.route[0].payload", "uplink.ramp_up"}; err != nil || c.Log.Level != "warn" || !slices.Equal(c.Ignored(), want) {
		t.Errorf("got level %s, %v, and ignored %q; want warn and %q", c.Log.Level, err, c.Ignored(), want)
	}
	if _, err := (Sources{Data: data}).WithSiteConfig(site, false); err == nil {
		t.Error("as a new site config: got no error")
	}
	if _, err := Load(site, ""); err == nil {
		t.Error("as a local config: got no error")
	}
}
