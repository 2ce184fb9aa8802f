package cli

import (
	"strings"
	"testing"

	"cistern/agent/fleet"
)

// The status shows the uplink's bottleneck and its repeated records, whether or not there is a warning.
func TestStatusShowsUplinkLimit(t *testing.T) {
	d := busySite()
	d.Uplink.Bottleneck, d.Uplink.Resent, d.Uplink.Reordered = "the broker is slow", 12, 3
	site := fleet.SiteView(d, nil)
	var b strings.Builder
	showStatus(&b, colors{}, d, &site, false)
	got := strings.Join(strings.Fields(b.String()), " ")
	for _, want := range []string{"limit the broker is slow", "up to 12 sent twice, 3 out of order"} {
		if !strings.Contains(got, want) {
			t.Errorf("the status lacks %q:\n%s", want, b.String())
		}
	}
}
