//go:build e2e

package agent

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/agent/rollout/upgrade"
	"cistern/agent/rollout/upgrade/upgradetest"
	"cistern/gossip/base/await"
)

// startClient starts an agent and returns a client for it.
func startClient(t *testing.T, a *Agent) *api.Client {
	t.Helper()
	run(t, a)
	socket, err := a.config.SocketPath()
	if err != nil {
		t.Fatal(err)
	}
	return api.NewClient(socket)
}

func has(d *api.Document, code api.Code) bool {
	return slices.ContainsFunc(d.Health, func(a api.ActiveWarning) bool { return a.Code == code })
}

// signedPackage writes keys for upgrades to dir, and returns a package of version 1.1.
func signedPackage(t *testing.T, dir string) (content []byte, signature string) {
	path := filepath.Join(dir, "p.deb")
	upgradetest.WritePackage(t, path, "1.1", "arm64")
	keysErr := upgrade.WriteKeys(dir)
	signer, err := upgrade.ReadSigner(filepath.Join(dir, upgrade.PrivateFile))
	await.NoError(t, err)
	signature, signErr := signer.Sign(path, upgrade.Namespace)
	content, readErr := os.ReadFile(path)
	if err := errors.Join(keysErr, signErr, readErr); err != nil {
		t.Fatal(err)
	}
	return content, signature
}

// The agent passes a package to the installer, and raises warnings during the rollout and after a rollback.
func TestUpgradeWarnings(t *testing.T) {
	dir, summary := t.TempDir(), make(chan string, 1)
	content, signature := signedPackage(t, dir)
	t.Setenv(upgrade.RootEnv, string(upgradetest.Start(t, "1.0", dir, func(string) string { return <-summary })))
	t.Cleanup(func() { close(summary) })
	c := startClient(t, newAgent(t, ""))
	await.True(t, func() bool {
		s, err := api.GetUpgradeState.Send(t.Context(), c)
		return err == nil && s.Version == "1.0" && len(s.Missing) == 0
	}, "the agent to be ready")
	awaitWarnings := func(want string) {
		t.Helper()
		await.True(t, func() bool {
			d, err := c.Status(t.Context())
			if err != nil {
				return false
			}
			got := ""
			for _, w := range d.Health {
				if strings.HasPrefix(string(w.Code), "UPGRADE_") {
					got += fmt.Sprint(w.Code, " ", w.Detail)
				}
			}
			return got == want
		}, "the warnings %q", want)
	}
	for _, attempt := range []struct{ reason, want string }{{"no network", "UPGRADE_ROLLED_BACK version 1.1: no network"}, {"", ""}} {
		if err := errors.Join(c.SendUpgrade(t.Context(), bytes.NewReader(content), int64(len(content)), signature), api.InstallUpgrade.Send(t.Context(), c, api.InstallRequest{Version: "1.1"})); err != nil {
			t.Fatal(err)
		}
		awaitWarnings("UPGRADE_IN_PROGRESS version 1.1")
		if s, err := api.GetUpgradeState.Send(t.Context(), c); err != nil || len(s.Missing) == 0 {
			t.Errorf("the process from before the upgrade passes the rollout's health check: %+v, %v", s, err)
		}
		summary <- attempt.reason
		awaitWarnings(attempt.want)
	}
}

// A new version is not ready while the drain that worked before the upgrade is stopped.
func TestUpgradeChecksTheDrain(t *testing.T) {
	dir, summary := t.TempDir(), make(chan string)
	content, signature := signedPackage(t, dir)
	t.Setenv(upgrade.RootEnv, string(upgradetest.Start(t, "1.0", dir, func(string) string { return <-summary })))
	t.Cleanup(func() { close(summary) })
	g := newMoveTest(t).newGateway()
	g.config.Site, g.config.Uplink.Kafka.CreateTopics, g.config.Status.Report = g.noSite, false, 0
	g.startUpstream()
	socket, err := g.config.SocketPath()
	await.NoError(t, err)
	c, ctx := api.NewClient(socket), await.Context(t)

	a, stop := g.start()
	g.publish(a, 1)
	await.True(t, func() bool { return a.Status().BacklogTotal().Records == 0 }, "the record to be drained")
	await.NoError(t, c.SendUpgrade(ctx, bytes.NewReader(content), int64(len(content)), signature))
	await.NoError(t, api.InstallUpgrade.Send(ctx, c, api.InstallRequest{Version: "1.1"}))
	await.True(t, func() bool { return a.upgrades.Last().Result == api.AttemptRunning }, "the installer to begin")
	stop()

	for _, run := range [][2]string{{"missing.{stream}", "the drain of mqtt/0 is stopped"}, {"{stream}", ""}} { // like a broken version, and a good one
		g.config.Uplink.Kafka.Topic = run[0]
		a, stop = g.start()
		g.publish(a, 1)
		await.True(t, func() bool {
			s, err := api.GetUpgradeState.Send(ctx, c)
			if err != nil {
				return false
			}
			missing := strings.Join(s.Missing, "; ")
			if missing == "" && run[1] != "" {
				t.Fatal("a version that does not drain is ready")
			}
			return strings.HasPrefix(missing, run[1]) && (missing == "") == (run[1] == "")
		}, "the result %q", run[1])
		stop()
	}
}
