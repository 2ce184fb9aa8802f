package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"cistern/gossip/base/await"
)

func write(t *testing.T, path, text string, mode os.FileMode) {
	t.Helper()
	await.NoError(t, os.WriteFile(path, []byte(text), mode))
	if err := os.Chmod(path, mode); err != nil { // the umask may have removed bits
		t.Fatal(err)
	}
}

const withUsers = "[gateway]\ndata = 'd'\n[mqtt]\n\npassword_file = 'users'\n[[mqtt.listener]]\naddress = '0.0.0.0:1883'\n"

func TestLoadResolvesPaths(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "c.toml")
	write(t, file, withUsers, 0o644)
	write(t, filepath.Join(dir, "users"), "", 0o600)
	c, err := Load(file, "")
	await.NoError(t, err)
	if c.Gateway.Data != filepath.Join(dir, "d") || c.MQTT.PasswordFile != filepath.Join(dir, "users") {
		t.Errorf("got data directory %q and password file %q, want both in %s", c.Gateway.Data, c.MQTT.PasswordFile, dir)
	}
}

func TestSecretsMustBePrivate(t *testing.T) {
	dir := t.TempDir()
	file, key := filepath.Join(dir, "c.toml"), filepath.Join(dir, "site.key")
	write(t, file, "[site]\nkey_file = 'site.key'\n", 0o644)
	for mode, want := range map[os.FileMode]string{
		0o644: "chmod 600 " + key, 0o604: "others may read it (mode 0604", 0o600: "", 0o400: "",
	} {
		write(t, key, "", 0o600)
		await.NoError(t, os.Chmod(key, mode))
		_, err := Load(file, "")
		if want == "" && err != nil {
			t.Errorf("mode %04o: got %v, want no error", mode, err)
		}
		if want != "" && (err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "c.toml:2:1: site.key_file")) {
			t.Errorf("%04o: got %v", mode, err)
		}
		os.Remove(key)
	}
	if _, err := Load(file, ""); err == nil || !strings.Contains(err.Error(), "can't be read") {
		t.Errorf("missing file: got %v, want a read error", err)
	}
}

func TestSocketPath(t *testing.T) {
	c := Default()
	if got, err := c.SocketPath(); err != nil || got != "cistern-data/cistern.sock" {
		t.Errorf("got %q, %v", got, err)
	}
	c.Gateway.Data = "/" + strings.Repeat("x", 120)
	if _, err := c.SocketPath(); err == nil {
		t.Error("a path that is too long for a socket was accepted")
	}
}
