package cli

import (
	"os"
	"path/filepath"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/transport/sitekey"
)

// Without flags a command uses the gateway in the current directory, or else that of the installed
// package.
func TestDefaultGateway(t *testing.T) {
	t.Chdir(t.TempDir())
	original := packagedConfig
	t.Cleanup(func() { packagedConfig = original })
	packagedConfig = filepath.Join(t.TempDir(), "cistern.toml")

	data := func(p gatewayFlags) string {
		t.Helper()
		c, err := p.loadExisting()
		await.NoError(t, err)
		return c.Gateway.Data
	}
	if got := data(gatewayFlags{}); got != "cistern-data" {
		t.Errorf("without a package: got %s, want cistern-data", got)
	}
	await.NoError(t, os.WriteFile(packagedConfig, []byte("[gateway]\ndata = '/somewhere'\n"), 0o600))
	if got := data(gatewayFlags{}); got != "/somewhere" {
		t.Errorf("with a package: got %s, want /somewhere", got)
	}
	if got := data(gatewayFlags{data: "other"}); got != "other" {
		t.Errorf("with --data other: got %s, want other", got)
	}
	await.NoError(t, os.Mkdir("cistern-data", 0o700))
	if got := data(gatewayFlags{}); got != "cistern-data" {
		t.Errorf("with a data directory here: got %s, want cistern-data", got)
	}
}

// CISTERN_GATEWAY stands for --gateway, unless a flag names a gateway on this host.
func TestGatewayEnvironment(t *testing.T) {
	key := filepath.Join(t.TempDir(), "site.key")
	k, err := sitekey.Generate()
	await.NoError(t, err)
	await.NoError(t, k.Save(key))
	t.Setenv(gatewayEnv, "10.0.0.11")
	t.Setenv(keyFileEnv, key)
	t.Setenv("HOME", t.TempDir()) // without an operator key
	t.Setenv("XDG_CONFIG_HOME", "")
	for name, test := range map[string]struct {
		flags gatewayFlags
		want  string
	}{
		"no flags":         {gatewayFlags{}, "10.0.0.11"},
		"another gateway":  {gatewayFlags{remote: remote{gateway: "10.0.0.12"}}, "10.0.0.12"},
		"a data directory": {gatewayFlags{data: "d"}, ""},
	} {
		_, err := test.flags.client()
		if err != nil || test.flags.remote.gateway != test.want {
			t.Errorf("%s: got %q, %v, want %q", name, test.flags.remote.gateway, err, test.want)
		}
	}
}
