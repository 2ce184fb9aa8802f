//go:build e2e

package cli

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"cistern/agent/config"
	"cistern/agent/host/privdrop"
	"cistern/gossip/base/await"
	"cistern/segstore"
)

const serviceUID = 65534

// machine has a root-owned config, a data directory owned by the service user, and a root-owned directory with
// the file "secret". Commands run in processes of their own, since they change their user.
type machine struct {
	*testing.T
	config, data, private string
}

func newMachine(t *testing.T) *machine {
	if !privdrop.IsRoot() {
		t.Skip("needs root")
	}
	t.Parallel()
	dir, err := os.MkdirTemp("", "m") // the parent of t.TempDir is closed to others
	await.NoError(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	m := &machine{t, filepath.Join(dir, config.MainFile), filepath.Join(dir, "data"), filepath.Join(dir, "private")}
	await.NoError(t, errors.Join(os.Chmod(dir, 0o755), os.Mkdir(m.data, 0o750), os.Mkdir(m.private, 0o700),
		os.WriteFile(m.config, []byte("gateway.data = 'data'\nmqtt.listener = []\n"), 0o644),
		os.WriteFile(filepath.Join(m.private, "secret"), []byte("TOP-SECRET"), 0o600)))
	return m
}

func (m *machine) command(line string) *exec.Cmd {
	c := exec.CommandContext(m.Context(), testBinary(m), strings.Fields(line)...)
	c.Dir, c.Env = m.private, append(os.Environ(), runMainEnv+"=1")
	return c
}

// fill runs the gateway once, and gives its files to the service's user.
func (m *machine) fill() {
	gateway := m.command("run --config " + m.config)
	await.NoError(m, gateway.Start())
	await.True(m, func() bool {
		return m.command("status --json --config "+m.config).Run() == nil && segstore.Exists(m.data)
	}, "the gateway to run")
	await.NoError(m, errors.Join(gateway.Process.Signal(os.Interrupt), gateway.Wait()))
	await.NoError(m, exec.Command("chown", "-R", fmt.Sprintf("%d:%[1]d", serviceUID), m.data).Run())
}

func TestRootFollowsNoLinkInDataDirectory(t *testing.T) {
	m := newMachine(t)
	m.fill()
	secret, created := filepath.Join(m.private, "secret"), filepath.Join(m.private, "created")
	lock := filepath.Join(m.data, "lock")
	await.NoError(t, errors.Join(os.Remove(lock), os.Symlink(created, lock), os.Symlink(secret, filepath.Join(m.data, "name")),
		os.Symlink(secret, filepath.Join(m.data, "x.pack"))))
	for _, line := range []string{"check", "dump", "bundle", "site remove --yes", "site init --install"} {
		if out, _ := m.command(line + " --config " + m.config).CombinedOutput(); bytes.Contains(out, []byte("TOP-SECRET")) {
			t.Errorf("%s has read a file of root:\n%s", line, out)
		}
		if _, err := os.Stat(created); err == nil {
			t.Fatalf("%s has created a file in a directory of root", line)
		}
	}
	if out, _ := m.command("dump " + m.data + "/x.pack").CombinedOutput(); !bytes.Contains(out, []byte("permission denied")) {
		t.Errorf("dump of a link: got %s, want that it is denied", out)
	}
}

func TestRootLeavesNoFilesInDataDirectory(t *testing.T) {
	m := newMachine(t)
	m.fill()
	await.NoError(t, os.Remove(filepath.Join(m.data, "lock")))
	for _, line := range []string{"check", "dump", "bundle"} {
		if out, err := m.command(line + " --config " + m.config).CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", line, err, out)
		}
	}
	await.NoError(t, filepath.WalkDir(m.data, func(path string, _ fs.DirEntry, err error) error {
		if uid, _ := privdrop.OwnerOf(path); uid != serviceUID {
			t.Errorf("%s belongs to user %d", path, uid)
		}
		return err
	}))
}

func TestCommandsDistrustResponses(t *testing.T) {
	m := newMachine(t)
	l, err := net.Listen("unix", filepath.Join(m.data, "cistern.sock"))
	await.NoError(t, err)
	defer l.Close()
	go http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/api/v1/devices":
			http.Redirect(w, r, "/containers/create", http.StatusTemporaryRedirect)
		case "/containers/create":
			t.Error("the command has followed a redirect")
		default:
			fmt.Fprint(w, `{"gateway": {"name": "\u001b]52;c;aWQK\u0007"}}`)
		}
	}))
	_ = m.command("devices --config " + m.config).Run()
	if out, _ := m.command("status --config " + m.config).CombinedOutput(); bytes.ContainsAny(out, "\x1b\a") || !bytes.Contains(out, []byte("]52;c;")) {
		t.Errorf("got %q, want the name without control characters", out)
	}
}
