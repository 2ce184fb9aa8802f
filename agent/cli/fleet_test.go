package cli

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/auth/users"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// startFleet starts a Kafka cluster with the reports of three gateways.
func startFleet(t testing.TB) (address string) {
	t.Helper()
	address = startUpstream(t)
	client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.DefaultProduceTopic(metadata.StatusStream))
	await.NoError(t, err)
	defer client.Close()
	if _, err := kadm.NewClient(client).CreateTopic(await.Context(t), 1, 1, nil, metadata.StatusStream); err != nil {
		t.Fatal(err)
	}
	for _, r := range []api.Report{
		{Site: "plant-7", Gateway: "gateway-1", Backlog: api.Backlog{Records: 1204, OldestSeconds: 3}, Rates: api.Rates{Received: 102, Drained: 200}},
		{Site: "plant-7", Gateway: "gateway-2", Backlog: api.Backlog{OldestSeconds: -1},
			Warnings: []api.ActiveWarning{{Warning: api.DiskFailing.Warning(), Detail: "95 percent"}}},
		{Site: "pumphouse", Gateway: "gateway-1", Backlog: api.Backlog{OldestSeconds: -1}, Forecast: api.Forecast{State: api.ForecastSteady, Seconds: 425 * 24 * 3600}},
	} {
		r.Version, r.NextSeconds, r.Uplink, r.Software = api.ReportVersion, 60, "up", "v1.4.0"
		value, err := json.Marshal(r)
		await.NoError(t, err)
		await.NoError(t, client.ProduceSync(await.Context(t), kgo.KeyStringRecord(r.Key(), string(value))).FirstErr())
	}
	return address
}

// runFleet runs `cistern fleet` until the test ends, and returns its first line.
func runFleet(t *testing.T, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var out await.Buffer
	done := make(chan int, 1)
	go func() {
		done <- execute(ctx, append([]string{"fleet"}, args...), stdio{strings.NewReader(""), &out, &out})
	}()
	t.Cleanup(func() {
		cancel()
		if exit := await.Value(t, done, "the end of the command"); exit != 0 {
			t.Errorf("got exit code %d", exit)
		}
	})
	await.True(t, func() bool { return strings.Contains(out.String(), "\n") }, "the first line")
	line, _, _ := strings.Cut(out.String(), "\n")
	return line
}

func TestFleetWatch(t *testing.T) {
	address := startFleet(t)
	if got := runFleet(t, "--brokers", address, "--watch"); !strings.Contains(got, "  1 of 2 sites needs attention") {
		t.Errorf("got %q", got)
	}
	var v fleet.View
	if err := json.Unmarshal([]byte(runFleet(t, "--brokers", address, "--watch", "--json")), &v); err != nil || len(v.Gateways) != 3 {
		t.Errorf("got %+v, %v", v, err)
	}
	if got := runFleet(t, "--brokers", address, "--watch", "--topic", "later"); !strings.Contains(got, "Not all reports were read") {
		t.Errorf("without the topic: got %q", got)
	}
}

func TestFleetWebUI(t *testing.T) {
	address := startFleet(t)
	ca := certstest.New(t, "ca")
	certFile, keyFile := ca.Issue("fleet")
	usersFile := filepath.Join(t.TempDir(), "users")
	hash, err := users.Hash("secret", true)
	await.NoError(t, err)
	await.NoError(t, users.Edit(usersFile, func(f *users.File) error { return f.SetHash("anna", hash) }))
	browser := http.Client{Timeout: await.Limit, Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: ca.Pool}}}
	get := func(url, password string) (int, fleet.View) {
		t.Helper()
		r, err := http.NewRequest("GET", url+"/api/v1/fleet", nil)
		await.NoError(t, err)
		r.SetBasicAuth("anna", password)
		resp, err := browser.Do(r)
		await.NoError(t, err)
		defer resp.Body.Close()
		var v fleet.View
		_ = json.NewDecoder(resp.Body).Decode(&v) // error responses are not JSON
		return resp.StatusCode, v
	}
	url := func(line string) string { return regexp.MustCompile(`https?://\S+`).FindString(line) }

	local := url(runFleet(t, "--brokers", address, "--serve", "127.0.0.1:0", "--hosts", "proxy.example"))
	for host, want := range map[string]int{"proxy.example": http.StatusOK, "evil.example": http.StatusForbidden} {
		for _, path := range []string{"/", "/api/v1/fleet", "/metrics"} {
			r := httptest.NewRequest("GET", local+path, nil)
			r.Host, r.RequestURI = host, ""
			resp, err := browser.Do(r)
			await.NoError(t, err)
			resp.Body.Close()
			if resp.StatusCode != want {
				t.Errorf("%s of %s: got %d, want %d", path, host, resp.StatusCode, want)
			}
		}
	}
	if code, v := get(local, ""); code != http.StatusOK || len(v.Gateways) != 3 || time.Since(v.Time) > time.Hour {
		t.Errorf("got %d, %+v", code, v)
	}
	metrics, err := browser.Get(local + "/metrics")
	await.NoError(t, err)
	text, err := io.ReadAll(metrics.Body)
	metrics.Body.Close()
	if err != nil || !strings.Contains(string(text), "\ncistern_gateways{condition=\"alive\"} 2\n") {
		t.Errorf("metrics: got %v\n%s", err, text)
	}
	public := url(runFleet(t, "--brokers", address, "--serve", "127.0.0.1:0", "--cert-file", certFile, "--cert-key", keyFile, "--users-file", usersFile))
	if code, _ := get(public, "wrong"); code != http.StatusUnauthorized {
		t.Errorf("wrong password: got %d", code)
	}
	if code, v := get(public, "secret"); code != http.StatusOK || len(v.Gateways) != 3 {
		t.Errorf("with the password: got %d, %+v", code, v)
	}
}

// TestDeadGatewayInTable checks that the table leaves out the rates and devices that a dead gateway had.
func TestDeadGatewayInTable(t *testing.T) {
	r := &api.Report{Uplink: "up", Devices: 77, Rates: api.Rates{Received: 55, Drained: 66}, Backlog: api.Backlog{Records: 9, OldestSeconds: 3}}
	v := fleet.NewView(time.Now(), "", []fleet.Gateway{{Site: "a", Name: "g", State: fleet.Dead, Report: r}})
	var b strings.Builder
	showGateways(&b, &v, true)
	if !regexp.MustCompile(`\na/g +down +- +- +0B +3s +- +- +- +- +- +- +0s `).MatchString(b.String()) {
		t.Errorf("got\n%s", b.String())
	}
}
