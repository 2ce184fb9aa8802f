package agent

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/agent/datadir"
	"cistern/gossip/base/porttest"
)

// checkStart calls check.Start with the given config and data directory.
func checkStart(t *testing.T, data, toml string) (running bool, err error) {
	t.Helper()
	c, err := config.Parse("test", []byte(toml))
	if err != nil {
		t.Fatal(err)
	}
	c.Gateway.Data = data
	running, errs := check.Start(c)
	return running, errors.Join(errs...)
}

// TestCheckStart checks that check.Start returns the errors that a start would. A running gateway's own
// addresses do not count as conflicts.
func TestCheckStart(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	const stream, quiet = "[[stream]]\nname = 'mqtt'\npartitions = %d\n", "mqtt.listener = []\n"
	a := newAgent(t, fmt.Sprintf(stream, 3))
	stop := run(t, a)
	a.awaitMQTT(t)
	own := fmt.Sprintf("[[mqtt.listener]]\naddress = '%s'\n", a.servers.MQTT().Addrs()[0])
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	data := a.config.Gateway.Data
	if running, err := checkStart(t, data, own+fmt.Sprintf(stream, 3)); err != nil || !running {
		t.Errorf("configuration of the running gateway: got %v, running %v; want no error, true", err, running)
	}
	if _, err := checkStart(t, t.TempDir(), own); err == nil || !strings.Contains(err.Error(), "uses "+a.servers.MQTT().Addrs()[0].String()) {
		t.Errorf("address of another gateway: got %v, want an error that names it", err)
	}
	stop()
	for name, tc := range map[string]struct{ data, toml, want string }{
		"same configuration":          {data, quiet + fmt.Sprintf(stream, 3), ""},
		"more partitions":             {data, quiet + fmt.Sprintf(stream, 4), ""},
		"stream removed":              {data, quiet, "keep partitions = 3"},
		"a new directory":             {filepath.Join(t.TempDir(), "a", "b"), quiet, ""},
		"fewer partitions":            {data, quiet + fmt.Sprintf(stream, 1), "keep partitions = 3"},
		"data is a file":              {file, quiet, "not a directory"},
		"an address in use":           {t.TempDir(), quiet + fmt.Sprintf("kafka.listen = '%s'", taken.Addr()), "listen in [kafka]: this gateway uses " + taken.Addr().String()},
		"an address twice":            {t.TempDir(), strings.Repeat("[[mqtt.listener]]\naddress = '"+porttest.Reserve(t)+"'\n", 2), "for something else already"},
		"another host's address":      {t.TempDir(), "[[mqtt.listener]]\naddress = '192.0.2.1:0'\nanonymous = true", "this host currently has no such address"},
		"the socket is a file":        {t.TempDir(), quiet + fmt.Sprintf("status.socket = %q", file), "is not a socket"},
		"no sockets there":            {t.TempDir(), quiet + "status.socket = '/sys/s'", "socket in [status]: listen unix /sys/s"},
		"no files there":              {"/sys/cistern", quiet + fmt.Sprintf("status.socket = %q", file+".sock"), "/sys"},
		"no directory for the socket": {t.TempDir(), quiet + "status.socket = '/nowhere/s'", "socket in [status]"},
	} {
		running, err := checkStart(t, tc.data, tc.toml)
		if running || (err == nil) != (tc.want == "") || (err != nil && !strings.Contains(err.Error(), tc.want)) {
			t.Errorf("%s: got %v, running %v; want %q, false", name, err, running, tc.want)
		}
	}
}

func TestRunWithoutListener(t *testing.T) {
	a := newAgent(t, "")
	a.config.MQTT.Listeners = nil
	run(t, a)
	a.awaitMQTT(t)
	if d := a.Status(); len(d.MQTT.Listeners) != 0 {
		t.Errorf("got listeners %v, want none", d.MQTT.Listeners)
	}
}

// A new gateway is refused on a small disk, by check and by run. One that may have a backlog is not.
func TestSmallDisk(t *testing.T) {
	const quiet = "mqtt.listener = []\n"
	used := newAgent(t, "")
	stop := run(t, used)
	used.awaitMQTT(t)
	stop()
	defer func(f func(string) (int64, error)) { datadir.FreeBytes = f }(datadir.FreeBytes)
	datadir.FreeBytes = func(string) (int64, error) { return 16 << 20, nil }

	c := used.config
	if _, err := checkStart(t, c.Gateway.Data, quiet); err != nil {
		t.Errorf("with a journal: got %v, want no error", err)
	}
	c.Gateway.Data = t.TempDir()
	_, checkErr := checkStart(t, c.Gateway.Data, quiet)
	for _, err := range []error{checkErr, Run(t.Context(), c, nil, "test", testLog(t), Process{})} {
		if want := "has 16MiB free; a gateway needs at least 32MiB"; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	if left, _ := os.ReadDir(c.Gateway.Data); len(left) > 0 {
		t.Errorf("%v are left in the directory", left)
	}
}
