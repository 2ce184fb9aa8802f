//go:build e2e

package main

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
)

func TestPlayground(t *testing.T) {
	t.Parallel()
	bin := t.TempDir()
	await.NoError(t, rig.Build(t.Context(), "../../..", bin, "cistern/agent/cistern", "cistern/cross/demo/playground"))
	tmp, err := os.MkdirTemp("", "") // t.TempDir may be too long for a Unix socket
	await.NoError(t, err)
	t.Cleanup(func() { os.RemoveAll(tmp) })
	checkCleanedUp := func(t *testing.T) {
		t.Helper()
		data, _ := filepath.Glob(filepath.Join(tmp, "*"))
		links, _ := filepath.Glob(filepath.Join(bin, "site*"))
		if left := append(data, links...); len(left) > 0 {
			t.Errorf("the playground left %v behind", left)
		}
	}

	t.Run("a value survives a killed gateway and an outage", func(t *testing.T) {
		taken, err := net.Listen("tcp", "127.0.0.1:0")
		await.NoError(t, err)
		defer taken.Close()
		stdin, keys, err := os.Pipe()
		await.NoError(t, err)
		defer stdin.Close()
		s := startSession(t, bin, tmp, stdin, "-mqtt-port="+portOf(taken.Addr().String()))
		press := func(key, response string) {
			t.Helper()
			s.offset = len(s.output())
			fmt.Fprintln(keys, key)
			s.expect(response)
		}
		addresses := s.expect(`Web UI (\S+) +MQTT (\S+) +Kafka (\S+)\n`)
		web, mqtt, kafka := addresses[0], addresses[1], addresses[2]
		s.expect("another program has " + portOf(taken.Addr().String()))
		status := strings.Fields(s.expect(`(\S+ status --data \S+) `)[0])
		survivor := s.expect(`gateway-3[ *]+up +MQTT (\S+) `)[0]
		checkKafka := func(want ...string) {
			t.Helper()
			var got []string
			await.NoError(t, fakekafka.NewReader(kafka).Each(await.Context(t), "mqtt", func(r fakekafka.Record) {
				if r.Key == ownTopic {
					got = append(got, string(r.Value))
				}
			}))
			if !slices.Equal(got, want) {
				t.Errorf("Kafka has %q, want %q", got, want)
			}
		}
		awaitNoNotes := func() {
			t.Helper()
			await.True(t, func() bool {
				out, _ := exec.Command(status[0], append(status[1:], "--wide")...).CombinedOutput()
				return strings.HasPrefix(string(out), "All is well.") && !strings.Contains(string(out), "note:")
			}, "a status without warnings and notes")
		}

		press("p", `1 in Kafka, the latest: my/topic 21.5`)
		awaitNoNotes()
		press("u", `Cut the uplink`)
		await.NoError(t, publishOnce(mqtt, "test", ownTopic, "before the kill", await.Limit))
		press("1", `gateway-1 +killed`) // it is the first owner of the virtual IP
		await.NoError(t, publishOnce(mqtt, "test", ownTopic, "after the kill", await.Limit))
		s.expect(`health .*gateway-1 is down`)
		checkKafka("21.5")

		page, err := http.Get(web)
		await.NoError(t, err)
		page.Body.Close()
		if page.StatusCode != http.StatusOK {
			t.Errorf("the web UI responds with %s", page.Status)
		}
		if out, err := exec.Command(status[0], status[1:]...).CombinedOutput(); !strings.Contains(string(out), "of site playground") {
			t.Errorf("%v: got %v and\n%s\nwant the status of a gateway", status, err, out)
		}

		press("1u", `Restored the uplink`)
		keys.Close() // the playground keeps running
		s.expect(`gateway-1[ *]+up`)
		s.expect(`3 in Kafka, the latest: my/topic after the kill`)
		checkKafka("21.5", "before the kill", "after the kill")
		awaitNoNotes()

		await.NoError(t, s.cmd.Process.Signal(syscall.SIGTERM))
		await.NoError(t, s.cmd.Wait())
		checkCleanedUp(t)
		if isServed(portOf(survivor)) {
			t.Error("gateway-3 is still running")
		}
	})

	t.Run("Kafka is unreachable", func(t *testing.T) {
		kafka := porttest.Reserve(t)
		s := startSession(t, bin, tmp, nil, "-mqtt-port=0", "-kafka="+kafka)
		s.expect(`(?s)can't use Kafka at ` + kafka + `.*refused`)
		if err := s.cmd.Wait(); err == nil {
			t.Error("the exit status is 0")
		}
		checkCleanedUp(t)
	})
}
