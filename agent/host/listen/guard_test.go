//go:build e2e

package listen

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"cistern/agent/config"
	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/mosquittotest"
)

func TestServiceYieldsPorts(t *testing.T) {
	root := t.TempDir()
	t.Setenv(config.PackageRootEnv, root)
	t.Setenv("INVOCATION_ID", "1")
	t.Setenv("NOTIFY_SOCKET", "/nowhere")
	put := func(name, text string) {
		path := filepath.Join(root, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	c := config.Default()
	other := mosquittotest.Start(t, "") // any process but this one
	_, port, _ := net.SplitHostPort(other.Address)
	c.Gateway.Data, c.MQTT.Listeners[0].Address = root, ":"+port
	start := func(when, boot string, wantsTry, wantsLeft bool) {
		t.Helper()
		put("proc/sys/kernel/random/boot_id", boot+"\n")
		hasTried := false
		err := Guard(&c, func() error { hasTried = true; return errors.Join(Try(&c, false)...) })
		if hasTried != wantsTry || YieldsPort(err) != wantsLeft {
			t.Errorf("%s: has tried the port: %t; error %v", when, hasTried, err)
		}
	}
	start("beside another process", "1", true, true)
	other.Stop(syscall.SIGKILL)
	start("at the next boot", "2", false, true)
	start("at the boot after that", "3", false, true)
	start("by an operator", "3", true, false)
	start("at a boot after a good start", "4", true, false)

	brief := mosquittotest.Start(t, "") // like `cistern status`, which tries the ports of a gateway that does not respond yet
	meeting := c
	meeting.MQTT.Listeners = []mqtt.Listener{{Address: brief.Address}}
	err := Guard(&meeting, func() error {
		defer brief.Stop(syscall.SIGKILL)
		return errors.Join(Try(&meeting, false)...)
	})
	if !errors.Is(err, ErrPortTaken) || YieldsPort(err) {
		t.Errorf("beside a process that has the port for a moment: got %v, want an error after which the service restarts", err)
	}
	start("at the boot after that", "5", true, false)

	put("etc/systemd/system/multi-user.target.wants/mosquitto.service", "")
	put("etc/mosquitto/mosquitto.conf", "listener 1\n")
	start("beside a Mosquitto with another port", "4", true, false)
	put("etc/mosquitto/mosquitto.conf", "listener "+port+"\n")
	start("beside an enabled Mosquitto", "4", false, true)
	t.Setenv("NOTIFY_SOCKET", "")
	start("by hand", "4", true, false)

	t.Setenv("NOTIFY_SOCKET", "/nowhere")
	put("manifest", "")
	start("in use, beside an enabled Mosquitto", "4", true, false)
	c.MQTT.Listeners[0].Address = mosquittotest.Start(t, "").Address
	start("in use, beside another process", "4", true, false)
	start("in use, at the next boot", "5", true, false)
	put(TakenFile, "")
	start("after import-mosquitto --undo", "5", true, true)
	start("at the boot after that", "6", false, true)
}
