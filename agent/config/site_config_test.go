package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
)

const localConfigBase = `
[gateway]
name = "gateway-1"
[mqtt]
max_keep_alive = "30m"
[[mqtt.listener]]
address = "127.0.0.1:1"
[[mqtt.listener]]
address = "127.0.0.1:2"
cert_file = "none"
key_file = "none"
[[stream]]
name = "alarms"
min_insync = 1
commit_window = "10ms"
[[stream]]
name = "values"
[[mqtt.route]]
filter = "a/#"
stream = "alarms"
`

func loadWith(t *testing.T, base, siteConfig string) (Config, error) {
	t.Helper()
	dir := t.TempDir()
	file, own := filepath.Join(dir, "cistern.toml"), filepath.Join(dir, "site-config", "site.toml")
	await.NoError(t, os.Mkdir(filepath.Dir(own), 0o700))
	write(t, file, base, 0o644)
	write(t, own, siteConfig, 0o600)
	write(t, filepath.Join(dir, "site-config", "rules"), "topic #", 0o600)
	c, err := Load(file, "")
	if base == "" {
		c, err = Default(), nil
	}
	if err != nil && !strings.Contains(err.Error(), "none") {
		t.Fatal(err)
	}
	return c.Sources().WithSiteConfig(own, false)
}

func TestSiteConfigOverridesLocalConfig(t *testing.T) {
	c, err := loadWith(t, localConfigBase, `
mqtt.max_keep_alive = "1h"
mqtt.acl_file = "rules"
uplink.bytes_per_second = "64KiB"
[[stream]]
name = "new"
[[stream]]
name = "alarms"
commit_window = "20ms"
[[mqtt.listener]]
address = "127.0.0.1:3"
`)
	await.NoError(t, err)
	alarms, _ := c.Stream("alarms")
	var names []string
	for _, s := range c.Streams {
		names = append(names, s.Name)
	}
	if c.Gateway.Name != "gateway-1" {
		t.Errorf("c.Gateway.Name = %q, want \"gateway-1\"", c.Gateway.Name)
	}
	if c.MQTT.KeepAlive != time.Hour {
		t.Errorf("c.MQTT.KeepAlive = %v, want %v", c.MQTT.KeepAlive, time.Hour)
	}
	if c.Uplink.BytesPerSecond != 64<<10 {
		t.Errorf("c.Uplink.BytesPerSecond = %v, want %v", c.Uplink.BytesPerSecond, 64<<10)
	}
	if filepath.Base(filepath.Dir(c.MQTT.ACLFile)) != "site-config" {
		t.Errorf("the ACL file is %s, want one in site-config", c.MQTT.ACLFile)
	}
	if alarms.CommitWindow != 20*time.Millisecond || alarms.MinInsync != 1 || strings.Join(names, " ") != "alarms values new mqtt" {
		t.Errorf("streams: got %v, alarms %+v; want the window from the site config and min_insync from the local config", names, alarms)
	}
	if len(c.MQTT.Listeners) != 1 || c.MQTT.Listeners[0].Address != "127.0.0.1:3" || c.MQTT.Routes[0].Filter != "a/#" {
		t.Errorf("lists: got %+v, %+v; want the listener from the site config and the routes from the local config", c.MQTT.Listeners, c.MQTT.Routes)
	}
	if without, err := c.Sources().Local(); err == nil || without.MQTT.KeepAlive != 30*time.Minute {
		t.Errorf("without a site config: got %s, %v; want the file's value, and the error about its missing certificate", without.MQTT.KeepAlive, err)
	}
	c.MoveFiles(filepath.Dir(c.MQTT.ACLFile), "/elsewhere")
	if c.MQTT.ACLFile != "/elsewhere/rules" {
		t.Errorf("MoveFiles: got %s", c.MQTT.ACLFile)
	}
}

func TestSiteConfigWithoutLocalConfig(t *testing.T) {
	c, err := loadWith(t, "", "log.level = 'warn'\n[[stream]]\nname = 'a'")
	await.NoError(t, err)
	got := map[string]string{"level": c.Log.Level, "data": c.Gateway.Data, "stream": c.Streams[0].Name}
	want := map[string]string{"level": "warn", "data": Default().Gateway.Data, "stream": "a"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("options (-want +got):\n%s", diff)
	}
}

func TestSiteConfigErrors(t *testing.T) {
	base := strings.ReplaceAll(localConfigBase, "cert_file = \"none\"\nkey_file = \"none\"\n", "")
	for siteConfig, want := range map[string]string{
		"gateway.name = 'x'":         "site config: gateway.name: belongs to one gateway, and can't be set for the site",
		"[kafka]\nadvertise = 'x'":   "site config: kafka.advertise: belongs to one gateway",
		"[status]\nsocket = '/x'":    "site config: status.socket: belongs",
		"site.zone = 'x'":            "site config: site.zone: belongs",
		"mqtt.max_keep_alive = '1x'": "site config: mqtt.max_keep_alive: ",
		"mqtt.max_keepalive = '1h'":  `did you mean "max_keep_alive"?`,
		"stream = 5":                 "site config: stream: is 5",
		"[[stream]]\nname = 'values'\nreplicas = 2\nmin_insync = 3":         "site config: stream[1].min_insync: is 3; at most 2",
		"[[mqtt.route]]\nfilter = '#'\nstream = 'alarm'":                    `site config: mqtt.route[0].stream: stream "alarm" is not declared (did you mean "alarms"?)`,
		"[[mqtt.listener]]\naddress = '127.0.0.1:1'\ncert_file = 'missing'": "site config: mqtt.listener[0]",
		"[site]\nvirtual_ip = '10.0.0.10/24'\nzone = 'x'":                   "site config: site.zone: belongs",
		"log = [": "site config: ",
	} {
		if _, err := loadWith(t, base, siteConfig); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s:\n got %v\nwant %s", siteConfig, err, want)
		}
	}
}
