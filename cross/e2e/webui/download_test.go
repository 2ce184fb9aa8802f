package main

import (
	"encoding/csv"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/browser"
	"github.com/chromedp/chromedp"

	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
)

// download clicks on the link of the topic, and returns the file with the expected name.
func (tb *tab) download(name string) string {
	tb.t.Helper()
	dir := tb.t.TempDir()
	call(tb, browser.SetDownloadBehavior, browser.SetDownloadBehaviorParams{
		Behavior: browser.SetDownloadBehaviorBehaviorAllow, BrowserContextID: chromedp.FromContext(tb.ctx).BrowserContextID, DownloadPath: dir,
	})
	tb.do(chromedp.Click(chromedp.CSS("#topic [data-field=download]")))
	var content []byte
	await.True(tb.t, func() bool {
		content, _ = os.ReadFile(filepath.Join(dir, name))
		return len(content) > 0
	}, "the file %s", name)
	return string(content)
}

// A user who has logged in downloads the range that the plot shows, and gets what `cistern tail` prints.
func TestDownload(t *testing.T) {
	g, _ := startGateway(t)
	device, err := connect(t, g, "anna", "secret")
	rigtest.Must(t, err)
	publish(t, device, "plant/temp", false, "-20.5", "=1+1", "a,\"b\"\r", "\xff")
	publish(t, device, "plant/other", false, "1")

	b := open(t, g.WebAddress)
	b.openTab("topics")
	b.logIn("press", "secret")
	b.openTopic("plant/temp")
	file := b.download("plant-temp.csv")
	rows, err := csv.NewReader(strings.NewReader(file)).ReadAll()
	rigtest.Must(t, err)
	var values []string
	for _, row := range rows {
		values = append(values, row[2])
	}
	if want := []string{"value", "-20.5", "'=1+1", "a,\"b\"\r", "base64:/w=="}; !slices.Equal(values, want) {
		t.Errorf("got the values %q, want %q", values, want)
	}
	printed, err := g.Run("tail", "plant/temp", "--until", "now", "--csv")
	rigtest.Must(t, err)
	if file != printed {
		t.Errorf("the download is %q, but `cistern tail` prints %q", file, printed)
	}

	eval[int](b, `form = document.querySelector("#topic form"), form.range.value = "Infinity", form.until.value = "2200-01-01T12:00", form.dispatchEvent(new Event("change")), 0`)
	b.await(`/from=beginning&until=2200-01-0/.test(document.querySelector("#topic [data-field=download]").href)`)
	b.check()
}

// A file that lacks messages says so in its name, and one that is cut short is not saved.
func TestIncompleteDownload(t *testing.T) {
	openFailing := func(fail func() error) *tab {
		p := newPlant(3)
		p.endTail = fail
		b := open(t, startWith(t, p, p))
		b.openTab("topics")
		b.openTopic("bremen/line1/press1/temp")
		return b
	}
	b := openFailing(func() error { return errors.New(`"mqtt/1" is unavailable, sorry`) })
	b.download("INCOMPLETE-bremen-line1-press1-temp.csv")
	b.awaitText("#topic", `is incomplete: "mqtt/1" is unavailable, sorry`)

	b = openFailing(func() error { panic(http.ErrAbortHandler) })
	b.do(chromedp.Click(chromedp.CSS("#topic [data-field=download]")))
	b.awaitText("#topic", "The download has failed")
}
