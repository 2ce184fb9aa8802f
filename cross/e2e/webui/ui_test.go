package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"cistern/agent/admin/webui"
	"cistern/gossip/base/await"
	"cistern/gossip/base/human"
)

// start serves the web UI with fake data and returns its address.
func start(t *testing.T, gateways int) string {
	t.Helper()
	p := newPlant(gateways)
	return startWith(t, p, p)
}

// startWith is like start, with the arguments of serve.
func startWith(t *testing.T, p *plant, views webui.Source) string {
	t.Helper()
	s, err := serve(p, views, "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return s.Addr().String()
}

func TestNumbersAreFormattedAsByCommands(t *testing.T) {
	b := open(t, start(t, 1))
	want := map[string]string{"backlog({records: 1010})": "1,010", "backlog({records: 1010, at_most: true})": "≤ 1,010"}
	for _, n := range []int64{0, 1, 9, 155, 999, 1000, 1023, 1024, 4097, 10_138, 10_241, 99_999, 1<<20 - 1, 1_572_864, 70 << 30, 1_319_413_953_331, 1 << 50} {
		want[fmt.Sprintf("count(%d)", n)] = human.Count(n)
		want[fmt.Sprintf("bytes(%d)", n)] = human.Bytes(n)
		want[fmt.Sprintf("plural(%d, 'batch')", n)] = human.Plural(n, "batch")
		want[fmt.Sprintf("plural(%d, 'record')", n)] = human.Plural(n, "record")
	}
	for _, r := range []float64{0, 0.04, 3.46, 9.99, 10, 1199.6} {
		want[fmt.Sprintf("rate(%g)", r)] = human.Rate(r)
	}
	for _, s := range []float64{-1, 0, 0.9, 45.5, 59.99, 60, 3599, 3600, 7500, 86_399, 86_400, 273_600, 5e8} {
		want[fmt.Sprintf("seconds(%g)", s)] = human.Seconds(s)
	}
	for expression, text := range want {
		if got := eval[string](b, "import('/human.js').then(human => human."+expression+")"); got != text {
			t.Errorf("%s is %q in the web UI, and %q in commands", expression, got, text)
		}
	}
}

// controls returns strings that identify the currently usable controls.
const controls = `[...document.querySelectorAll("a[href], summary, button, input, select, [tabindex='0']")].filter(e => e.checkVisibility()).map(describe)`

const describe = `function describe(e) { return [e.tagName, e.name, e.ariaLabel, e.innerText.slice(0, 20), e.closest("[id]").id].join("|") }; `

func TestKeyboardReachesAllControls(t *testing.T) {
	b := open(t, start(t, 3))
	b.await(`document.querySelector("#devices tbody tr")`)
	want := eval[[]string](b, describe+controls)
	if len(want) < 10 {
		t.Fatalf("the page has only the controls %q", want)
	}
	var got []string
	for range want {
		b.do(chromedp.KeyEvent(kb.Tab))
		got = append(got, eval[string](b, describe+"describe(document.activeElement)"))
	}
	if !slices.Equal(got, want) {
		t.Errorf("Tab reaches\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// TestUpdatesKeepFocusAndSelection lets the page refresh while someone is using it.
func TestUpdatesKeepFocusAndSelection(t *testing.T) {
	b := open(t, start(t, 3))
	b.do(chromedp.Focus(chromedp.CSS("#gateways tbody tr:last-child a")))
	eval[int](b, `getSelection().selectAllChildren(document.querySelector("#gateways h2")), scrollTo(0, 200), 0`)
	state := func() string {
		return eval[string](b, `[document.activeElement.innerText, getSelection(), scrollY].join("|")`)
	}
	before, clock := state(), eval[string](b, `document.querySelector("#connection").innerText`)
	b.await(fmt.Sprintf(`document.querySelector("#connection").innerText !== %q`, clock))
	if after := state(); after != before || !strings.HasPrefix(before, "gateway-") {
		t.Errorf("focus, selection and scroll position: %q after an update, %q before", after, before)
	}
}

func TestPauseAsksFirst(t *testing.T) {
	b := open(t, start(t, 3))
	requests := func() int {
		eval[int](b, "new Promise(done => setTimeout(done, 0, 0))") // the page has handled all events
		b.mu.Lock()
		defer b.mu.Unlock()
		return b.posts
	}
	b.do(chromedp.Click(chromedp.CSS("#drain [name=pause]")), chromedp.Click(chromedp.CSS("#pause .danger")))
	b.awaitText("h1", "The drain is paused")
	before := requests()
	b.do(chromedp.Click(chromedp.CSS("#drain [name=pause]")), chromedp.KeyEvent(kb.Escape))
	b.await(`!document.querySelector("#pause").open`)
	if after := requests(); before != 1 || after != 1 {
		t.Errorf("%d admin requests after a confirmation, and %d after Escape; want 1", before, after)
	}
}

func TestCopyTheCommand(t *testing.T) {
	b := open(t, start(t, 3))
	eval[int](b, `navigator.clipboard.writeText = async text => window.copied = text, 0`)
	b.do(chromedp.Click(chromedp.CSS("#problems .command button")))
	b.await(`window.copied === "cistern user add valve-3"`)
}

func TestEnterAppliesTheFilterOfMessages(t *testing.T) {
	b := open(t, start(t, 3))
	b.openTab("topics")
	b.do(chromedp.SendKeys(chromedp.CSS("#tail input"), "bremen/line1/#"), chromedp.Click(chromedp.CSS("#tail button")))
	b.awaitText("#tail ol", "bremen/line1/")
	b.do(chromedp.SendKeys(chromedp.CSS("#tail input"), strings.Repeat(kb.Backspace, 3)+"2/#"+kb.Enter))
	b.awaitText("#tail ol", "bremen/line2/")
	if list, button := eval[string](b, `document.querySelector("#tail ol").innerText`), eval[string](b, `document.querySelector("#tail button").innerText`); strings.Contains(list, "line1") || button != "Pause" {
		t.Errorf("after Enter: the button is %q, and the list has\n%s", button, list)
	}
}

// tooWide returns the elements that are wider than the page, unless their parent shortens them with an ellipsis.
const tooWide = `[...document.querySelectorAll("body *")].filter(e => e.getBoundingClientRect().right > innerWidth + 1)
  .filter(e => getComputedStyle(e.parentElement).textOverflow !== "ellipsis").map(e => e.outerHTML.slice(0, 80))`

// faint returns the texts whose contrast with their background is too low for WCAG 2.2 AA.
const faint = `(() => {
  const canvas = document.createElement("canvas").getContext("2d", {willReadFrequently: true})
  const parse = color => { canvas.clearRect(0, 0, 1, 1); canvas.fillStyle = color; canvas.fillRect(0, 0, 1, 1); return canvas.getImageData(0, 0, 1, 1).data }
  const luminance = color => [...parse(color)].slice(0, 3).map(c => c / 255).map(c => c <= .04045 ? c / 12.92 : ((c + .055) / 1.055) ** 2.4)
    .reduce((sum, c, i) => sum + c * [.2126, .7152, .0722][i], 0)
  const background = e => { const color = getComputedStyle(e).backgroundColor; return parse(color)[3] ? color : background(e.parentElement) }
  return [...document.querySelectorAll("body *")].filter(e => e.checkVisibility() && [...e.childNodes].some(n => n.nodeType === 3 && n.data.trim()))
    .filter(e => { const [a, b] = [luminance(getComputedStyle(e).color), luminance(background(e))].sort(); return (b + .05) / (a + .05) < 4.5 })
    .map(e => e.outerHTML.slice(0, 80))
})()`

func TestReadable(t *testing.T) {
	for _, gateways := range []int{3, 500} {
		b := open(t, start(t, gateways))
		b.await(`document.querySelector(".plot canvas")`)
		eval[int](b, `document.querySelectorAll("details").forEach(d => d.open = true), 0`)
		b.checkReadable(fmt.Sprint(gateways, " gateways"))
		if gateways == 3 {
			b.openTab("topics")
			b.awaitText(".tree", "retained")
			b.checkReadable("topic tree")
			b.openTopic("bremen/line1/press1/temp")
			b.checkReadable("topic")
		}
		b.check()
	}
}

// checkReadable checks the width and the contrast of the page in both color schemes and at several sizes.
func (tb *tab) checkReadable(name string) {
	for _, scheme := range []string{"light", "dark"} {
		for _, width := range []int64{320, 360, 768, 780, 1160, 1280} {
			tb.show(scheme, width, 740)
			var wide []string
			fits := func() bool { // the plot gets the new width some time after the page
				wide = eval[[]string](tb, tooWide)
				return len(wide) == 0 && eval[int64](tb, "document.documentElement.scrollWidth") <= width
			}
			if !await.Until(fits) {
				tb.t.Fatalf("%s, %d pixels: too wide are %q", name, width, wide)
			}
			if texts := eval[[]string](tb, faint); len(texts) > 0 {
				tb.t.Errorf("%s, %s, %d pixels: too little contrast in %q", name, scheme, width, texts)
			}
		}
	}
}

// TestFleet finds a site among many, opens it, and goes back.
func TestFleet(t *testing.T) {
	b := open(t, start(t, 3000))
	const rows = `document.querySelectorAll("#sites tbody tr").length`
	b.awaitText("#sites h2", "1,000")
	b.awaitText("#sites tbody tr", "is not reporting")
	b.do(chromedp.Click(chromedp.CSS("#sites .more")))
	b.await(rows + " === 220")
	b.do(chromedp.SendKeys(chromedp.CSS("#sites input"), "plant-999"))
	b.await(rows + " === 1")
	b.awaitText("#sites tbody [data-field=buffer]", "15 months")
	b.awaitText("#buffer", "full in about 14 months (plant-")
	b.do(chromedp.Click(chromedp.CSS("#sites tbody a")))
	b.awaitText("#gateways tbody", "gateway-3")
	b.await(`document.title.startsWith("All is well.") && document.title.endsWith("plant-999")`)
	b.awaitText("#buffer", "buffer about 15 months")
	b.awaitText("#gateways tbody [data-field=buffer]", "15 months")
	b.do(chromedp.Click(chromedp.CSS("#all-sites")))
	b.await(`document.querySelector("#sites").checkVisibility() && !document.querySelector("#gateways").checkVisibility()`)
	b.check()
}
