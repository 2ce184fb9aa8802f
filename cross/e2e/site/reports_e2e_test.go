//go:build e2e

package site

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// simulated is the number of gateways that exist only as reports upstream.
const simulated = 500

// startStandalone starts a standalone gateway that drains to the upstream of s.
func startStandalone(t *testing.T, s *rig.Site, site string) *rig.Gateway {
	t.Helper()
	dir, err := os.MkdirTemp("", "cistern-") // short, for the path of the socket
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	g, err := rig.NewGateway(programs.Cistern, dir, filepath.Join(dir, "data"), s.Uplink.Address(), "")
	must(t, err)
	must(t, g.Set("gateway", "site", site))
	must(t, g.Set("status", "report", "1s"))
	must(t, g.Start(t.Context()))
	t.Cleanup(g.Kill)
	return g
}

// simulate sends the reports of simulated gateways upstream, three per site. The last gateway announces its
// next report within a second, and then goes silent.
func simulate(t *testing.T, upstream string) {
	t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(upstream), kgo.DefaultProduceTopic(metadata.StatusStream))
	must(t, err)
	defer client.Close()
	for i := range simulated {
		r := api.Report{Version: api.ReportVersion, Site: fmt.Sprint("plant-", i/3), Gateway: fmt.Sprint("gateway-", i%3+1),
			NextSeconds: 3600, Uplink: "up", Backlog: api.Backlog{OldestSeconds: -1}}
		if i == simulated-1 {
			r.NextSeconds = 1
		}
		value, err := json.Marshal(&r)
		must(t, err)
		client.Produce(t.Context(), kgo.KeyStringRecord(r.Key(), string(value)), func(_ *kgo.Record, err error) {
			if err != nil {
				t.Error(err)
			}
		})
	}
	must(t, client.Flush(await.Context(t)))
}

// fleetUI is a running `cistern fleet --serve`.
type fleetUI struct {
	*testing.T
	*rig.Process
	url string
}

func serveFleetUI(t *testing.T, upstream string) *fleetUI {
	t.Helper()
	first := make(chan string, 1)
	p, err := rig.Start(first, programs.Cistern, "fleet", "--brokers", upstream, "--serve", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(p.Kill)
	url := regexp.MustCompile(`http://\S+`).FindString(await.Value(t, first, "the web UI"))
	if url == "" {
		<-p.Exited()
		t.Fatal(p.Output())
	}
	return &fleetUI{t, p, url}
}

func (u *fleetUI) view() (v fleet.View) {
	u.Helper()
	resp, err := http.Get(u.url + "/api/v1/fleet")
	must(u.T, err)
	defer resp.Body.Close()
	must(u.T, json.NewDecoder(resp.Body).Decode(&v))
	return v
}

// states returns the state of each gateway, by site and name.
func (u *fleetUI) states() map[string]string {
	u.Helper()
	states := map[string]string{}
	for _, g := range u.view().Gateways {
		states[g.Site+"/"+g.Name] = g.State
	}
	return states
}

// awaitState waits until a gateway has a state, and returns the time that this took.
func (u *fleetUI) awaitState(gateway, state string) time.Duration {
	u.Helper()
	start := time.Now()
	await.True(u.T, func() bool { return u.states()[gateway] == state }, "%s to be %s", gateway, state)
	return time.Since(start).Round(100 * time.Millisecond)
}

// `cistern fleet` shows three real sites and 500 simulated gateways. It notices a killed gateway and an
// unresponsive one. (30 s)
func TestFleetViewUpstream(t *testing.T) {
	t.Parallel()
	s, err := rig.StartMembers(t.Context(), programs, 3, "") // on loopback, where the test can reach the upstream and the web UI
	must(t, err)
	t.Cleanup(func() {
		for _, g := range s.Gateways {
			if t.Failed() {
				t.Logf("output of %s:\n%s", g.Name, g.Process().Output())
			}
		}
		s.Close()
	})
	pumphouse := startStandalone(t, s, "pumphouse")
	startStandalone(t, s, "harbour")
	upstream := s.Upstream.Address()
	await.True(t, func() bool {
		n, err := s.Upstream.Count(t.Context(), metadata.StatusStream)
		return err == nil && n > 0
	}, "the first report")
	simulate(t, upstream)

	p := serveFleetUI(t, upstream)
	await.True(t, func() bool { return len(p.states()) == simulated+5 }, "all gateways")
	p.awaitState(fmt.Sprintf("plant-%d/gateway-%d", (simulated-1)/3, (simulated-1)%3+1), fleet.Unresponsive)

	start := time.Now()
	out, err := s.Gateway.Run("fleet") // with the [uplink.kafka] of this gateway
	took := time.Since(start)
	for _, want := range []string{
		fmt.Sprintf("This concerns plant-%[2]d/gateway-%[1]d.", (simulated-1)%3+1, (simulated-1)/3),
		fmt.Sprintf("%d of %d gateways", simulated+4, simulated+5),
		fmt.Sprintf("gateways  %d at %d sites\n", simulated+5, (simulated+2)/3+3),
	} {
		if err != nil || !strings.Contains(out, want) {
			t.Errorf("got %v, want %q in\n%.3000s", err, want, out)
		}
	}

	// A gateway's first report may predate its site. The upstream then cannot tell that the others are
	// missing it.
	d, err := s.Gateways[2].Status(t.Context())
	must(t, err)
	await.True(t, func() bool {
		return slices.ContainsFunc(p.view().Gateways, func(g fleet.Gateway) bool {
			return g.Name == "gateway-3" && g.Report != nil && g.Report.ID == d.Gateway.ID
		})
	}, "a report of gateway-3 as a member")
	s.Gateways[2].Kill()
	dead := p.awaitState("default/gateway-3", fleet.Dead)
	pumphouse.Kill()
	silent := p.awaitState("pumphouse/rig", fleet.Unresponsive)
	must(t, s.Gateways[2].Start(t.Context()))
	alive := p.awaitState("default/gateway-3", fleet.Alive)

	u, err := p.Usage()
	must(t, err)
	t.Logf("%d gateways: the command takes %s, the web UI %d MiB and %s of CPU; a killed gateway is dead after %s, alive %s after its start, and one that reports every second is silent after %s",
		simulated+5, took.Round(time.Millisecond), u.RSS>>20, u.CPU, dead, alive, silent)
}
