//go:build e2e

package privdrop

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"cistern/gossip/base/await"
)

// These tests are not parallel, since they change the user of the process.

const service, person = 65534, 1000

// newTree returns a root-owned directory that contains the directories data (owned by the service) and home
// (owned by a regular user), and the file secret.
func newTree(t *testing.T) string {
	if !IsRoot() {
		t.Skip("needs root")
	}
	dir, err := os.MkdirTemp("", "owner") // the parent of t.TempDir is closed to others
	await.NoError(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	t.Cleanup(Leave)
	t.Chdir(dir)
	await.NoError(t, errors.Join(os.Chmod(dir, 0o755), os.WriteFile("secret", nil, 0o600), os.Mkdir("etc", 0o755),
		os.Mkdir("data", 0o750), os.Chown("data", service, service), os.Mkdir("home", 0o755), os.Chown("home", person, person)))
	return dir
}

func readSecret() ([]byte, error) { return os.ReadFile("secret") }

func TestFind(t *testing.T) {
	newTree(t)
	await.NoError(t, errors.Join(os.Symlink("../etc", "data/out"), os.Symlink("data/out", "through"), os.Mkdir("home/roots", 0o700)))
	for path, want := range map[string]int{
		"etc": 0, "missing": 0, "home/roots": 0, "home": person,
		"data": service, "data/missing/deeper": service, "data/out": service, "through": service, "data/out/../etc": service,
	} {
		got := 0
		if u := Find(path); u != nil {
			got = u.UID
		}
		if got != want {
			t.Errorf("%s: got user %d, want %d", path, got, want)
		}
	}
}

func TestDoHasOnlyThePermissionsOfTheUser(t *testing.T) {
	newTree(t)
	await.NoError(t, os.Symlink("../secret", "data/link"))
	await.NoError(t, Find("data").Do(func() error {
		await.NoError(t, Find("data").Do(func() error { return nil })) // a nested call must not end the outer one
		if _, err := os.ReadFile("data/link"); !errors.Is(err, fs.ErrPermission) {
			t.Errorf("a link to a file of root: got %v, want %v", err, fs.ErrPermission)
		}
		if f, err := os.OpenFile("/proc/sys/kernel/core_pattern", os.O_WRONLY, 0); err == nil {
			f.Close()
			t.Error("a sysctl can be opened for writing")
		}
		return os.WriteFile("data/new", nil, 0o600)
	}))
	if uid, _ := OwnerOf("data/new"); uid != service {
		t.Errorf("a new file belongs to user %d, want %d", uid, service)
	}
	_, err := readSecret()
	await.NoError(t, err)
}

func TestAsRootIsForOneGoroutine(t *testing.T) {
	newTree(t)
	await.NoError(t, Find("data").Enter())
	other := make(chan error)
	_, err := AsRoot(func() ([]byte, error) {
		for range 20 {
			go func() { _, err := readSecret(); other <- err }()
		}
		for range 20 {
			if err := <-other; !errors.Is(err, fs.ErrPermission) {
				t.Errorf("another goroutine: got %v, want %v", err, fs.ErrPermission)
			}
		}
		if Find("data").Do(func() error { return nil }) == nil {
			t.Error("Do has called its function as root")
		}
		return readSecret()
	})
	await.NoError(t, err)
	if _, err := readSecret(); !errors.Is(err, fs.ErrPermission) {
		t.Errorf("afterwards: got %v, want %v", err, fs.ErrPermission)
	}
}

func TestUserCannotTakeOverTheProcess(t *testing.T) {
	newTree(t)
	u := Find("data")
	await.NoError(t, u.Enter())
	for script, allowed := range map[string]bool{"true": true, "ls /proc/%d/root/": false, "cat /proc/%d/environ": false, "ls /proc/%d/fd/": false, "kill -0 %d": false} {
		c := exec.Command("sh", "-c", strings.ReplaceAll(script, "%d", fmt.Sprint(os.Getpid())))
		c.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(u.UID), Gid: uint32(u.GID)}}
		if _, err := AsRoot(c.Output); (err == nil) != allowed {
			t.Errorf("%s: got %v, want success: %t", script, err, allowed)
		}
	}
}

func TestEnterDirExplainsWhatItCannotUse(t *testing.T) {
	newTree(t)
	await.NoError(t, errors.Join(syscall.Mkfifo("data/lock", 0o666), os.MkdirAll("closed/data", 0o700), os.Chown("closed/data", service, service)))
	for dir, want := range map[string]string{"data": `"data/lock" is a FIFO`, "closed/data": "mount --bind"} {
		if err := Find(dir).EnterDir(dir); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", dir, err, want)
		}
		Leave()
	}
}

func TestCheckRootOnly(t *testing.T) {
	newTree(t)
	for _, name := range []string{"etc/key", "etc/given", "etc/open", "data/key"} {
		await.NoError(t, os.WriteFile(name, nil, 0o644))
	}
	await.NoError(t, errors.Join(os.Chown("etc/given", service, 0), os.Chmod("etc/open", 0o664),
		os.Symlink("key", "etc/link"), os.Symlink("../data/out", "etc/detour"), os.Symlink("../etc/key", "data/out")))
	for path, want := range map[string]error{
		"etc/key": nil, "etc/link": nil, "etc/missing": fs.ErrNotExist,
		"etc/given": ErrNotRootOnly, "etc/open": ErrNotRootOnly, "data/key": ErrNotRootOnly, "etc/detour": ErrNotRootOnly,
	} {
		if err := CheckRootOnly(path); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", path, err, want)
		}
	}
}

func TestDialOnlyReachesTheUser(t *testing.T) {
	newTree(t)
	listen := func(path string) error {
		l, err := net.Listen("unix", path)
		if err == nil {
			t.Cleanup(func() { l.Close() })
		}
		return err
	}
	await.NoError(t, errors.Join(listen("etc/daemon"), os.Symlink("../etc/daemon", "data/link"), Find("data").Do(func() error { return listen("data/own") })))
	for path, want := range map[string]error{"data/own": nil, "etc/daemon": nil, "data/link": ErrUntrustedSocket} {
		c, err := Dial(t.Context(), new(net.Dialer), path)
		if !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", path, err, want)
		}
		if err == nil {
			c.Close()
		}
	}
}

func TestMakeDirFollowsNoLinkOfTheUser(t *testing.T) {
	dir := newTree(t)
	u := Lookup(service)
	await.NoError(t, errors.Join(os.Symlink("../etc", "data/out"), u.MakeDir(filepath.Join(dir, "new/data"))))
	if uid, _ := OwnerOf("new/data"); uid != service {
		t.Errorf("the directory belongs to user %d, want %d", uid, service)
	}
	if err := u.MakeDir("data/out/x"); !errors.Is(err, fs.ErrPermission) {
		t.Errorf("got %v, want %v", err, fs.ErrPermission)
	}
}
