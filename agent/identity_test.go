//go:build e2e

package agent

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/mqtt/mosquittotest"
	"cistern/gossip/base/await"

	paho "github.com/eclipse/paho.mqtt.golang"
)

// cloneDisk returns c with a copy of its data directory.
func cloneDisk(t *testing.T, c config.Config) config.Config {
	original := c.Gateway.Data
	c.Gateway.Data = newAgent(t, "").config.Gateway.Data
	if err := os.CopyFS(c.Gateway.Data, os.DirFS(original)); err != nil {
		t.Fatal(err)
	}
	return c
}

// Each gateway has exactly one report key upstream, even after a restart or a rename. Neither a gateway with
// the same name nor a clone of its disk replaces or deletes its report.
func TestEachGatewayHasOneKey(t *testing.T) {
	t.Parallel()
	upstream := newUpstream(t, 1)
	reader := readReports(t, upstream)
	reader.hasIDs = true
	toml := fmt.Sprintf("[gateway]\nname = 'pi'\n[uplink]\nkafka.brokers = [%q]", upstream.ListenAddrs()[0])
	runOnce := func(c config.Config) (key string) {
		t.Helper()
		c.Status.Report = 50 * time.Millisecond
		a := New(c, "test", testLog(t))
		stop := run(t, a)
		a.awaitMQTT(t)
		key = api.ReportKey("default", c.Gateway.Name, a.instanceID)
		delete(reader.latest, key)
		reader.await("report of "+key, func(latest map[string]*api.Report) bool { return latest[key] != nil })
		await.True(t, func() bool { return string(a.store.State().Get("reports/key")) == a.instanceID+key }, "the previous key to be deleted")
		stop()
		return key
	}
	first := newAgent(t, toml).config
	want := []string{runOnce(first), runOnce(newAgent(t, toml).config), runOnce(cloneDisk(t, first))}
	if again := runOnce(first); again != want[0] {
		t.Errorf("after a restart the key is %s, want %s", again, want[0])
	}
	first.Gateway.Name = "hall"
	want[0] = runOnce(first)
	slices.Sort(want)
	reader.await(fmt.Sprint("reports of exactly ", want), func(latest map[string]*api.Report) bool {
		return slices.Equal(want, slices.DeleteFunc(slices.Sorted(maps.Keys(latest)), func(key string) bool { return latest[key] == nil }))
	})
}

// On an upstream MQTT broker, gateways with the same name have distinct client IDs and retained reports.
func TestSameNameAtMQTTUpstream(t *testing.T) {
	t.Parallel()
	broker := mosquittotest.Start(t, "").Address
	upstream, topics := observe(t, broker), make(chan string, 100)
	upstream.wait(upstream.client.Subscribe("cistern.status/default/+", 1, func(_ paho.Client, m paho.Message) { topics <- m.Topic() }))
	ids, seen := map[string]bool{}, map[string]bool{}
	for range 2 {
		a := newAgent(t, fmt.Sprintf("[gateway]\nname = 'pi'\n[internal]\nramp_up = false\n[uplink]\nmqtt.url = 'mqtt://%s'", broker))
		a.config.Status.Report = 200 * time.Millisecond
		run(t, a)
		observe(t, a.awaitMQTT(t)).publish("x")
		upstream.expect("x")
		ids[a.upstream.ClientID()] = true
	}
	for len(seen) < 2 {
		seen[await.Value(t, topics, "reports under two topics")] = true
	}
	if len(ids) != 2 {
		t.Errorf("got the client ids %v, want two", ids)
	}
}
