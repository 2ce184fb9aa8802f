package main

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

const (
	pressAddress = "/#tab=topics&topic=bremen/line1/press1/temp"
	listedValues = `[...document.querySelectorAll(".messages code")].map(e => e.innerText).join()`
	isLoaded     = `!document.querySelector("#topic [data-field=note]").textContent.startsWith("Searching")`
)

// set gives a control a value, as a user would.
func (tb *tab) set(selector, value string) {
	tb.t.Helper()
	eval[int](tb, fmt.Sprintf(`control = document.querySelector(%q), control.value = %q, control.dispatchEvent(new Event("change", {bubbles: true})), 0`, selector, value))
}

func (tb *tab) setUntil(t time.Time) {
	tb.t.Helper()
	tb.set("#topic [name=until]", t.Format("2006-01-02T15:04:05"))
}

// checkField waits for the topic's messages, and checks which field is plotted.
func (tb *tab) checkField(when, want string) {
	tb.t.Helper()
	tb.await(isLoaded + ` && !document.querySelector("#topic figure").hidden`)
	got := eval[string](tb, `document.querySelector("#topic select").value + " " + document.querySelector(".values").ariaLabel`)
	if !strings.HasPrefix(got, want+" Plot of "+want+":") {
		tb.t.Errorf("%s: got %q, want the field %s", when, got, want)
	}
}

func TestFieldIsKept(t *testing.T) {
	p := startProxy(t, start(t, 1))
	b := openURL(t, p.URL+pressAddress)
	b.checkField("at first", "celsius")
	b.set("#topic select", "motor.rpm")
	b.do(chromedp.Click(chromedp.CSS(`#topic [value="300"]`)))
	b.checkField("with another range", "motor.rpm")
	b.setUntil(time.Now().Add(-48 * time.Hour))
	b.checkField("with an empty range", "motor.rpm")
	b.setUntil(time.Now().Add(-10 * time.Minute))
	b.checkField("with an end time", "motor.rpm")
	span := b.text("#topic [data-field=span]")
	b.openTab("overview")
	b.openTab("topics")
	b.checkField("after the other tab", "motor.rpm")
	b.reload()
	b.checkField("after a reload", "motor.rpm")
	if got := b.text("#topic [data-field=span]"); got != span || span == "" {
		t.Errorf("got the range %q after a reload, and %q before", got, span)
	}

	// A failed request makes the search start over.
	b.do(chromedp.Click(chromedp.CSS("#topic [name=live]")), chromedp.Click(chromedp.CSS("#topic .more")))
	b.await(`document.querySelectorAll(".messages li").length > 10`)
	eval[int](b, `document.querySelectorAll(".messages details")[11].open = true, 0`)
	restore := p.drop("topics/messages")
	b.awaitText("#topic [data-field=error]", "no response")
	restore()
	b.await(`document.querySelector("#topic [data-field=error]").hidden`)
	b.checkField("after a failure", "motor.rpm")
	b.await(`document.querySelectorAll(".messages details")[11]?.open`)

	b.openTopic("bremen/line1/press2/temp")
	b.checkField("with another topic", "celsius")
}

func TestDraggedRange(t *testing.T) {
	s, device := startOpenSite(t)
	for i := range 8 {
		publish(t, device, "plant/temp", false, fmt.Sprint(i))
		time.Sleep(300 * time.Millisecond) // so that they are apart in the plot
	}
	b := open(t, s.Gateway.WebAddress)
	eval[int](b, `uPlot = new Proxy(uPlot, {construct: (plot, args) => window.chart = new plot(...args)}), 0`)
	b.openTab("topics")
	b.openTopic("plant/temp")
	last := time.Now() // an end time keeps the axis still, once it has passed
	time.Sleep(time.Until(last.Truncate(time.Second).Add(time.Second)))
	b.setUntil(last)
	b.await(isLoaded + " && chart.data[0].length === 8")

	// From between 1 and 2 to between 5 and 6. Each is a position on the screen and its time.
	ends := eval[[][3]float64](b, `[1, 5].map(i => {
		const box = chart.over.getBoundingClientRect(), time = (chart.data[0][i] + chart.data[0][i + 1]) / 2
		return [box.left + chart.valToPos(time, "x"), box.top + 50, time]
	})`)
	pixel := eval[float64](b, `chart.posToVal(1, "x") - chart.posToVal(0, "x")`) // in milliseconds
	mouse := func(kind input.DispatchMouseEventType, at [3]float64) {
		call(b, input.DispatchMouseEvent, input.DispatchMouseEventParams{Type: kind, X: at[0], Y: at[1], Button: input.MouseButtonLeft, ClickCount: 1})
	}
	mouse("mouseMoved", ends[0])
	mouse("mousePressed", ends[0])
	mouse("mouseMoved", ends[1])
	mouse("mouseReleased", ends[1])
	b.await(listedValues + ` === "5,4,3,2" && chart.data[1].join() === "2,3,4,5"`)
	axis := eval[[2]float64](b, `[chart.scales.x.min, chart.scales.x.max]`)
	span := b.text("#topic [data-field=span]")
	for i, end := range axis {
		if math.Abs(end-ends[i][2]) > 3*pixel || !strings.Contains(span, time.UnixMilli(int64(end)).Format("15:04:05.000")) {
			t.Errorf("an end of the axis is at %.0f, and the page names the range %q; want %.0f", end, span, ends[i][2])
		}
	}
	var values []string
	for line := range strings.Lines(b.download("plant-temp.csv")) {
		values = append(values, strings.Split(line, ",")[2])
	}
	if got := strings.Join(values, ","); got != "value,2,3,4,5" {
		t.Errorf("the download has %s, want 2 to 5", got)
	}
	b.reload()
	b.await(listedValues + ` === "5,4,3,2"`)
	b.check()
}

// The messages of a burst have the same millisecond. The last one is neither the highest nor the lowest of the second burst.
func TestNewestValueOfABurst(t *testing.T) {
	s, device := startOpenSite(t)
	b := openURL(t, "http://"+s.Gateway.WebAddress+"/#tab=topics&topic=plant/temp&range=300")
	for _, burst := range []string{"99 98 97 96 95", strings.Repeat("1 9 ", 200) + "5"} {
		values := strings.Fields(burst)
		for _, value := range values {
			device.Publish("plant/temp", 1, false, value)
		}
		want := values[len(values)-1]
		for _, when := range []string{"live", "after a reload"} {
			b.await(fmt.Sprintf("%s.startsWith(%q) && %s", listedValues, want+",", isLoaded))
			if got := b.text("#topic [data-field=reading]"); got != want {
				t.Errorf("%s: the figure is %s, want %s", when, got, want)
			}
			b.reload()
		}
	}
}

func TestRangeMovesWithTime(t *testing.T) {
	s, device := startOpenSite(t)
	b := openURL(t, "http://"+s.Gateway.WebAddress+"/#tab=topics&topic=plant/temp")
	b.awaitText("#topic [data-field=note]", "No message is stored")
	b.setUntil(time.Now().Add(time.Hour))
	b.awaitText("#topic [data-field=note]", "No message is stored")
	publish(t, device, "plant/temp", false, "20")
	b.await(listedValues + ` === "20"`)

	eval[int](b, `location.hash = "tab=topics&topic=plant/temp&range=3", 0`)
	b.awaitText("#topic [data-field=span]", "The last 3s")
	for shown := false; !shown; shown = eval[bool](b, listedValues+`.includes("21")`) { // a busy host may miss one
		publish(t, device, "plant/temp", false, "21")
		b.awaitUpdate()
	}
	b.awaitText("#topic [data-field=note]", "No message is stored")
	if got := b.text("#topic"); strings.Contains(got, "min 21") || eval[bool](b, `Boolean(document.querySelector(".messages li, #topic pre:not([hidden]), #topic b:not(:empty)"))`) {
		t.Errorf("the page still has a message that has left its range:\n%s", got)
	}
	b.check()
}

func TestGapsInLiveMessages(t *testing.T) {
	s, device := startOpenSite(t)
	p := startProxy(t, s.Gateway.WebAddress)
	b := openURL(t, p.URL+"/#tab=topics")
	const lines = `[...document.querySelectorAll("#tail li")].map(e => e.className || e.lastElementChild.innerText).filter((e, i, all) => e !== all[i - 1]).join()`
	// resume continues the list, and publishes a value until the new request has it.
	resume := func(value string) {
		b.do(chromedp.Click(chromedp.CSS("#tail button")))
		for !eval[bool](b, fmt.Sprintf("%s.endsWith(%q)", lines, value)) {
			publish(t, device, "plant/temp", false, value)
			b.awaitUpdate()
		}
	}
	resume("1")
	b.do(chromedp.Click(chromedp.CSS("#tail button")))
	resume("2")
	b.openTab("overview")
	b.openTab("topics")
	resume("3")
	p.CloseClientConnections()
	b.awaitText("#tail [data-field=error]", "Stopped at ")
	resume("4")
	if got, want := eval[string](b, lines), "1,gap,2,gap,3,gap,4"; got != want {
		t.Errorf("got the lines %s, want %s", got, want)
	}
	b.awaitText("#tail .gap", "Gap: messages from ")

	for i := range 300 {
		device.Publish("plant/temp", 1, false, fmt.Sprint(i))
	}
	b.awaitText("#tail", "Earlier messages are not shown")
}

// The response is a stub, because a gateway sends these lines only after damage to its disk, or with an unset clock.
func TestMarksFromTheGatewayInLiveMessages(t *testing.T) {
	b := openURL(t, "http://"+start(t, 1)+"/#tab=topics")
	eval[int](b, `const real = fetch
	fetch = (url, options) => !url.includes("/tail?") ? real(url, options) : Promise.resolve(new Response([
		options.headers["Cistern-Gaps"] && {gap: {stream: "mqtt", partition: 0, from: 5, to: 8, reason: "they were lost"}},
		{time: "1970-01-01T00:00:09Z", time_uncertain: true, topic: "a", value: "1"},
	].map(line => JSON.stringify(line) + "\n").join(""))), 0`)
	b.do(chromedp.Click(chromedp.CSS("#tail button")))
	b.awaitText("#tail .gap", "Gap: 3 messages of mqtt/0 can't be shown: they were lost")
	b.awaitText("#tail time", "(clock not set)")
}

func TestEnterInTheSearch(t *testing.T) {
	s, device := startOpenSite(t)
	long := "plant/" + strings.Repeat("x", 1100) // the tree does not list it
	b := openURL(t, "http://"+s.Gateway.WebAddress+"/#tab=topics")
	enter := func(search string) {
		eval[int](b, fmt.Sprintf(`search = document.querySelector("#topics input"), search.value = %q, search.dispatchEvent(new Event("input")), 0`, search))
		b.do(chromedp.SendKeys(chromedp.CSS("#topics input"), kb.Enter))
	}
	for _, topic := range []string{"plant/temp", "plant/temp2", "plant/motor", long} {
		publish(t, device, topic, false, "1")
	}
	for _, search := range []string{"temp", "plant", "nothing", "plant/+"} {
		enter(search)
		b.awaitText("#topics", "No topic has exactly this name.")
		if eval[bool](b, `document.querySelector("#topic").checkVisibility()`) {
			t.Errorf("%q opens the topic %s", search, b.text("#topic h2"))
		}
	}
	for search, want := range map[string]string{"plant/temp": "plant/temp", "moto": "plant/motor", long: long} {
		enter(search)
		b.await(fmt.Sprintf(`document.querySelector("#topic h2").textContent === %q`, want))
	}
	b.check()
}

// No choice undoes another one.
func TestChoicesAreKept(t *testing.T) {
	b := open(t, start(t, 3))
	b.await(`document.querySelector("#devices tbody a")`)
	b.do(chromedp.Click(chromedp.CSS("#gateways [data-key=gateway-2] a")), chromedp.Click(chromedp.CSS(`#ranges [value="900"]`)))
	b.do(chromedp.Click(chromedp.CSS("#devices tbody a")))
	b.await(`document.querySelector("#device").open`)
	b.do(chromedp.KeyEvent(kb.Escape))
	b.await(`!location.hash.includes("device")`)

	b.openTab("topics")
	const line1 = `.tree [aria-label="Topics below bremen/line1"]`
	b.do(chromedp.Click(chromedp.CSS(line1)))
	b.await(`!document.querySelector("[data-topic^='bremen/line1/']")`)
	b.do(chromedp.SendKeys(chromedp.CSS("#topics input"), "1"))
	b.await(`document.querySelector("[data-topic^='bremen/line1/']")`)
	b.do(chromedp.SendKeys(chromedp.CSS("#topics input"), kb.Backspace))
	b.await(`document.querySelector("[data-topic^='bremen/line2/']")`)
	if eval[bool](b, `Boolean(document.querySelector("[data-topic^='bremen/line1/']"))`) {
		t.Error("a search has expanded a branch for good")
	}

	b.openTab("overview")
	b.reload()
	b.await(`document.querySelector("#ranges [aria-pressed=true]").value === "900" && document.querySelector("#gateway-title").innerText === "gateway-2"`)
}
