package main

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"

	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// tab is a page in Chromium.
type tab struct {
	t   *testing.T
	ctx context.Context

	mu       sync.Mutex
	problems []string // errors and warnings of the page
	hosts    []string // to which the page has sent requests
	posts    int      // POST requests
}

// chromium is the context of the browser that all tests share, since starting one takes seconds.
var chromium context.Context

// binaries builds the gateway once for all tests.
var binaries func() (rig.Binaries, error)

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "webui")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)
	binaries = sync.OnceValues(func() (rig.Binaries, error) { return rig.BuildBinaries(context.Background(), dir) })

	options := append(slices.Clone(chromedp.DefaultExecAllocatorOptions[:]),
		chromedp.DisableGPU, chromedp.Flag("disable-quic", true), chromedp.Flag("disable-component-update", true),
		chromedp.Flag("ignore-certificate-errors", true))
	if os.Geteuid() == 0 {
		options = append(options, chromedp.NoSandbox) // Chromium does not start as root without it
	}
	allocator, stop := chromedp.NewExecAllocator(context.Background(), options...)
	defer stop()
	chromium, stop = chromedp.NewContext(allocator)
	defer stop()
	if err := chromedp.Do(chromium, chromedp.Evaluate[chromedp.Void]("0")); err != nil { // starts Chromium
		panic(err)
	}
	m.Run()
}

// open opens a page in a new tab, which shares no state with other tabs.
func open(t *testing.T, address string) *tab { return openURL(t, "http://"+address) }

func openURL(t *testing.T, url string) *tab {
	t.Helper()
	b := &tab{t: t}
	var closeTab func()
	b.ctx, closeTab = chromedp.NewContext(chromium, chromedp.WithNewBrowserContext(), chromedp.WithListener(b.record))
	t.Cleanup(closeTab)
	b.do(chromedp.Evaluate[chromedp.Void]("0")) // opens the tab
	call(b, network.Enable, network.EnableParams{})
	call(b, log.Enable, cdp.Empty{})
	b.show("light", 1280, 900)
	b.do(chromedp.Navigate(url))
	b.await(`!document.querySelector("#pipeline").hidden`)
	return b
}

func (tb *tab) record(event any) {
	tb.mu.Lock()
	defer tb.mu.Unlock()
	switch e := event.(type) {
	case *network.EventRequestWillBeSent:
		if e.Request.Method == "POST" {
			tb.posts++
		}
		if strings.HasPrefix(e.Request.URL, "data:") {
			return // an icon of Chromium's own date picker
		}
		if u, err := url.Parse(e.Request.URL); err != nil || !slices.Contains(tb.hosts, u.Host) {
			tb.hosts = append(tb.hosts, u.Host)
		}
	case *log.EventEntryAdded:
		tb.problems = append(tb.problems, fmt.Sprint(e.Entry.Level, ": ", e.Entry.Text, " ", e.Entry.URL))
	case *runtime.EventExceptionThrown:
		tb.problems = append(tb.problems, e.ExceptionDetails.Text+" "+e.ExceptionDetails.Exception.Description)
	case *runtime.EventConsoleAPICalled:
		tb.problems = append(tb.problems, "console."+string(e.Type))
	}
}

// check fails the test if the page logged an error or a warning, or sent a request to another server.
func (tb *tab) check() {
	tb.t.Helper()
	tb.mu.Lock()
	defer tb.mu.Unlock()
	if len(tb.problems) > 0 || len(tb.hosts) != 1 {
		tb.t.Fatalf("problems %q, requests to %q; want no problem, and one server", tb.problems, tb.hosts)
	}
}

func (tb *tab) do(steps ...chromedp.Action[chromedp.Void]) {
	tb.t.Helper()
	if err := chromedp.Do(tb.ctx, steps...); err != nil {
		tb.t.Fatal(err)
	}
}

// call sends a command of the DevTools protocol.
func call[P, R any](b *tab, command cdp.Command[P, R], parameters P) R {
	b.t.Helper()
	result, err := chromedp.Call(b.ctx, command, parameters)
	if err != nil {
		b.t.Fatalf("%s: %v", command.Method, err)
	}
	return result
}

// show sets the color scheme and the size of the page.
func (tb *tab) show(scheme string, width, height int64) {
	tb.t.Helper()
	call(tb, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}}})
	tb.do(chromedp.EmulateViewport(width, height))
}

// eval returns the value of a JavaScript expression.
func eval[T any](b *tab, expression string) T {
	b.t.Helper()
	value, err := chromedp.Run(b.ctx, chromedp.Evaluate[T](expression, chromedp.EvalAwaitPromise))
	if err != nil {
		b.t.Fatalf("%s: %v", expression, err)
	}
	return value
}

// await waits until a JavaScript expression is true, and returns the time that it took.
func (tb *tab) await(expression string) time.Duration {
	tb.t.Helper()
	began := time.Now()
	if !await.Until(func() bool { return eval[bool](tb, "Boolean("+expression+")") }) {
		tb.t.Fatalf("after %s still waiting for %s; the page shows\n%s", await.Limit, expression, eval[string](tb, "document.body.innerText"))
	}
	return time.Since(began)
}

// awaitText waits until the first element matching selector contains text.
func (tb *tab) awaitText(selector, text string) time.Duration {
	tb.t.Helper()
	return tb.await(fmt.Sprintf("document.querySelector(%q)?.innerText.includes(%q)", selector, text))
}

// text returns the text of the first element matching selector.
func (tb *tab) text(selector string) string {
	tb.t.Helper()
	return eval[string](tb, fmt.Sprintf("document.querySelector(%q).innerText", selector))
}

// awaitUpdate waits until the page has shown another response.
func (tb *tab) awaitUpdate() {
	tb.t.Helper()
	tb.await(fmt.Sprintf(`document.querySelector("#connection").innerText !== %q`, tb.text("#connection")))
}

// reload loads the page's address anew.
func (tb *tab) reload() {
	tb.t.Helper()
	tb.do(chromedp.Reload())
	tb.await(`!document.querySelector("#pipeline").hidden`)
}
