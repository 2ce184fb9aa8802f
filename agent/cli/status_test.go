package cli

import (
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/agent/api/apitest"
	"cistern/agent/fleet"
	"cistern/agent/health/warn"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
)

// The status shows the uplink's bottleneck and its repeated records, whether or not there is a warning.
func TestStatusShowsUplinkLimit(t *testing.T) {
	d := busySite()
	d.Uplink.Bottleneck, d.Uplink.Resent, d.Uplink.Reordered = "the broker is slow", 12, 3
	site := fleet.SiteView(d, nil)
	var b strings.Builder
	showStatus(&b, colors{}, d, &site, true)
	got := strings.Join(strings.Fields(b.String()), " ")
	for _, want := range []string{"limit the broker is slow", "up to 12 sent twice, 3 out of order"} {
		if !strings.Contains(got, want) {
			t.Errorf("the status lacks %q:\n%s", want, b.String())
		}
	}
}

// A dead gateway, its device and a dead uplink fit on one screen, each with its cause and its fix.
func TestStatusFitsOnAScreen(t *testing.T) {
	d, other := apitest.SiteDocument(), apitest.SiteDocument()
	other.Gateway.Name = "b"
	for _, d := range []*api.Document{d, other} {
		d.Site.NoOperators, d.Gateway.Clock, d.Gateway.WebUI = true, "unsynced", "http://127.0.0.1:7612"
		d.Storage.Forecast = api.Forecast{State: api.ForecastFilling, Seconds: 1e7}
		d.Uplink = status.Uplink{State: status.UplinkDown, Created: []string{"mqtt"},
			LastError: "no broker can be reached: broker kafka-1.example.com:9092: read tcp " + d.Gateway.Name + ":41872->203.0.113.9:9092: connection reset by peer"}
		var h warn.Health
		h.Update(&warn.Facts{Document: d})
		h.Now = func() time.Time { return time.Now().Add(time.Minute) }
		d.Health = append(h.Update(&warn.Facts{Document: d}), api.ActiveWarning{Warning: api.DevicesOffline.Warning(), Detail: "boiler has not reconnected."})
	}
	site := fleet.SiteView(d, []*api.Document{other})
	var b strings.Builder
	showStatus(&b, colors{}, d, &site, false)
	if n := strings.Count(b.String(), "\n"); n > screenHeight {
		t.Errorf("got %d lines:\n%s", n, &b)
	}
	for _, want := range []string{"c is down", "Stored messages are safe.", "cistern site invite", "kafka-1.example.com", "cistern check", "boiler"} {
		if !strings.Contains(b.String(), want) {
			t.Errorf("the status lacks %q:\n%s", want, &b)
		}
	}
}

// TestSuggestedCheckReachesTheAffectedGateway reads the status of g1 while only the uplink of g2 is down.
func TestSuggestedCheckReachesTheAffectedGateway(t *testing.T) {
	for flags, want := range map[string]string{
		"--gateway g1 --key-file k":  "cistern check --gateway 10.0.0.2:7611 --key-file k",
		"--gateway g2 --node g1":     "cistern check --gateway 10.0.0.2:7611",
		"--data /var/lib/my-gateway": "(run on g2): sudo cistern check",
	} {
		c := newStatus()
		await.NoError(t, c.ParseFlags(strings.Fields(flags)))
		d := &api.Document{Gateway: api.Gateway{Name: "g1"}, Site: &api.Site{}}
		d.Site.Members = []api.Member{{Name: "g1", Meta: api.Meta{Address: "10.0.0.1:7611"}, Self: true}, {Name: "g2", Meta: api.Meta{Address: "10.0.0.2:7611"}}}
		v := fleet.View{Gateway: "g1", Problems: []fleet.Problem{{Warning: api.UplinkDown.Warning(), Gateways: []fleet.Affected{{Name: "g2"}}}}}
		v.AdaptCommands(shellOf(c, d))
		if got := v.Problems[0].Hint + " " + v.Problems[0].Command; !strings.HasSuffix(got, want) {
			t.Errorf("status %s: got %q, want it to end in %q", flags, got, want)
		}
	}
}
