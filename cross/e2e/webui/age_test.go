package main

import (
	"context"
	"encoding/json"
	"errors"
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
	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
)

const nothingIsGreen = `![...document.querySelectorAll("main [data-severity='']")].some(e => e.checkVisibility())`

// One slow response must not put off the next request, which would notice that the gateway has died.
func TestSlowResponseAndThenNone(t *testing.T) {
	s, _ := startOpenSite(t)
	p := startProxy(t, s.Gateway.WebAddress)
	b := openURL(t, p.URL)
	release, delayed := p.hold("fleet"), time.After(8*time.Second) // the next request is due within a second
	b.awaitText("h1", "does not respond")
	<-delayed
	release()
	b.await(`!document.body.classList.contains("stale")`)
	s.Gateway.Kill()
	// It takes 3 s. A pause in proportion to the slow response would take 28 s.
	if took := b.awaitText("h1", "does not respond"); took > 20*time.Second {
		t.Errorf("the page stayed as it was for %s", took)
	}
}

// After a laptop has slept, the page is old although no request has failed.
func TestPageAfterSleep(t *testing.T) {
	b := open(t, start(t, 3))
	got := eval[string](b, `new Promise(done => new MutationObserver(() => {
		const now = Date.now
		Date.now = () => now() + 3600e3
		document.dispatchEvent(new Event("visibilitychange"))
		done(document.title + " " + document.body.className)
		Date.now = now
	}).observe(document.querySelector("#connection"), {childList: true}))`)
	if !strings.Contains(got, "stale") || strings.Contains(got, "safe") {
		t.Errorf("got %q, want a stale page whose title promises nothing", got)
	}
}

// Each part of the page that has its own requests shows its age when those hang, although the summary is current.
func TestEachPartShowsItsAge(t *testing.T) {
	for address, parts := range map[string]map[string]string{
		"#gateway=gateway-1&device=press-2":          {"#devices": "devices", "#device": "devices", "#gateway": "status", "#day": "fleet/history"},
		"#tab=topics&topic=bremen/line1/press1/temp": {"#topics": "topics", "#topic": "topics/messages"},
	} {
		p := startProxy(t, start(t, 3))
		b := openURL(t, p.URL+"/"+address)
		b.await(`document.querySelector(".messages li") && document.querySelector(".tree li") ||
			["#devices tbody tr", "#device [data-field=value]", "#partitions tbody tr", "#day [data-field=in]:not(:empty)"].every(s => document.querySelector(s))`)
		releases := map[string]func(){}
		for _, path := range parts {
			if releases[path] == nil {
				releases[path] = p.hold(path)
			}
		}
		for part := range parts {
			b.awaitText(part+" [data-field=asOf]:not([hidden])", "as of ")
		}
		b.await(`!document.body.classList.contains("stale")`)
		for _, release := range releases {
			release()
		}
		for part := range parts {
			b.await(fmt.Sprintf(`document.querySelector("%s [data-field=asOf]").hidden`, part))
		}
	}
}

// The site "dark" lost its uplink three minutes ago. In "half", g2 last reported 2 minutes ago, and was found dead just now.
func TestAgesOfReports(t *testing.T) {
	f := &frozenFleet{now: time.Now()}
	for _, g := range []struct {
		site, name  string
		ago         time.Duration
		unreachable []string
	}{{"dark", "g1", 3 * time.Minute, nil}, {"half", "g2", 2 * time.Minute, nil}, {"half", "g1", 32 * time.Second, []string{"g2"}}} {
		at := f.now.Add(-g.ago)
		r := api.Report{Version: api.ReportVersion, Site: g.site, Gateway: g.name, Time: at, NextSeconds: 120, Devices: 7, Unreachable: g.unreachable,
			Uplink: status.UplinkUp, Upstream: "kafka", Backlog: api.Backlog{Records: 19}, Delivery: api.Delivery{DrainedUpTo: at}}
		value, err := json.Marshal(r)
		rigtest.Must(t, err)
		f.fleet.Add(r.Key(), value, at)
	}
	server := httptest.NewServer(webui.Handler(f))
	t.Cleanup(server.Close)
	b := openURL(t, server.URL)
	b.awaitText("#age", "are up to 3m old.")
	b.awaitText("#sites [data-key=dark] [data-field=state]", "All was well 3m ago.")
	b.awaitText("#sites [data-key=dark] [data-field=reported]", "3m ago")
	b.awaitText("#sites [data-key=dark] [data-field=complete]", "(3m ago)")
	b.await(`document.querySelector("#sites [data-key=dark] [data-field=backlog]").dataset.lastKnown === "last known"`)

	b.do(chromedp.Click(chromedp.CSS("#sites [data-key=dark] a")))
	b.awaitText("h1", "All was well 3m ago.")
	b.await(`/^The report is 3m old\. Complete up to: .*:\d\d \(3m ago\)\.$/.test(document.querySelector("#age").innerText)`)
	b.awaitText("#pipeline", "19 msg in backlog (last known)")
	b.await(nothingIsGreen)
	b.checkReadable("an overdue site")

	eval[int](b, `location.hash = "site=half", 0`)
	b.awaitText("#gateways [data-key=g2] [data-field=reported]", "2m ago")
	if got := b.text("#gateways [data-key=g2] [data-field=state]"); got != "down" {
		t.Errorf("got the state %q, want it without the age of the report", got)
	}
	b.check()
}

func TestFleetWithoutKafka(t *testing.T) {
	s, _ := startOpenSite(t)
	address, err := rig.FreeAddress()
	rigtest.Must(t, err)
	serving := make(chan string, 1)
	server, err := rig.Start(serving, s.Gateway.Binary, "fleet", "--brokers", s.Uplink.Address(), "--serve", address)
	rigtest.Must(t, err)
	t.Cleanup(server.Kill)
	select {
	case <-serving:
	case <-server.Exited():
		t.Fatal(server.Output())
	}
	b := open(t, address)
	b.awaitText("[data-stage=upstream][data-severity='']", "connected")
	b.awaitText("#age", "The report is ")

	s.Upstream.Kill()
	b.awaitText("h1", "Not all reports were read")
	b.await(nothingIsGreen)
	b.awaitText("[data-stage=upstream]", "state unknown")
	b.awaitText("#day figcaption", "in unknown")
	b.await(fmt.Sprintf(`document.querySelector("#age").innerText !== %q`, b.text("#age")))
}

// The rates are means of half a minute, but nothing goes out from the moment of a pause.
func TestNothingGoesOutDuringAPause(t *testing.T) {
	s, device := startOpenSite(t)
	go new(site).publish(t.Context(), device, "plant/temp")
	b := open(t, s.Gateway.WebAddress)
	b.await(`parseFloat(document.querySelector("[data-stage=out]").innerText) > 0`)
	b.do(chromedp.Click(chromedp.CSS("#drain [name=pause]")), chromedp.Click(chromedp.CSS("#pause .danger")))
	b.awaitText("h1", "The drain is paused")
	// The mean would take 30 s to fall to 0.
	if took := b.await(`document.querySelector("[data-stage=out] b").innerText === "0 msg/s"`); took > 20*time.Second {
		t.Errorf("messages seemed to go out for %s", took)
	}
}

// failing is a plant whose gateways are down, and whose streams are therefore unknown, while isDown is set.
type failing struct {
	*plant
	isDown *atomic.Bool
}

func (f failing) View(ctx context.Context, site string) fleet.View {
	v := f.plant.View(ctx, site)
	if f.isDown.Load() {
		v.Problems = append(v.Problems, fleet.Problem{Warning: api.SiteNoQuorum.Warning(), Headline: "The site has no majority", Details: []string{}})
		v.Sites[0].Streams = []api.ReportStream{}
	}
	return v
}

// The dialog keeps its stream during a fault, and the advice for a failed pause ends with its cause.
func TestPauseDuringAFault(t *testing.T) {
	f := failing{newPlant(3), new(atomic.Bool)}
	f.pauseErr = errors.New("run `cistern site remove`")
	b := open(t, startWith(t, f.plant, f))
	b.do(chromedp.Click(chromedp.CSS("#drain [name=pause]")))
	eval[int](b, `document.querySelector("#pause select").value = "alarms", 0`)
	f.isDown.Store(true)
	b.awaitText("#problems", "no majority")
	if got := eval[string](b, `document.querySelector("#pause select").value`); got != "alarms" {
		t.Errorf("the dialog would pause %q, want alarms", got)
	}
	b.do(chromedp.Click(chromedp.CSS("#pause .danger")))
	b.awaitText("#drain-error", "cistern site remove")
	f.isDown.Store(false)
	b.await(`!document.querySelector("#problems").innerText.includes("no majority")`)
	if strings.Contains(b.text("main"), "site remove") {
		t.Errorf("the page still has the advice:\n%s", b.text("main"))
	}
}
