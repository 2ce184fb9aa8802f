//go:build e2e

package service

import (
	"maps"
	"net"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/install/mosquitto"
	"cistern/agent/streams"
	"cistern/bridge/mqtt/mosquittotest"
	"cistern/gossip/base/sys"
)

func TestTakeoverWithoutSystemd(t *testing.T) {
	c := newTestHost(t)
	running := mosquittotest.Start(t, "persistence true\npersistence_location "+t.TempDir())
	_, port, _ := net.SplitHostPort(running.Address)
	c.put("m.conf", "listener "+port+" 127.0.0.1\n", 0o600)
	o, before := Takeover{File: mosquitto.Find(c.Path("m.conf")).File}, c.files()
	steps := func(r *Report, err error) string {
		t.Helper()
		c.must(err)
		return strings.Join(r.Steps, "\n")
	}
	if got := steps(c.ReplaceMosquitto(t.Context(), o)); !strings.HasPrefix(got, "Stop the Mosquitto") || !strings.Contains(got, c.ManualStartCommand()) {
		t.Errorf("got the steps\n%s", got)
	}
	installed := c.files()
	running.Stop(syscall.SIGTERM)
	if got := steps(c.ReplaceMosquitto(t.Context(), o)); !strings.HasPrefix(got, "Start the gateway") || !maps.Equal(c.files(), installed) {
		t.Errorf("the second time: got the steps\n%s\nfiles (-want +got):\n%s", got, cmp.Diff(installed, c.files()))
	}
	if err := c.Diagnose(); err != nil || c.AsUser(func() error { return sys.CheckRead(c.Path("var/lib/cistern/" + streams.SeedFile)) }) != nil {
		t.Errorf("got %v, or no retained messages for the service", err)
	}
	if got := steps(c.RestoreMosquitto(t.Context())); !strings.HasPrefix(got, "Start the Mosquitto") || !maps.Equal(c.files(), before) {
		t.Errorf("after undoing: got the steps\n%s\nfiles (-want +got):\n%s", got, cmp.Diff(before, c.files()))
	}
}
