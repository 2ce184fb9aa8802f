//go:build e2e

package cli

import (
	"slices"
	"testing"

	"cistern/agent/api"
	"cistern/gossip/base/await"
)

// The command that CONFIG_INVALID recommends ends the warning.
func TestConfigSetClearsConfigMismatch(t *testing.T) {
	t.Parallel()
	g := newGateway(t)
	awaitWarning := func(want bool) {
		t.Helper()
		g.awaitStatus(func(d *api.Document) bool {
			if len(d.Site.Members) == 0 || d.Site.Members[0].Fenced {
				return false // it has not registered yet
			}
			return want == slices.ContainsFunc(d.Health, func(w api.ActiveWarning) bool { return w.Code == api.ConfigInvalid })
		}, "CONFIG_INVALID to be active: %v", want)
	}
	const site = "[site]\nkey_file = 'site.key'\ngossip = '127.0.0.1:0'\nlisten = '127.0.0.1:0'\nbootstrap_expect = 1\n"
	file := site + listener + "[[stream]]\nname = 'mqtt'\n"
	g.write("cistern.toml", file)
	g.run("site init --key-file site.key")
	g.start()
	g.stop()
	g.write("cistern.toml", file+"retention = '48h'\n")
	g.start()
	awaitWarning(true)
	g.run("config set stream.mqtt.retention=48h")
	awaitWarning(false)
	g.restart() // the warning is also hidden while the change is rolled out
	d, err := g.status()
	await.NoError(t, err)
	if len(d.Site.ConfigDiffs) > 0 {
		t.Errorf("streams that differ after a restart: got %q, want none", d.Site.ConfigDiffs)
	}
}
