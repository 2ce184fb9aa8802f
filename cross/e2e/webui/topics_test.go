package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/bridge/auth/users"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
)

// openTab clicks on a tab, and waits until it is shown.
func (tb *tab) openTab(name string) {
	tb.t.Helper()
	tb.do(chromedp.Click(chromedp.CSS(fmt.Sprintf("#tabs [data-tab=%s]", name))))
	tb.await(fmt.Sprintf("document.body.dataset.tab === %q", name))
}

// openTopic clicks on a topic in the tree, and waits for its newest message.
func (tb *tab) openTopic(topic string) {
	tb.t.Helper()
	row := fmt.Sprintf(`[...document.querySelectorAll(".tree li")].find(li => li.dataset.topic === %q)`, topic)
	tb.await(row)
	eval[int](tb, row+".click(), 0")
	tb.await(fmt.Sprintf(`document.querySelector("#topic h2").textContent === %q && document.querySelector(".messages li")`, topic))
}

func (tb *tab) logIn(user, password string) {
	tb.t.Helper()
	tb.await(`document.querySelector("#login").checkVisibility() && !document.querySelector("#login button").disabled`)
	eval[int](tb, `document.querySelector("#login form").reset(), 0`)
	tb.do(chromedp.SendKeys(chromedp.CSS("#login [name=user]"), user), chromedp.SendKeys(chromedp.CSS("#login [name=password]"), password+kb.Enter))
}

const topicsACL = `
user anna
topic readwrite #
user press
topic read plant/#
`

// startGateway starts a standalone gateway with two users, whose password is "secret".
func startGateway(t *testing.T) (g *rig.Gateway, passwords string) {
	programs, err := binaries()
	rigtest.Must(t, err)
	passwords, acl := filepath.Join(t.TempDir(), "users"), filepath.Join(t.TempDir(), "acl")
	hash, err := users.Hash("secret", true)
	rigtest.Must(t, err)
	for _, name := range []string{"anna", "press"} {
		rigtest.Must(t, users.Edit(passwords, func(f *users.File) error { return f.SetHash(name, hash) }))
	}
	rigtest.Must(t, os.WriteFile(acl, []byte(topicsACL), 0o600))
	s, err := rig.StartSite(t.Context(), programs, "", fmt.Sprintf("[[mqtt.listener]]\naddress = '127.0.0.1:0'\n[mqtt]\npassword_file = %q\nacl_file = %q\n", passwords, acl))
	rigtest.Must(t, err)
	t.Cleanup(s.Close)
	s.Uplink.Cut()
	return s.Gateway, passwords
}

// startOpenSite starts a standalone gateway that needs no login, and connects a device.
func startOpenSite(t *testing.T) (*rig.Site, mqtt.Client) {
	programs, err := binaries()
	rigtest.Must(t, err)
	s, err := rig.StartSite(t.Context(), programs, "", "[[mqtt.listener]]\naddress = '127.0.0.1:0'\n")
	rigtest.Must(t, err)
	t.Cleanup(s.Close)
	device, err := connect(t, s.Gateway, "press", "")
	rigtest.Must(t, err)
	return s, device
}

func publish(t *testing.T, device mqtt.Client, topic string, retain bool, payloads ...string) {
	t.Helper()
	for _, payload := range payloads {
		token := device.Publish(topic, 1, retain, payload)
		token.Wait()
		rigtest.Must(t, token.Error())
	}
}

// TestTopics browses a real gateway's messages during an outage, as two users with different permissions.
func TestTopics(t *testing.T) {
	g, passwords := startGateway(t)
	device, err := connect(t, g, "anna", "secret")
	rigtest.Must(t, err)
	const hostile = `<img src=x onerror="window.hacked = true">`
	publish(t, device, "plant/temp", false, "20", "23.5", "21")
	publish(t, device, "plant/motor", true, `{"ts":1,"serial":12345678901234567890,"load":{"amps":[4,5]},"__proto__":7}`)
	publish(t, device, "plant/"+hostile, false, "\xff\x00", strings.Repeat("[", 30_000)+strings.Repeat("]", 30_000), strings.Repeat("x", 500_000), "1e999", `{"`+hostile[:10]+`":1}`, hostile)
	publish(t, device, "office/salary", false, "1")

	b := open(t, g.WebAddress)
	b.await(`document.querySelector("#account").innerText === "Log in"`)
	b.await(`!document.querySelector("#devices").checkVisibility() && !document.querySelector("#drain").checkVisibility()`)
	b.openTab("topics")
	b.logIn("press", "secret")
	b.awaitText("#topics h2", "3")
	b.awaitText(`[data-topic="plant/motor"]`, "retained")

	b.openTopic("plant/temp")
	b.awaitText("#topic figcaption", "min 20, max 23.5")
	publish(t, device, "plant/temp", false, "25")
	b.awaitText("#topic figcaption", "min 20, max 25")
	b.awaitText(`[data-topic="plant/temp"] code`, "25")
	b.await(`[...document.querySelectorAll(".messages code")].map(e => e.innerText).join() === "25,21,23.5,20"`)
	eval[int](b, `until = document.querySelector("#topic [name=until]"), until.value = "2001-01-01T00:00", until.dispatchEvent(new Event("change", {bubbles: true})), 0`)
	b.awaitText("#topic [data-field=note]", "No message is stored")
	b.do(chromedp.Click(chromedp.CSS("#topic [name=live]")))
	b.awaitText(".messages", "23.5")

	b.openTopic("plant/motor")
	b.awaitText("#topic pre", "{\n  \"ts\": 1,\n  \"serial\": 12345678901234567890,\n  \"load\": {\n    \"amps\": [")
	b.await(`[...document.querySelector("#topic select").options].map(o => o.value).join() === "serial,load.amps[0],load.amps[1],__proto__,ts"`)

	b.openTopic("plant/" + hostile)
	b.awaitText("#topic pre", hostile)
	eval[int](b, `document.querySelectorAll(".messages details").forEach(d => d.open = true), 0`)
	b.awaitText(".messages", "ff 00")
	b.awaitText(".messages", "489KiB in total")
	for _, width := range []int64{1280, 360} {
		b.show("light", width, 740)
		b.await(fmt.Sprintf("document.documentElement.scrollWidth <= %d", width))
	}
	if eval[bool](b, `Boolean(window.hacked || document.querySelector("main img") || document.body.textContent.includes("salary"))`) {
		t.Error("the page has run a payload, or shows a topic that the user may not read")
	}
	b.check()

	// The page forgets what it has shown as soon as the user is removed.
	rigtest.Must(t, users.Edit(passwords, func(f *users.File) error { return f.Remove("press") }))
	b.awaitReload()
	b.logIn("anna", "wrong")
	b.awaitText("#login", "Unknown user or wrong password.")
	b.logIn("anna", "secret")
	b.do(chromedp.Click(chromedp.CSS("#topic .back")))
	b.awaitText(".tree", "salary")
	b.openTab("overview")
	b.awaitText("#devices tbody", "anna")
	b.await(`document.querySelector("#drain").checkVisibility()`)
}

// Messages are marked during an outage. An open page clears the marks afterward, even if it has an end time.
func TestWaitingMessages(t *testing.T) {
	s, device := startOpenSite(t)
	const marks = `[...document.querySelectorAll(".messages .badge")].map(e => e.checkVisibility()).join()`

	publish(t, device, "plant/temp", false, "20")
	b := open(t, s.Gateway.WebAddress)
	b.openTab("topics")
	b.openTopic("plant/temp")
	b.await(marks + ` === "false"`)

	release := sync.OnceFunc(s.Uplink.Hold())
	defer release()
	publish(t, device, "plant/temp", false, "23.5", "21")
	b.await(marks + ` === "true,true,false"`)
	eval[int](b, `form = document.querySelector("#topic form"), form.range.value = "Infinity", form.until.value = "2200-01-01T00:00", form.dispatchEvent(new Event("change")), 0`)
	b.await(marks + ` === "true,true,false"`)
	release()
	b.await(marks + ` === "false,false,false"`)
	b.check()
}

// awaitReload waits until the page has reloaded itself. An evaluation fails if it happens at that moment.
func (tb *tab) awaitReload() {
	tb.t.Helper()
	await.True(tb.t, func() bool {
		reloaded, err := chromedp.Run(tb.ctx, chromedp.Evaluate[bool](`performance.getEntriesByType("navigation")[0].type === "reload" && document.readyState === "complete"`))
		return err == nil && reloaded
	}, "the page to reload")
}

// The plot keeps every peak of a long series, in bounded memory.
func TestSeries(t *testing.T) {
	b := open(t, start(t, 1))
	got := eval[[]float64](b, `import("/series.js").then(({Series}) => {
		const s = new Series()
		for (let i = 200000; i > 0; i--) s.add("x", 1.7e12 + i * 1000, i === 77777 ? 500 : i === 123456 ? -500 : i % 7)
		const values = s.points("x").map(p => p[1])
		return [values.length, Math.min(...values), Math.max(...values)]
	})`)
	if got[0] < 1000 || got[0] > 4000 {
		t.Errorf("got %g points, want a few thousand", got[0])
	}
	if got[1] != -500 || got[2] != 500 {
		t.Errorf("got values from %g to %g, want -500 to 500", got[1], got[2])
	}
}

// Each tick of the time axis is on the minute that its label names, whatever the range is.
func TestTimeAxis(t *testing.T) {
	b := open(t, start(t, 1))
	b.openTab("topics")
	eval[int](b, `uPlot = new Proxy(uPlot, {construct: (plot, args) => window.chart = new plot(...args)}), 0`)
	b.openTopic("bremen/line1/press1/temp")
	ticks := eval[[]int64](b, `import("/values.js").then(async ({plotValues}) => {
		const ticks = []
		for (let ms = 0; ms < 100; ms += 10) {
			await plotValues(document.querySelector("#topic figure"), "x", [[1.7e12, 1], [1.7e12 + 600000 + ms, 2]])
			ticks.push(...chart.axes[0]._splits)
		}
		return ticks
	})`)
	if len(ticks) == 0 || slices.ContainsFunc(ticks, func(ms int64) bool { return ms%60_000 != 0 }) {
		t.Errorf("got ticks at %d, want whole minutes", ticks)
	}
}
