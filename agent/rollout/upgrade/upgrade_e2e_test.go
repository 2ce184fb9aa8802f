//go:build e2e

package upgrade_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"cistern/agent/host/privdrop"
	"cistern/agent/rollout/upgrade/upgradetest"

	"cistern/agent/rollout/upgrade"
	"cistern/gossip/base/await"
)

// Keys and signatures are interoperable with ssh-keygen in both directions.
func TestOpenSSH(t *testing.T) {
	if _, err := exec.LookPath("ssh-keygen"); err != nil {
		t.Skip(err)
	}
	for _, kind := range []string{"ours", "ed25519", "ecdsa", "rsa"} {
		dir := t.TempDir()
		shell := func(script string) {
			t.Helper()
			c := exec.Command("sh", "-ec", script)
			c.Dir = dir
			if out, err := c.CombinedOutput(); err != nil {
				t.Fatalf("%s: %s: %v\n%s", kind, script, err, out)
			}
		}
		if kind == "ours" {
			await.NoError(t, upgrade.WriteKeys(dir))
		} else {
			shell(`ssh-keygen -q -N '' -f upgrade.key -t ` + kind + `; echo "cistern namespaces=\"git,cistern-*\" $(cat upgrade.key.pub)" >upgrade.pub`)
		}
		await.NoError(t, os.WriteFile(filepath.Join(dir, "ours.sig"), []byte(sign(t, dir, []byte("package"), upgrade.Namespace)), 0o600))
		shell(`printf package >p; ssh-keygen -Y verify -f upgrade.pub -I cistern -n cistern-upgrade -s ours.sig <p
			ssh-keygen -Y sign -n cistern-upgrade -f upgrade.key p`)
		keys, err := upgrade.ReadPublicKeys(filepath.Join(dir, upgrade.PublicFile))
		await.NoError(t, err)
		signature, err := upgrade.ReadSignature(filepath.Join(dir, "p"))
		await.NoError(t, err)
		if namespace, err := keys.Verify(filepath.Join(dir, "p"), signature); err != nil || namespace != upgrade.Namespace {
			t.Errorf("%s: got the namespace %q, %v", kind, namespace, err)
		}
		_, err = keys.Verify(filepath.Join(dir, "p"), sign(t, dir, []byte("package"), "file"))
		if restricted := kind != "ours"; errors.Is(err, upgrade.ErrSignature) != restricted {
			t.Errorf("%s: another namespace: got %v, want an error: %t", kind, err, restricted)
		}
	}
}

func TestRootTrustsOnlyItsOwnKeys(t *testing.T) {
	if !privdrop.IsRoot() {
		t.Skip("needs root")
	}
	for _, name := range []string{"etc/cistern", "etc/cistern/upgrade.pub"} {
		keys := newKeys(t)
		s := upgradetest.Start(t, "1.0", keys, func(string) string { return "" })
		await.NoError(t, os.Chown(filepath.Join(string(s), name), 65534, 65534))
		if err := s.Verify(t.Context(), "", ""); !errors.Is(err, privdrop.ErrNotRootOnly) {
			t.Errorf("%s belongs to the service: got %v, want %v", name, err, privdrop.ErrNotRootOnly)
		}
	}
}
