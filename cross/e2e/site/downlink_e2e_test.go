//go:build e2e && verify

package site

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/bridge/downlink"
	"cistern/bridge/status"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
)

// awaitCommandReader waits until one of the given gateways is reading commands, and returns it.
func awaitCommandReader(t *testing.T, among ...*Gateway) (reader *Gateway) {
	t.Helper()
	poll(t, func() bool {
		i := slices.IndexFunc(among, func(g *Gateway) bool {
			d, err := g.quickStatus(t.Context())
			return err == nil && d.Downlink.Reading
		})
		if i >= 0 {
			reader = among[i]
		}
		return i >= 0
	}, "a gateway to read the commands")
	return reader
}

// In TestCommandsFromUpstream, the reading gateway loses its uplink, is killed, and hangs. Then the site
// loses its uplink, the device goes offline, and the upstream is restored from a backup. The device receives
// each command exactly once and in order. (60 s)
func TestCommandsFromUpstream(t *testing.T) {
	t.Parallel()
	s := startSiteWith(t, 3, &Site{separateUplink: true, uplinkTOML: "timeout = '2s'\n", toml: Stream(3, 2) + rigtest.DownlinkTOML,
		internalTOML: "drain_after = '1s'\ndrain_back_after = '3s'"})
	ctx, commander := t.Context(), rigtest.NewCommander(t, s.Upstream.Address())
	sent := 0
	send := func() (ids []string) {
		for range 10 {
			sent++
			ids = append(ids, fmt.Sprint(sent))
			commander.Send(rigtest.Command(fmt.Sprint(sent)))
		}
		return ids
	}
	connect := func(g *Gateway) *rigtest.Press { return rigtest.ConnectPress(t, g.Address, s.DeviceHost.dial) }
	take := func(p *rigtest.Press, ids []string) {
		t.Helper()
		p.Expect(ids...)
		commander.Expect(ids[len(ids)-1], downlink.Delivered)
		p.Disconnect()
	}

	for _, fault := range []struct {
		name       string
		begin, end func(g *Gateway) error
	}{
		{"uplink cut", func(g *Gateway) error { return s.Net.Cut(g.Host, s.UplinkHost) }, func(*Gateway) error { return s.Net.EndCuts() }},
		{"kill -9", func(g *Gateway) error { g.Kill(); return nil }, func(g *Gateway) error { return g.Start(ctx) }},
		{"SIGSTOP", (*Gateway).Pause, (*Gateway).Resume}, // it wakes up with a response from the upstream and a stale position
	} {
		must(t, s.AwaitInSync(ctx))
		reader := awaitCommandReader(t, s.Gateways...)
		t.Logf("%s: %s", reader.Gateway.Name, fault.name)
		press, ids := connect(s.Others(reader)[0]), send()
		must(t, fault.begin(reader))
		press.Expect(append(ids, send()...)...)
		must(t, fault.end(reader))
		take(press, send())
	}

	s.Uplink.Cut()
	late := rigtest.Command("late", "mqtt.expiry=60")
	late.Timestamp = time.Now().Add(-time.Hour)
	commander.Send(late)
	ids := send()
	s.Uplink.Restore(s.Upstream.Address())
	commander.Expect("late", downlink.Expired)
	commander.Expect(ids[9], downlink.Pending)
	take(connect(s.Gateways[0]), ids)

	dir, backup := filepath.Join(s.dir, "upstream"), filepath.Join(s.dir, "backup")
	restartUpstream := func(meanwhile func()) {
		s.Uplink.Cut()
		s.Upstream.Kill()
		meanwhile()
		must(t, s.Upstream.Start())
		commander = rigtest.NewCommander(t, s.Upstream.Address())
	}
	restartUpstream(func() { must(t, os.CopyFS(backup, os.DirFS(dir))) })
	s.Uplink.Restore(s.Upstream.Address())
	take(connect(s.Gateways[1]), send())
	restartUpstream(func() { must(t, os.RemoveAll(dir)); must(t, os.Rename(backup, dir)) })
	ids = append(send(), send()...) // the topic is longer than before
	s.Uplink.Restore(s.Upstream.Address())
	take(connect(s.Gateways[2]), ids)
	must(t, s.Gateways[0].AwaitStatus(await.Context(t), func(d *api.Document) bool {
		return d.Downlink.CommandCounts == status.CommandCounts{Stored: int64(sent), Delivered: int64(sent), Expired: 1} && d.Downlink.LastGap != nil
	}))
}
