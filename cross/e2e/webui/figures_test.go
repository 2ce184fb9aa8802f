package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"cistern/agent/admin/webui"
	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/bridge/status"
	"cistern/cross/internal/rig/rigtest"
)

// frozenFleet serves a real fleet.Fleet at a fixed time.
type frozenFleet struct {
	fleet fleet.Fleet
	now   time.Time
}

func (f *frozenFleet) View(_ context.Context, site string) fleet.View {
	return f.fleet.View(f.now, site)
}

func (f *frozenFleet) History(site string) fleet.History {
	return f.fleet.History(f.now, site)
}

// startOutage serves the reports of the last 40 minutes. The site "dark" has been offline for 10 minutes, and so has
// one gateway of "half". The first gateway of "fine" had a backlog half an hour ago.
func startOutage(t *testing.T) (url string, offlineSince time.Time) {
	f := &frozenFleet{now: time.Now().Truncate(time.Minute)}
	for ago := 40; ago >= 0; ago-- {
		for _, key := range []string{"dark/g1", "dark/g2", "half/g1", "half/g2", "fine/g1"} {
			site, name, _ := strings.Cut(key, "/")
			if ago < 10 && (site == "dark" || key == "half/g2") {
				continue
			}
			r := api.Report{Version: api.ReportVersion, Site: site, Gateway: name, Software: "1.4.2", NextSeconds: 60, Devices: 7,
				Uplink: status.UplinkUp, Upstream: "kafka", Rates: api.Rates{Received: 3, Drained: 3}, Backlog: api.Backlog{Records: 5}}
			messages := int64(3 * 60 * (40 - ago))
			r.Counters = api.Counters{Received: messages, Drained: messages}
			if site == "fine" && ago == 30 {
				r.Backlog.Records = 900
			}
			value, err := json.Marshal(r)
			rigtest.Must(t, err)
			f.fleet.Add(key, value, f.now.Add(-time.Duration(ago)*time.Minute))
		}
	}
	server := httptest.NewServer(webui.Handler(f))
	t.Cleanup(server.Close)
	return server.URL, f.now.Add(-10 * time.Minute)
}

func TestOfflineSitesAndPlot(t *testing.T) {
	url, since := startOutage(t)
	b := openURL(t, url)
	offline := "ffline since " + eval[string](b, fmt.Sprintf("import('/human.js').then(human => human.moment(%q))", since.Format(time.RFC3339)))
	if !strings.HasSuffix(offline, since.Format(" 15:04:05")) {
		t.Fatalf("got %q for %s", offline, since)
	}
	// awaitRow waits for the state and the figures of a row, each with its mark.
	awaitRow := func(table, key, want string) {
		t.Helper()
		b.await(fmt.Sprintf(`["state", "devices", "received", "backlog"].map(name => document.querySelector("#%s [data-key=%s] [data-field=" + name + "]"))
			.map(e => e && (e.innerText + " " + (e.dataset.lastKnown ?? "")).trim()).join("|").endsWith(%q)`, table, key, want))
	}
	awaitPlot := func(want string) {
		t.Helper()
		b.await(fmt.Sprintf(`document.querySelector("#day .plot").ariaLabel === %q`, want))
	}

	awaitRow("sites", "dark", offline+"|14 last known|6.0 last known|10 last known")
	awaitRow("sites", "half", "|14 partly last known|6.0 partly last known|10 partly last known")
	awaitRow("sites", "fine", "ok|7|3.0|5")
	b.awaitText("#pipeline", "connected, 21 more last known")
	b.awaitText("#day figcaption", "some gateways not reporting")

	b.checkReadable("offline sites")
	b.show("light", 1280, 900)

	awaitPlot("Plot of the last 39m. At most 15/s in, and 920 in the backlog")
	b.do(chromedp.Click(chromedp.CSS(`#ranges [value="900"]`)))
	awaitPlot("Plot of the last 15m. At most 15/s in, and 25 in the backlog")
	b.do(chromedp.Click(chromedp.CSS(`#ranges [value="300"]`)))
	awaitPlot("Plot of the last 5m. At most 6.0/s in, and 25 in the backlog")
	b.do(chromedp.Click(chromedp.CSS(`#ranges [value=""]`)))

	b.do(chromedp.Click(chromedp.CSS("#sites [data-key=dark] a")))
	b.awaitText("#offline", offline)
	b.await(`/^14 devices\s+last known\s+was 6.0 msg\/s\s+0 of 2 gateways\s+10 msg in backlog \(last known\)/.test(document.querySelector("#pipeline").innerText)`)
	b.await(`!document.querySelector("#pipeline [data-severity='']")`) // nothing is green
	awaitRow("gateways", "g1", offline+"|7 last known|3.0 last known|5 last known")
	b.awaitText("#day figcaption", "in unknown")
	b.awaitText("#day figcaption", "backlog unknown")
	if texts := eval[[]string](b, faint); len(texts) > 0 {
		t.Errorf("too little contrast in %q", texts)
	}
	b.check()
}

// takenOver is a plant whose page is served by another gateway after a failover, as it is at a virtual IP.
type takenOver struct {
	*plant
	hasMoved *atomic.Bool
}

func (p takenOver) View(ctx context.Context, site string) fleet.View {
	v := p.plant.View(ctx, site)
	if p.hasMoved.Load() {
		v.Gateway = "gateway-2"
	}
	return v
}

func TestDetailsFollowTheServingGateway(t *testing.T) {
	p := takenOver{newPlant(3), new(atomic.Bool)}
	b := open(t, startWith(t, p.plant, p))
	b.do(chromedp.Click(chromedp.CSS("#gateway summary")))
	b.awaitText("#gateway-title", "gateway-1")
	p.hasMoved.Store(true)
	b.awaitText("#gateway-title", "gateway-2")
}
