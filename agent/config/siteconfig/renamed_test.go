package siteconfig

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// previousNames is a site config as it was stored before options were renamed.
const previousNames = `ignore_local = ['mqtt.packet_bytes_max']

[mqtt]
connections_max = 77
keep_alive_max = '1h'

[site]
address = '10.0.0.10/24'
replica_lag_max = '7s'

[[stream]]
name = 'plant.values'
commit_latency_max = '20ms'
when_full = 'refuse'
`

func TestStoredConfigWithPreviousNamesApplies(t *testing.T) {
	dir := t.TempDir()
	local, site := filepath.Join(dir, "cistern.toml"), filepath.Join(dir, "site.toml")
	await.NoError(t, os.WriteFile(local, []byte("mqtt.max_packet_bytes = 500\n[[stream]]\nname = 'plant.values'\nwhen_full = 'drop_oldest'\n"), 0o600))
	await.NoError(t, os.WriteFile(site, []byte(previousNames), 0o600))

	c, err := config.Sources{File: local}.WithSiteConfig(site, true)
	if err == nil || !strings.Contains(err.Error(), "site.virtual_ip: ") {
		t.Errorf("got the error %v, want one that says that a standalone gateway has no virtual IP", err)
	}
	stream := c.Streams[0]
	for option, v := range map[string]struct{ got, want any }{
		"max_connections":    {c.MQTT.Connections, 77},
		"max_keep_alive":     {c.MQTT.KeepAlive, time.Hour},
		"max_packet_bytes":   {c.MQTT.PacketBytes, config.Default().MQTT.PacketBytes},
		"virtual_ip":         {c.Site.Address, "10.0.0.10/24"},
		"max_replica_lag":    {c.Site.MaxReplicaLag, 7 * time.Second},
		"max_commit_latency": {stream.MaxCommitLatency, 20 * time.Millisecond},
		"when_full":          {stream.WhenFull, metadata.Reject},
	} {
		if v.got != v.want {
			t.Errorf("%s: got %v, want %v", option, v.got, v.want)
		}
	}
	if ignored := c.Ignored(); len(ignored) > 0 {
		t.Errorf("the options %q are ignored", ignored)
	}
}

// The next revision has only current names, and the operator can change the options under those names.
func TestEditMigratesPreviousNames(t *testing.T) {
	d := edit(t, previousNames)
	await.NoError(t, d.Unset("mqtt.max_connections"))
	text := document(t, d, 2).Text
	if strings.Contains(text, "_max") || strings.Contains(text, "77") || !strings.Contains(text, "max_keep_alive = '1h'") {
		t.Errorf("got the site config:\n%s", text)
	}
}

// Gateways verify a change that came through the upstream by replaying its signed steps, which have the previous names.
func TestDerivationWithPreviousNamesStaysValid(t *testing.T) {
	key, err := operator.Generate("anna")
	await.NoError(t, err)
	base := &configdata.Document{Revision: 1, Committed: true, Timeout: time.Minute, Text: "[mqtt]\nconnections_max = 77\n"}
	base.Sign(key)
	change := configdata.Change{Site: "plant-7", Revision: 2, Timeout: time.Minute, Steps: []configdata.Step{
		{Path: "mqtt.connections_max", Unset: true},
		{Path: "stream.a.when_full", Value: "refuse"},
	}}
	change.Sign(key)
	derived := &configdata.Document{Revision: 2, Timeout: time.Minute, Text: "[[stream]]\nname = 'a'\nwhen_full = 'refuse'\n",
		Derived: &configdata.Derivation{Base: base, Changes: []configdata.Change{change}}}
	await.NoError(t, Verify(derived, operator.PublicKeys{key.Public()}))

	derived.Text = strings.Replace(derived.Text, "refuse", "drop_oldest", 1)
	if Verify(derived, operator.PublicKeys{key.Public()}) == nil {
		t.Error("a document that the steps don't lead to is accepted")
	}
}

// Previous names are not aliases: wherever an operator writes one, the error suggests the current name.
func TestPreviousNamesAreRejected(t *testing.T) {
	for _, c := range []struct{ path, value, toml, want string }{
		{"mqtt.connections_max", "5", "mqtt.connections_max = 5", "max_connections"},
		{"site.address", "10.0.0.10/24", "site.address = '10.0.0.10/24'", "virtual_ip"},
		{"stream.a.commit_latency_max", "1s", "stream = [{name = 'a', commit_latency_max = '1s'}]", "max_commit_latency"},
		{"stream.a.when_full", "refuse", "stream = [{name = 'a', when_full = 'refuse'}]", "reject"},
	} {
		_, localErr := config.Parse("cistern.toml", []byte(c.toml))
		draft := newDraft()
		await.NoError(t, draft.Set(c.path, c.value))
		_, setErr := draft.Document("", 1, time.Minute)
		for where, err := range map[string]error{
			"local config":           localErr,
			"set":                    setErr,
			"set via the upstream":   new(ChangeRequest).Set(c.path, c.value),
			"apply via the upstream": new(ChangeRequest).Replace("f", c.toml),
		} {
			if err == nil || !strings.Contains(err.Error(), `did you mean "`+c.want+`"?`) {
				t.Errorf("%s, %s: got %v, want a suggestion of %s", c.path, where, err, c.want)
			}
		}
	}
}
