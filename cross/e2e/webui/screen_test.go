package main

import (
	"context"
	"fmt"
	"testing"

	"github.com/chromedp/chromedp"

	"cistern/agent/api"
	"cistern/agent/fleet"
)

// troubled is a plant with three problems that share a code, and a long summary.
type troubled struct{ *plant }

func (t troubled) View(ctx context.Context, site string) fleet.View {
	v := t.plant.View(ctx, site)
	v.Summary = api.Summary{Severity: api.Failing, Headline: "packaging-hall-gateway-1 and packaging-hall-gateway-2 are down.",
		Safety: "New messages are rejected. 1,119 messages have only one copy."}
	v.Problems = []fleet.Problem{v.Problems[0], v.Problems[0], v.Problems[0]}
	v.Problems[1].Code, v.Problems[2].Code = api.QuotaExceeded, api.BridgeDown
	return v
}

// During a fault, the first screen has the summary and the plot, and no internals.
func TestFirstScreen(t *testing.T) {
	for _, gateways := range []int{3, 66} {
		p := newPlant(gateways)
		b := open(t, startWith(t, p, troubled{p}))
		b.await(`document.querySelector(".plot canvas")`)
		for _, size := range [][2]int64{{360, 640}, {1280, 720}} {
			name := fmt.Sprintf("first-screen-%d-%d", gateways, size[0])
			b.show("light", size[0], size[1])
			if bottom := eval[float64](b, `document.querySelector(".plot").getBoundingClientRect().bottom`); bottom > float64(size[1]) {
				t.Errorf("%s: the plot ends at %g, below the screen", name, bottom)
			}
			const lines = `(e => Math.round(e.clientHeight / parseFloat(getComputedStyle(e).lineHeight)))(document.querySelector("h1 [data-field=headline]"))`
			if n := eval[int](b, lines); n > 2 {
				t.Errorf("%s: the headline has %d lines", name, n)
			}
			b.awaitText("h1 [data-field=safety]", "only one copy")
			if *imageDir != "" {
				b.shootAt(name, "light", size[0], size[1])
			}
		}
		b.await(`![...document.querySelectorAll("#partitions, .details li")].some(e => e.checkVisibility())`)

		b.do(chromedp.Click(chromedp.CSS("#problems > :last-child summary")))
		const clock = `document.querySelector("#connection").innerText`
		b.await(fmt.Sprintf("%s !== %q", clock, eval[string](b, clock)))
		b.await(`[...document.querySelectorAll("#problems details")].map(d => d.open).join() === "false,false,true"`)
		b.check()
	}
}
