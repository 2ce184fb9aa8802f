package cli

import (
	"slices"
	"testing"

	"cistern/agent/api"
	"cistern/gossip/base/await"
)

// The command that CONFIG_MISMATCH recommclears ends the warning.
func TestConfigSetClearsConfigMismatch(t *testing.T) {
	t.Parallel()
	s := newScript(t)
	awaitWarning := func(want bool) {
		t.Helper()
		await.True(t, func() bool {
			d, err := s.status()
			if err != nil || len(d.Site.Members) == 0 || d.Site.Members[0].Fenced {
				return false // it has not registered yet
			}
			return want == slices.ContainsFunc(d.Health, func(w api.ActiveWarning) bool { return w.Code == api.ConfigMismatch })
		}, "CONFIG_MISMATCH to be active: %v", want)
	}
	file := dirKinds["site"] + listener + "[[stream]]\nname = 'mqtt'\n"
	s.write("cistern.toml", file)
	s.run("first start", "cistern site init --key-file site.key\nstart\nstop")
	s.write("cistern.toml", file+"retention = '48h'\n")
	s.run("after the edit", "start")
	awaitWarning(true)
	s.run("the hint", "cistern config set stream.mqtt.retention=48h")
	awaitWarning(false)
	s.run("restart", "stop\nstart") // the warning is also hidden while the change is rolled out
	d, err := s.status()
	await.NoError(t, err)
	if len(d.Site.ConfigDiffs) > 0 {
		t.Errorf("streams that differ after a restart: got %q, want none", d.Site.ConfigDiffs)
	}
}
