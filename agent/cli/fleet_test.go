package cli

import (
	"bytes"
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
func startFleet(t *testing.T) (address string) {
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
			Warnings: []api.ActiveWarning{{Warning: api.DiskWorn.Warning(), Detail: "95 percent"}}},
		{Site: "pumphouse", Gateway: "gateway-1", Backlog: api.Backlog{OldestSeconds: -1}, Forecast: api.Forecast{State: api.ForecastSteady, Seconds: 425 * 24 * 3600}},
	} {
		r.Version, r.NextSeconds, r.Uplink, r.Software = api.ReportVersion, 60, "up", "v1.4.0"
		value, err := json.Marshal(r)
		await.NoError(t, err)
		await.NoError(t, client.ProduceSync(await.Context(t), kgo.KeyStringRecord(r.Key(), string(value))).FirstErr())
	}
	return address
}

func TestFleet(t *testing.T) {
	address := startFleet(t)
	for name, test := range map[string]struct {
		args   []string
		exit   int
		stdout string // regular expressions
		stderr string
	}{
		"table": {args: []string{"--brokers", address}, stdout: `(?s)^The disk is almost worn out \(plant-7\)\. Nothing is lost\.\n\n0 devices → 3 gateways → Upstream ✓\n` +
			`.*\ncould buffer about 14 months \(pumphouse\)\n.*\n    DISK_WORN for .*: plant-7/gateway-2: 95 percent\n.*` +
			`\nplant-7 +0 +1,204 +-  The disk is almost worn out \(gateway-2\)\..*\npumphouse +0 +0 +14 months  ok\n` +
			`\ngateways +3 at 2 sites\n.*\nreports +by any client that may write to cistern\.status; `},
		"site":         {args: []string{"--brokers", address, "--site", "pumphouse"}, stdout: `(?s)^All is well\. .*\ngateway-1  ok .*\ngateways  1 at 1 site\n`},
		"wide":         {args: []string{"--brokers", address, "--wide"}, stdout: `\nplant-7/gateway-1 +ok +0 +1,204 +0B +3s +- +6s +102 +200 `},
		"unknown site": {args: []string{"--brokers", address, "--site", "plant"}, exit: 1, stderr: `^cistern: no gateway of a site "plant" has reported\nhint: `},
		"JSON":         {args: []string{"--brokers", address, "--json"}, stdout: `(?s)^{\n.*"summary": {\n    "text": "The disk .*"healthy": false\n`},
		"no topic":     {args: []string{"--brokers", address, "--topic", "other"}, exit: 1, stderr: `does not exist upstream: no gateway has reported yet .*\nhint: .*kafka-topics\.sh .* --config cleanup\.policy=compact `},
		"no upstream":  {args: nil, exit: 2, stderr: `is missing\nhint: specify it with --brokers`},
		"wrong":        {args: []string{"--brokers", "kafka"}, exit: 2, stderr: `has "kafka", which is not an address\n`},
		"no password":  {args: []string{"--brokers", address, "--user", "a"}, exit: 2, stderr: `one of --user and --password-file is missing`},
		"no auth":      {args: []string{"--brokers", address, "--serve", "0.0.0.0:0"}, exit: 2, stderr: `so the web UI requires authentication\nhint: add --cert-file`},
	} {
		t.Run(name, func(t *testing.T) {
			var out, errors bytes.Buffer
			exit := execute(await.Context(t), append([]string{"fleet"}, test.args...), stdio{strings.NewReader(""), &out, &errors})
			if exit != test.exit || !regexp.MustCompile(test.stdout).MatchString(out.String()) || !regexp.MustCompile(test.stderr).MatchString(errors.String()) {
				t.Errorf("got exit code %d\n%s%s\nwant %d, %s, %s", exit, out.String(), errors.String(), test.exit, test.stdout, test.stderr)
			}
		})
	}
}

// runFleet runs `cistern fleet` until the test ends, and returns its first line.
func runFleet(t *testing.T, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	r, w := io.Pipe()
	done := make(chan int)
	go func() { done <- execute(ctx, append([]string{"fleet"}, args...), stdio{strings.NewReader(""), w, w}) }()
	t.Cleanup(func() {
		cancel()
		if exit := await.Value(t, done, "the end of the command"); exit != 0 {
			t.Errorf("got exit code %d", exit)
		}
	})
	lines := make(chan string, 1)
	go func() {
		var line []byte
		for b := make([]byte, 1); ; line = append(line, b[0]) {
			if _, err := r.Read(b); err != nil || b[0] == '\n' {
				lines <- string(line)
				break
			}
		}
		io.Copy(io.Discard, r)
	}()
	return await.Value(t, lines, "the first line")
}

func TestFleetWatch(t *testing.T) {
	address := startFleet(t)
	if got := runFleet(t, "--brokers", address, "--watch"); !strings.Contains(got, "  The disk is almost worn out") {
		t.Errorf("got %q", got)
	}
	var v fleet.View
	if err := json.Unmarshal([]byte(runFleet(t, "--brokers", address, "--watch", "--json")), &v); err != nil || len(v.Gateways) != 3 {
		t.Errorf("got %+v, %v", v, err)
	}
	if got := runFleet(t, "--brokers", address, "--watch", "--topic", "later"); !strings.Contains(got, "The reports can't be read") {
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
			if resp.Body.Close(); resp.StatusCode != want {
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
	if metrics.Body.Close(); err != nil || !strings.Contains(string(text), "\ncistern_gateways{condition=\"alive\"} 2\n") {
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
