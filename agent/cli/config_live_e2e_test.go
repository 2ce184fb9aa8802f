//go:build e2e

package cli

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
	"github.com/twmb/franz-go/pkg/kfake"

	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
)

// liveGateway is a gateway with an upstream, and a device that does not reconnect.
type liveGateway struct {
	*realGateway
	toml   string
	sensor mqtt.Client
}

func startLive(t *testing.T) *liveGateway {
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "mqtt"))
	await.NoError(t, err)
	t.Cleanup(cluster.Close)
	g := &liveGateway{realGateway: newGateway(t)}
	g.toml = fmt.Sprintf("%s[uplink.kafka]\nbrokers = [%q]\n", listener, cluster.ListenAddrs()[0])
	g.write("cistern.toml", g.toml)
	g.run("operator")
	g.start()
	g.sensor = g.device()
	t.Cleanup(func() { g.sensor.Disconnect(0) })
	return g
}

// send publishes a record. It fails the test if the device has been disconnected.
func (g *liveGateway) send() {
	g.Helper()
	g.mustRespond(g.sensor.Publish("plant/temp", 1, false, "21"))
}

// reload puts text in front of the local config, and waits until the gateway has read it.
func (g *liveGateway) reload(text string) {
	g.Helper()
	reloads := func() int { return strings.Count(g.log.String(), "SIGHUP") }
	before := reloads()
	g.write("cistern.toml", text+"\n"+g.toml)
	await.NoError(g, g.process.Process.Signal(syscall.SIGHUP))
	await.True(g, func() bool { return reloads() > before }, "the reload")
}

// partitionOf returns the first partition of a stream, which is empty if the stream is not listed.
func partitionOf(d *api.Document, stream string) *api.Partition {
	for s, p := range d.Partitions() {
		if s.Name == stream {
			return p
		}
	}
	return new(api.Partition)
}

func (g *realGateway) awaitPartition(stream string, condition func(*api.Partition) bool, event string) {
	g.Helper()
	g.awaitStatus(func(d *api.Document) bool { return condition(partitionOf(d, stream)) }, "%s", event)
}

func pacing(d *api.Document) *status.Pacing { return cmp.Or(d.Uplink.Pacing, new(status.Pacing)) }

func isDrained(p *api.Partition) bool { return p.Cursor == p.HighWatermark }
func isExpired(p *api.Partition) bool { return p.HighWatermark > 0 && p.StartOffset == p.HighWatermark }

// Each live option has its effect while the device stays connected, whichever way it is changed.
func TestLiveOptions(t *testing.T) {
	t.Parallel()
	for name, set := range map[string]func(*liveGateway, string){
		"config set": func(g *liveGateway, options string) {
			g.run("config set --force " + options).wantNoStdout("reconnect")
		},
		"reload": func(g *liveGateway, options string) {
			text := strings.NewReplacer(" ", "\"\n", "=", "=\"", "stream.mqtt.", "[[stream]]\nname='mqtt'\n").Replace(options)
			g.reload(text + `"`)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g := startLive(t)
			set(g, "uplink.bytes_per_second=64KiB uplink.daily_bytes=1GiB uplink.linger=10m")
			if d, _ := g.status(); pacing(d).BytesPerSecond != 64<<10 || pacing(d).DailyBytes != 1<<30 {
				t.Errorf("got %+v, want the new limits", d.Uplink.Pacing)
			}
			g.send()
			g.awaitPartition("mqtt", isDrained, "the first record, which does not linger")
			g.send()
			g.awaitPartition("mqtt", func(p *api.Partition) bool { return p.Backlog.Lingering == 1 && p.Backlog.OldestSeconds > 3.5 }, "a record that lingers longer than by default")

			set(g, "uplink.linger=1s stream.mqtt.retention=1s")
			g.awaitPartition("mqtt", isDrained, "the record that was lingering")
			g.awaitPartition("mqtt", isExpired, "the shorter retention")
			g.send()
		})
	}
}

// A reload applies what it can, names the rest, and never restarts.
func TestReloadNamesWhatNeedsARestart(t *testing.T) {
	t.Parallel()
	g := startLive(t)
	g.reload("uplink.bytes_per_second = '64KiB'\nmqtt.max_keep_alive = '1h'")
	g.awaitStatus(func(d *api.Document) bool { return pacing(d).BytesPerSecond == 64<<10 }, "the live option")
	g.awaitOutput("status", "The reload did not apply mqtt.max_keep_alive")
	g.run("config show").wantStdout("Not in effect until the gateway restarts: mqtt.max_keep_alive$")

	g.reload("uplink.bytes_per_second = 'fast'")
	if d, _ := g.status(); pacing(d).BytesPerSecond != 64<<10 {
		t.Errorf("after a config with an error: got %+v, want no change", d.Uplink.Pacing)
	}
	g.reload("")
	g.awaitStatus(func(d *api.Document) bool { return pacing(d).BytesPerSecond == 0 }, "the default")
	g.run("status").wantNoStdout("The reload")
	g.send()
}

// config set announces a restart exactly if there is one.
func TestRestartIsAnnounced(t *testing.T) {
	t.Parallel()
	g := startLive(t)
	g.write("acl", "topic readwrite #")
	g.write("password", "secret")
	set := func(change, restartsFor string) {
		t.Helper()
		starts := func() int { return strings.Count(g.log.String(), "cistern starts") }
		before := starts()
		r := g.run("config set --force " + change)
		if restartsFor == "" {
			r.wantNoStdout("reconnect")
		} else {
			r.wantStdout(`(?s)Devices will be disconnected.* restarts, to apply ` + restartsFor + `\.\n.*runs revision`)
		}
		if hasRestarted := starts() > before; hasRestarted != (restartsFor != "") {
			t.Errorf("%s: restarted = %t", change, hasRestarted)
		}
	}
	set("mqtt.acl_file=acl uplink.linger=2s", "")
	g.write("acl", "topic readwrite plant/#")
	set("mqtt.acl_file=acl", "")
	set("stream.cistern.audit.retention=30d stream.mqtt.when_full=drop_oldest", "")
	set("stream.alarms.retention=30d", "")
	set("stream.alarms.codec=zstd", `stream\[alarms\].codec`)

	// An edit of the local config takes effect with the next rollout. A password that the gateway follows is no such edit.
	g.toml += "[uplink.proxy]\nurl = 'http://127.0.0.1:1'\nuser = 'u'\npassword_file = 'password'\n"
	g.write("cistern.toml", g.toml)
	set("uplink.linger=3s", "uplink.proxy.password_file, uplink.proxy.url, uplink.proxy.user")
	g.write("password", "another secret")
	set("uplink.linger=4s", "")
	set("uplink.proxy.password_file=password", "uplink.proxy.password_file")
	g.write("password", "a third secret")
	set("uplink.proxy.password_file=password", "uplink.proxy.password_file")
}

// A change that is rolled back leaves the previous limits, and its shorter retention has deleted nothing.
func TestRollbackOfLiveOptions(t *testing.T) {
	t.Parallel()
	const live = "uplink.bytes_per_second = '64KiB'\nstream = [{name = 'mqtt', retention = '1s'}]\n"
	for name, text := range map[string]string{"live": live, "with a restart": live + "mqtt.max_keep_alive = '1h'"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g := newGateway(t)
			g.write("cistern.toml", listener+`[[stream]]
name = "mqtt"
drain = false
[[stream]]
name = "witness"
drain = false
retention = "1s"
[[mqtt.route]]
filter = "witness"
stream = "witness"
[uplink.kafka]
brokers = ["127.0.0.1:1"]`)
			g.run("operator")
			g.start()
			await.NoError(t, g.publish("plant/temp", "21"))
			wantKept := func(when string, bytesPerSecond int64) {
				t.Helper()
				await.NoError(t, g.publish("witness", "expires after the other record would have"))
				g.awaitPartition("witness", isExpired, "retention to run")
				d, err := g.status()
				await.NoError(t, err)
				if isExpired(partitionOf(d, "mqtt")) || pacing(d).BytesPerSecond != bytesPerSecond {
					t.Errorf("%s: got %+v and %+v, want the record, and a limit of %d", when, partitionOf(d, "mqtt"), d.Uplink.Pacing, bytesPerSecond)
				}
			}
			client := api.NewClient(filepath.Join(g.dir, "cistern-data", "cistern.sock"))
			proposal := api.Proposal{Document: configdata.Document{Revision: 1, Timeout: time.Hour, Text: text}, Force: true}
			await.NoError(t, api.ProposeSiteConfig.Send(t.Context(), client, proposal))
			g.awaitOutput("config show", "runs revision 1 ")
			wantKept("during the rollout", 64<<10)
			g.run("config cancel")
			g.awaitOutput("config show", "does not use revision 1")
			wantKept("after the rollback", 0)
			if hasRestarted := strings.Count(g.log.String(), "cistern starts") > 1; hasRestarted != (name != "live") {
				t.Errorf("restarted = %t", hasRestarted)
			}

			g.write("next.toml", text)
			g.run("config apply next.toml --force")
			g.awaitPartition("mqtt", isExpired, "the shorter retention, once it is committed")
		})
	}
}

// In a site, a shorter retention has to reach the metadata, and then every replica.
func TestLiveOptionsInASite(t *testing.T) {
	t.Parallel()
	a, b := newMember(t, "a"), newMember(t, "b")
	const toml = listener + "[[stream]]\nname = 'mqtt'\ndrain = false\n"
	a.write("cistern.toml", toml)
	a.addPorts()
	a.run("operator")
	a.run("site init --install --config cistern.toml --site plant-7")
	a.start()
	b.addPorts()
	b.run(a.invitation())
	b.start()
	b.awaitInSync(2)
	device := b.device()
	defer device.Disconnect(0)
	b.mustRespond(device.Publish("plant/temp", 1, false, "21"))

	a.run("config set stream.mqtt.retention=1s uplink.linger=5s").wantStdout("in effect on 2 gateways").wantNoStdout("reconnect")
	for _, g := range []*realGateway{a, b} {
		g.awaitPartition("mqtt", func(p *api.Partition) bool { return p.StartOffset == 1 }, "the shorter retention")
		g.awaitStatus(func(d *api.Document) bool { return len(d.Site.ConfigDiffs) == 0 }, "the site and the gateway to agree")
	}
	b.mustRespond(device.Publish("plant/temp", 1, false, "21"))

	// An edit of the local config does not slip into the site with another change of its stream.
	for _, g := range []*realGateway{a, b} {
		g.write("cistern.toml", strings.Replace(g.content("cistern.toml"), "drain = false\n", "drain = false\nretention_bytes = '64MiB'\n", 1))
	}
	a.run("config set stream.mqtt.retention=2s")
	await.True(t, func() bool { // only the gateway that has altered the stream says so at once
		return slices.ContainsFunc([]*realGateway{a, b}, func(g *realGateway) bool {
			d, err := g.status()
			return err == nil && len(d.Site.ConfigDiffs) > 0
		})
	}, "the site to keep its retention_bytes")

	b.write("cistern.toml", "mqtt.max_keep_alive = '1h'\n"+b.content("cistern.toml"))
	a.run("config set uplink.linger=6s --force").wantStdout("reconnect:\\s+b restarts, to apply mqtt.max_keep_alive")
}
