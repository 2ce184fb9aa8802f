//go:build e2e

package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/transport/sitekey"
)

const agreementConfig = `
[gateway]
name = "%s"
site = "plant-7"
[status]
http = "%s"
[site]
key_file = "%s"
gossip = "127.0.0.1:%d"
listen = "%s"
join = ["127.0.0.1:%d"]
bootstrap_expect = 3
[uplink.kafka]
brokers = ["127.0.0.1:1"]
[[mqtt.listener]]
address = "127.0.0.1:0"
[[mqtt.route]]
filter = "one/#"
stream = "one"
[[stream]]
name = "mqtt"
partitions = 2
[[stream]]
name = "one"
partitions = 3
replicas = 1
`

// agreementRecords is the number of records that the devices publish.
const agreementRecords = 27

// agreementSite is a three-node site in which each gateway has a web UI and a device.
type agreementSite struct {
	*testing.T
	gateways []*realGateway
	webAddrs []string // addresses
}

func startAgreementSite(t *testing.T) *agreementSite {
	a := &agreementSite{T: t}
	gossip, keyFile := porttest.Number(t), filepath.Join(t.TempDir(), "site.key")
	key, err := sitekey.Generate()
	if err == nil {
		err = key.Save(keyFile)
	}
	await.NoError(t, err)
	for i := range 3 {
		g, own := newGateway(t), gossip
		if i > 0 {
			own = porttest.Number(t)
		}
		page := porttest.Reserve(t)
		g.write("c.toml", fmt.Sprintf(agreementConfig, fmt.Sprint("g", i), page, keyFile, own, porttest.Reserve(t), gossip))
		a.gateways, a.webAddrs = append(a.gateways, g), append(a.webAddrs, page)
	}
	var starting []func() // none is ready before the others have started
	for _, g := range a.gateways {
		starting = append(starting, g.launch("--config", "c.toml"))
	}
	for _, awaitReady := range starting {
		awaitReady()
	}
	return a
}

// command returns the JSON that a command prints at a gateway.
func (a *agreementSite) command(i int, line string, args ...any) (v any) {
	a.Helper()
	return a.decode(a.gateways[i].run(fmt.Sprintf(line, args...), "--json").stdout)
}

// webJSON returns the JSON that the web UI of a gateway gets.
func (a *agreementSite) webJSON(i int, path string, args ...any) any {
	a.Helper()
	r, err := http.Get("http://" + a.webAddrs[i] + fmt.Sprintf(path, args...))
	await.NoError(a, err)
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	if err != nil || r.StatusCode != http.StatusOK {
		a.Fatalf("%s: %s %s %v", path, r.Status, b, err)
	}
	return a.decode(string(b))
}

func (a *agreementSite) decode(text string) (v any) {
	a.Helper()
	if err := json.Unmarshal([]byte(text), &v); err != nil {
		a.Fatal(err, text)
	}
	return withoutTimes(v)
}

// withoutTimes removes the fields that change by themselves. That includes the times of past events, which each request
// derives anew from the monotonic clock, to within some nanoseconds.
func withoutTimes(v any) any {
	switch v := v.(type) {
	case map[string]any:
		maps.DeleteFunc(v, func(key string, _ any) bool {
			return strings.Contains(key, "second") || slices.Contains([]string{"process", "storage", "board", "seen", "since", "published", "time", "rate", "report"}, key)
		})
		for key := range v {
			v[key] = withoutTimes(v[key])
		}
	case []any:
		for i := range v {
			v[i] = withoutTimes(v[i])
		}
	}
	return v
}

// On every gateway of a site, the commands and the web UI report the same about each gateway.
func TestCommandsAndWebUIAgree(t *testing.T) {
	t.Parallel()
	a := startAgreementSite(t)
	for i, g := range a.gateways {
		device := g.device()
		defer device.Disconnect(0)
		for n := range agreementRecords / len(a.gateways) {
			g.mustRespond(device.Publish(fmt.Sprintf("one/%d/%d", i, n), 1, false, "x"))
		}
	}
	want := fmt.Sprint([]int{agreementRecords, agreementRecords, agreementRecords})
	if !await.Until(func() bool { return a.fleetBacklogs() == want }) {
		t.Errorf("backlogs of the site in the web UIs: got %s, want %s", a.fleetBacklogs(), want)
	}
	for i := range a.gateways {
		other, name := (i+1)%3, fmt.Sprint("g", i)
		var invalid string
		if !await.Until(func() bool { invalid = a.compare(i, other, name); return invalid == "" }) {
			t.Error(invalid)
		}
		tail := a.gateways[i].run("tail one/# --from beginning --follow=false --json")
		if n := strings.Count(tail.stdout, "\n"); n != agreementRecords {
			t.Errorf("tail at %s: got %d records, want those of all partitions: %d", name, n, agreementRecords)
		}
	}
	a.pauseAndKill()
}

// pauseAndKill pauses the drain on one gateway and kills another. Both surviving gateways must show this in
// all commands and in their web UIs.
func (a *agreementSite) pauseAndKill() {
	a.Helper()
	a.gateways[0].run("drain pause")
	for i := range a.gateways {
		await.True(a.T, func() bool {
			all := a.command(i, "drain").(map[string]any)["partitions"].([]any)
			return !slices.ContainsFunc(all, func(p any) bool { return p.(map[string]any)["drain_paused"] != true })
		}, "g%d to show that all partitions are paused", i)
	}
	a.gateways[2].kill()
	for i := range 2 {
		for view, dead := range map[string]func() []string{
			"cistern status":                func() []string { return deadGateways(a.command(i, "status").(map[string]any)["health"]) },
			"/health":                       func() []string { return deadGateways(a.webJSON(i, "/health").(map[string]any)["warnings"]) },
			"the problems of /api/v1/fleet": func() []string { return deadGateways(a.webJSON(i, "/api/v1/fleet").(map[string]any)["problems"]) },
		} {
			await.True(a.T, func() bool { return slices.Equal(dead(), []string{"g2"}) }, "g2 to be dead once in %s of g%d", view, i)
		}
	}
}

// deadGateways returns the gateways that are dead by these warnings or problems.
func deadGateways(warnings any) (gateways []string) {
	for _, w := range warnings.([]any) {
		w := w.(map[string]any)
		if w["code"] != string(api.GatewayDown) {
			continue
		}
		about, _ := w["about"].([]any)
		for _, name := range about {
			gateways = append(gateways, name.(string))
		}
		affected, _ := w["gateways"].([]any)
		for _, g := range affected {
			gateways = append(gateways, g.(map[string]any)["name"].(string))
		}
	}
	return gateways
}

// fleetBacklogs returns the site's backlog as shown by each web UI, and flags it if the gateways' drains add
// up to a different total.
func (a *agreementSite) fleetBacklogs() string {
	a.Helper()
	var shown []string
	left := 0.0
	for i := range a.gateways {
		site := a.webJSON(i, "/api/v1/fleet").(map[string]any)["sites"].([]any)[0].(map[string]any)
		shown = append(shown, fmt.Sprint(site["backlog"].(map[string]any)["records"]))
		left += a.command(i, "drain").(map[string]any)["backlog_records"].(float64)
	}
	if left != agreementRecords {
		return fmt.Sprintf("%v, and %v in cistern drain", shown, left)
	}
	return fmt.Sprint(shown)
}

// withoutShell removes from the problems in a web UI what it adds to their commands: how and where to run them.
func (a *agreementSite) withoutShell(i int, problems any) any {
	a.Helper()
	text, err := json.Marshal(problems)
	await.NoError(a, err)
	data := filepath.Join(a.gateways[i].dir, "cistern-data")
	return a.decode(strings.NewReplacer(" --data "+data, "", fmt.Sprintf(" (on g%d)", i), "", fmt.Sprintf(" (run on g%d)", i), "").Replace(string(text)))
}

// compare returns a difference between two views of gateway i, or "". Gateway other is asked, too.
func (a *agreementSite) compare(i, other int, name string) string {
	a.Helper()
	status := a.webJSON(i, "/api/v1/status")
	devices, siteDevices := a.webJSON(i, "/api/v1/devices"), a.webJSON(other, "/api/v1/devices?site=true")
	if n, all := len(devices.(map[string]any)["devices"].([]any)), len(siteDevices.(map[string]any)["devices"].([]any)); n != 1 || all != 3 {
		return fmt.Sprintf("%s has %d devices and its site %d, want 1 and 3", name, n, all)
	}
	view := a.webJSON(i, "/api/v1/fleet").(map[string]any)
	ofSite := maps.Clone(status.(map[string]any)) // the command adds the view of the site
	ofSite["summary"], ofSite["problems"], ofSite["gateways"] = view["summary"], a.withoutShell(i, view["problems"]), view["gateways"]
	var partitions, drained []any
	for _, stream := range status.(map[string]any)["streams"].([]any) {
		for _, p := range stream.(map[string]any)["partitions"].([]any) {
			one := maps.Clone(p.(map[string]any))
			one["stream"] = stream.(map[string]any)["name"]
			partitions = append(partitions, one)
			if stream.(map[string]any)["site_only"] == nil {
				drained = append(drained, one)
			}
		}
	}
	drain := a.command(i, "drain").(map[string]any)["partitions"].([]any)
	for _, p := range drain {
		delete(p.(map[string]any), "assigned") // only `cistern drain` has it
	}
	for view, values := range map[string][2]any{
		"cistern status":            {a.command(i, "status"), ofSite},
		"cistern status --node":     {a.command(other, "status --node %s", name), ofSite},
		"/api/v1/status?gateway=":   {a.webJSON(other, "/api/v1/status?gateway=%s", name), status},
		"cistern devices":           {a.command(i, "devices"), siteDevices},
		"cistern devices --node":    {a.command(other, "devices --node %s", name), devices},
		"/api/v1/devices?gateway=":  {a.webJSON(other, "/api/v1/devices?gateway=%s", name), devices},
		"cistern partitions":        {a.command(i, "partitions"), partitions},
		"cistern partitions --node": {a.command(other, "partitions --node %s", name), partitions},
		"cistern drain":             {drain, drained},
		"cistern site":              {a.command(i, "site"), status.(map[string]any)["site"]},
	} {
		if diff := cmp.Diff(values[1], values[0]); diff != "" {
			return fmt.Sprintf("%s, compared with the web UI of %s (-want +got):\n%s", view, name, diff)
		}
	}
	return ""
}
