package main

import (
	"flag"
	"os"
	"path/filepath"
	"testing"

	"github.com/chromedp/cdproto/page"

	"cistern/cross/internal/rig/rigtest"
)

var imageDir = flag.String("images", "", "write screenshots into this `directory`")

// TestImages takes the screenshots for the docs, using fake data.
func TestImages(t *testing.T) {
	if *imageDir == "" {
		return
	}
	open(t, start(t, 3)).shootAt("page", "light", 1180, 1500)
	b := open(t, start(t, 3))
	b.openTab("topics")
	b.openTopic("bremen/line1/press2/temp")
	b.shootAt("topics", "light", 1180, 900)
	open(t, start(t, 500)).shootAt("page-fleet", "light", 1180, 1100)
}

// shoot takes screenshots of the first screen at desktop and phone sizes, in light and dark mode, if -images
// is set.
func (tb *tab) shoot(name string) {
	if *imageDir == "" {
		return
	}
	eval[int](tb, showAsPackaged)
	for _, scheme := range []string{"dark", "light"} {
		tb.shootAt("health/"+name+"-phone-"+scheme, scheme, 390, 844)
		tb.shootAt("health/"+name+"-desktop-"+scheme, scheme, 1280, 800)
	}
}

// showAsPackaged makes the suggested commands read as they do with the Debian package, without the test's temporary paths.
const showAsPackaged = `{
	const shorten = () => document.querySelectorAll('[data-field=command]').forEach(e => {
		const [, args] = e.textContent.match(/^\/\S+\/cistern (.*) --config \S+$/) ?? []
		if (args) e.textContent = 'sudo cistern ' + args
	})
	shorten()
	new MutationObserver(shorten).observe(document.body, {subtree: true, childList: true, characterData: true})
}; 0`

func (tb *tab) shootAt(name, scheme string, width, height int64) {
	tb.show(scheme, width, height)
	eval[int](tb, `document.body.style.fontFamily = "Inter, system-ui", scrollTo(0, 0), 0`) // Debian's package fonts-inter
	tb.await(`[...document.querySelectorAll(".plot, .values")].filter(e => e.checkVisibility()).every(e => e.querySelector("canvas")?.clientWidth === e.clientWidth)`)
	shot := call(tb, page.CaptureScreenshot, page.CaptureScreenshotParams{Format: page.CaptureScreenshotFormatWebp, Quality: new(int64(80))})
	path := filepath.Join(*imageDir, name+".webp")
	rigtest.Must(tb.t, os.MkdirAll(filepath.Dir(path), 0o755))
	rigtest.Must(tb.t, os.WriteFile(path, shot.Data, 0o644))
}
