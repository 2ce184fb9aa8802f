package monitoring

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
	"github.com/prometheus/prometheus/promql"

	"cistern/agent/api"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
)

// TestFullDisk runs the shipped queries on the metrics of a real gateway whose disk was filled with small
// messages, one commit at a time. Synthetic series cannot show that a query measures the wrong thing: the
// panel once showed 6% for such a disk.
func TestFullDisk(t *testing.T) {
	const alert, usedPanel, timePanel = "CisternDiskFullSoon", "Disk used by the backlog", "Time until the disk is full"
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	programs, err := rig.BuildBinaries(ctx, t.TempDir())
	rigtest.Must(t, err)
	dir := t.TempDir()
	g, err := rig.NewGateway(programs.Cistern, dir, filepath.Join(dir, "data"), "", "[storage]\nmax_bytes = '32MiB'\ndaily_write_budget = 0\n")
	rigtest.Must(t, err)
	rigtest.Must(t, g.Start(ctx))
	defer g.Kill()

	empty := scrape(t, g)
	if used := panelValue(t, usedPanel, empty); used > 0.01 {
		t.Errorf("empty disk: %q shows %.0f %%, want 0", usedPanel, 100*used)
	}
	if fires(t, rules(t)[alert], empty, time.Hour) {
		t.Errorf("empty disk: %s fires", alert)
	}

	device := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + g.Address).SetClientID("sensor"))
	connected := device.Connect()
	connected.Wait()
	rigtest.Must(t, connected.Error())
	defer device.Disconnect(0)
	go func() {
		for ctx.Err() == nil {
			payload := make([]byte, 600) // random, so that a few tens of thousands fill the disk
			rand.Read(payload)
			select {
			case <-device.Publish("plant/sensor", 1, false, payload).Done():
			case <-ctx.Done():
			}
		}
	}()
	rigtest.Must(t, g.AwaitStatus(ctx, func(d *api.Document) bool {
		return slices.ContainsFunc(d.Health, func(w api.ActiveWarning) bool { return w.Code == api.DiskFull })
	}))

	full := scrape(t, g)
	// The capacity ends where the heaviest senders are rejected. Others may still use the reserve beyond it, so a full
	// disk can show more than 100 %.
	if used := panelValue(t, usedPanel, full); used < 0.8 || used > 1.2 {
		t.Errorf("full disk: %q shows %.0f %%, want a value from the panel's red line at 80 %% to 120 %%", usedPanel, 100*used)
	}
	if seconds := panelValue(t, timePanel, full); seconds != 0 {
		t.Errorf("full disk: %q shows %.0f s, want 0", timePanel, seconds)
	}
	if !fires(t, rules(t)[alert], full, time.Hour) {
		t.Errorf("full disk: %s does not fire", alert)
	}
}

// scrape returns the gateway's own metrics as series for database, unchanged for an hour.
func scrape(t *testing.T, g *rig.Gateway) string {
	t.Helper()
	client := http.Client{Timeout: time.Minute}
	response, err := client.Get("http://" + g.WebAddress + "/metrics")
	rigtest.Must(t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	rigtest.Must(t, err)
	var series strings.Builder
	for line := range strings.Lines(string(text)) {
		if !strings.HasPrefix(line, "cistern_") || strings.HasPrefix(line, "cistern_info") { // the latter has its own site label
			continue
		}
		space := strings.LastIndexByte(line, ' ')
		name, labels, _ := strings.Cut(strings.TrimSuffix(line[:space], "}"), "{")
		fmt.Fprintf(&series, `%s{job="cistern",site="plant",instance="a",%s} %sx60`+"\n", name, labels, strings.TrimSpace(line[space:]))
	}
	return series.String()
}

// panelValue returns the single value that a panel of the dashboard shows after an hour of series.
func panelValue(t *testing.T, title, series string) float64 {
	t.Helper()
	queries := dashboardQueries(t)[title]
	if len(queries) != 1 {
		t.Fatalf("panel %q has %d queries, want 1", title, len(queries))
	}
	engine := promql.NewEngine(promql.EngineOpts{MaxSamples: 1e6, Timeout: time.Minute, Parser: language})
	expr := strings.NewReplacer("$site", "plant", "$gateway", "a").Replace(queries[0])
	q, err := engine.NewInstantQuery(t.Context(), database(t, series), nil, expr, time.Unix(3600, 0))
	rigtest.Must(t, err)
	defer q.Close()
	values, err := q.Exec(t.Context()).Vector()
	rigtest.Must(t, err)
	if len(values) != 1 {
		t.Fatalf("panel %q shows %v, want one value", title, values)
	}
	return values[0].F
}
