package main

import (
	"fmt"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/cross/internal/rig/rigtest"
)

// TestDeviceDetails opens a dead device with the keyboard, and others by their links.
func TestDeviceDetails(t *testing.T) {
	b := open(t, start(t, 3))
	const row, dialog = "#devices tbody tr:nth-child(2)", `document.querySelector("#device")`
	b.awaitText(row, "offline since ")
	b.awaitText(row, "keep-alive timeout")
	b.awaitText("#devices tbody tr:nth-child(3)", "silent")
	b.awaitText("#devices tbody tr:nth-child(3) [data-field=published]", "2h")
	b.do(chromedp.Focus(chromedp.CSS(row+" a")), chromedp.KeyEvent(kb.Enter))
	for _, text := range []string{"press-4", "keep-alive timeout: it sent nothing", "MQTT 3.1.1", "persistent", "bremen/<b>press</b>/#", "QoS 1"} {
		b.awaitText("#device", text)
	}
	b.awaitText("#device [data-field=queued]", "1,204")
	for _, scheme := range []string{"light", "dark"} {
		b.show(scheme, 320, 740)
		b.await(dialog + ".scrollWidth <= " + dialog + ".clientWidth && " + dialog + ".getBoundingClientRect().right <= innerWidth")
		if texts := eval[[]string](b, faint); len(texts) > 0 {
			t.Errorf("%s: too little contrast in %q", scheme, texts)
		}
	}
	b.do(chromedp.KeyEvent(kb.Escape))
	b.await(`!location.hash && document.activeElement.innerText === "press-4"`)
	eval[int](b, "history.back(), 0")
	b.await(dialog + ".open")

	eval[int](b, `location.hash = "device=press-2", 0`)
	b.awaitText("#device", "connected since ")
	b.awaitText("#device [data-field=queued]", "unknown")
	b.awaitText("#device [data-field=published]", "s ago)")
	b.await(`/\d/.test(document.querySelector("#device [data-field=value]").innerText)`)
	b.do(chromedp.Click(chromedp.CSS("#device [data-field=topics] a")))
	b.awaitText("#topic h2", "bremen/line1/press2/temp")
	b.await(`document.querySelector(".messages li")?.checkVisibility() && !` + dialog + ".open")
	eval[int](b, `location.hash = "device=nothing", 0`)
	b.awaitText("#device", "No such device")
	b.check()
}

// A dead device's dialog has its own last messages, whatever others have published since.
func TestValuesOfADeadDevice(t *testing.T) {
	s, other := startOpenSite(t)
	boiler, err := connect(t, s.Gateway, "boiler", "")
	rigtest.Must(t, err)
	publish(t, boiler, "boiler/temp", false, "70", "71")
	publish(t, boiler, "plant/alarm", true, "own")
	publish(t, other, "plant/alarm", true, "foreign")
	boiler.Disconnect(0)
	var last mqtt.Token
	for i := range 60_000 {
		if last = other.Publish(fmt.Sprint("other/", i%50), 1, false, "1"); i%1000 == 999 {
			last.Wait()
		}
	}
	rigtest.Must(t, last.Error())

	b := openURL(t, "http://"+s.Gateway.WebAddress+"/#device=boiler")
	b.awaitText("#device [data-field=topics]", "plant/alarm")
	if got := eval[string](b, `[...document.querySelectorAll("#device [data-field=value]")].map(e => e.innerText).join()`); got != "71,own" {
		t.Errorf("got the values %q, want 71,own; the dialog has\n%s", got, b.text("#device"))
	}
	b.check()
}
