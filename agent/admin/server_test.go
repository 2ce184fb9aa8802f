package admin

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/agent/health/warn"
	"cistern/bridge/problem"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/incident"
)

func init() { api.ReadTimeout, api.WriteTimeout = await.Limit, await.Limit }

// gateway is a Gatherer that serves a fixed Document and fixed records.
type gateway struct {
	doc     api.Document
	tails   chan api.TailQuery // receives the query of each tail that starts
	records []*api.TailRecord
	devices []status.Device
}

func (g *gateway) Status() *api.Document { return &g.doc }

func (g *gateway) Devices(_ context.Context, q api.DeviceQuery) *api.DeviceList {
	return ListDevices(slices.Values(g.devices), nil, q)
}

func (g *gateway) Tail(ctx context.Context, q api.TailQuery, emit func(*api.TailRecord) error) error {
	g.tails <- q
	for _, r := range g.records {
		if err := emit(r); err != nil {
			return err
		}
	}
	if q.Limit == int64(len(g.records)) {
		return nil
	}
	if q.Filter == "broken" {
		return errors.New("segment 3 is damaged")
	}
	<-ctx.Done()
	return ctx.Err()
}

// start runs a Server for g on a unix socket and a loopback address. The changes are applied before it
// starts.
func start(t *testing.T, g *gateway, changes ...func(*Server)) (s *Server, stop func()) {
	t.Helper()
	g.tails = make(chan api.TailQuery, maxTails+1)
	s = &Server{Socket: filepath.Join(t.TempDir(), "s"), HTTP: "127.0.0.1:0", Gatherer: g}
	for _, change := range changes {
		change(s)
	}
	return s, serve(t, s)
}

// serve runs s until stop is called or the test ends.
func serve(t *testing.T, s *Server) (stop func()) {
	t.Helper()
	await.NoError(t, s.Listen())
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	stop = func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}
		done <- nil
	}
	t.Cleanup(stop)
	return stop
}

func example() *gateway {
	value := `{"c":71.3}`
	return &gateway{
		doc: api.Document{
			Gateway: api.Gateway{Name: "g\"1", Version: "v"},
			Health:  []api.ActiveWarning{},
			Streams: []api.Stream{{Name: "mqtt", Partitions: []api.Partition{{Partition: 3, HighWatermark: 17, Backlog: api.Backlog{Records: 5, OldestSeconds: 2.5}}}}},
		},
		records: []*api.TailRecord{
			{Stream: "mqtt", Topic: "plant/a", Value: &value},
			{Stream: "mqtt", Topic: "plant/b", Offset: 1, ValueBase64: []byte{0xff}},
		},
	}
}

func TestStatusOverTheSocket(t *testing.T) {
	s, _ := start(t, example())
	info, err := os.Stat(s.Socket)
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("socket: got mode %v, %v; want 0600", info.Mode(), err)
	}
	d, err := api.NewClient(s.Socket).Status(t.Context())
	if err != nil || d.Streams[0].Partitions[0].HighWatermark != 17 {
		t.Fatalf("status: got %+v, %v; want the gateway's status", d, err)
	}
}

func get(t *testing.T, url string) (int, string) {
	t.Helper()
	r, err := http.Get(url)
	await.NoError(t, err)
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	await.NoError(t, err)
	return r.StatusCode, string(b)
}

func TestHealthStatusCode(t *testing.T) {
	g := example()
	s, _ := start(t, g)
	url := "http://" + s.Addr().String() + "/health"
	if code, body := get(t, url); code != 200 || !strings.Contains(body, `"warnings": []`) {
		t.Errorf("no warnings: got %d %s, want 200", code, body)
	}
	g.doc.Health = []api.ActiveWarning{{Warning: api.NoUplinkConfigured.Warning(), Detail: ""}}
	if code, body := get(t, url); code != 200 || !strings.Contains(body, "NO_UPLINK_CONFIGURED") {
		t.Errorf("severity info: got %d %s, want 200", code, body)
	}
	g.doc.Health = []api.ActiveWarning{{Warning: api.StoreFailed.Warning(), Detail: "EIO"}}
	if code, body := get(t, url); code != 503 || !strings.Contains(body, "EIO") {
		t.Errorf("severity error: got %d %s, want 503", code, body)
	}
}

func TestMetrics(t *testing.T) {
	g := example()
	g.doc.Health = []api.ActiveWarning{{Warning: api.UplinkDown.Warning(), Detail: "x"}}
	s, _ := start(t, g)
	code, body := get(t, "http://"+s.Addr().String()+"/metrics")
	if code != 200 {
		t.Fatal(code, body)
	}
	expectMetrics(t, body,
		`cistern_info{name="g\"1",site="",version="v",report_key="/g\"1"} 1`,
		`cistern_high_watermark{stream="mqtt",partition="3"} 17`,
		`cistern_backlog_oldest_age_seconds{stream="mqtt",partition="3"} 2.5`,
		`cistern_warning{code="UPLINK_DOWN",severity="warning",area="uplink"} 1`,
		`cistern_warning{code="STORE_FAILED",severity="error",area="disk"} 0`,
		`# TYPE cistern_commits_total counter`,
	)
	valid := regexp.MustCompile(`^(# (HELP|TYPE) \w+ .+|\w+(\{\w+="[^\n]*"(,\w+="[^\n]*")*\})? [-+0-9.eNaInf]+)$`)
	for _, line := range strings.Split(strings.TrimSpace(body), "\n") {
		if !valid.MatchString(line) {
			t.Errorf("%q is not a valid line of Prometheus text", line)
		}
	}
}

func TestTail(t *testing.T) {
	g := example()
	s, _ := start(t, g)
	var got []api.TailRecord
	q := api.TailQuery{Filter: "plant/#", Beginning: true, Limit: 2, Follow: true}
	err := api.NewClient(s.Socket).Tail(t.Context(), q, func(r *api.TailRecord) error { got = append(got, *r); return nil })
	if err != nil || len(got) != 2 {
		t.Fatalf("got %+v, %v; want both records", got, err)
	}
	if *got[0].Value != `{"c":71.3}` {
		t.Fatalf("*got[0].Value = %v, want %v", *got[0].Value, `{"c":71.3}`)
	}
	if got[1].Value != nil || got[1].ValueBase64[0] != 0xff {
		t.Fatalf("second record: got %+v, want only a base64 value that starts with 0xff", got[1])
	}
	if got := <-g.tails; !reflect.DeepEqual(got, q) {
		t.Errorf("query: got %+v, want %+v", got, q)
	}
	err = api.NewClient(s.Socket).Tail(t.Context(), api.TailQuery{Filter: "broken"}, func(*api.TailRecord) error { return nil })
	if err == nil || err.Error() != "segment 3 is damaged" {
		t.Errorf("got %v, want the error of the Gatherer", err)
	}
}

// An export does not look complete if the gateway stops in the middle of it.
func TestTailCutShort(t *testing.T) {
	g := example()
	s, stop := start(t, g)
	s.shutdownTimeout = await.Limit
	client := api.NewClient(s.Socket)
	body, err := client.Get(t.Context(), "/api/v1/tail?follow=false&format=csv")
	await.NoError(t, err)
	defer body.Close()
	<-g.tails
	ended := make(chan error)
	go func() {
		ended <- client.Tail(t.Context(), api.TailQuery{Until: time.Now()}, func(*api.TailRecord) error { return nil })
	}()
	<-g.tails
	stop()
	if err := <-ended; !errors.Is(err, fault.Unavailable) {
		t.Errorf("got %v, want %v", err, api.ErrTailCutShort)
	}
	if rows, _ := io.ReadAll(body); !strings.Contains(string(rows), "\nINCOMPLETE,\"the gateway stopped") {
		t.Errorf("the CSV lacks a last row with the error:\n%s", rows)
	}
}

// Nor does it if the connection breaks, between two records or within one.
func TestTailOverBrokenConnection(t *testing.T) {
	for _, sent := range []string{"{}\n", "{}\n{\"str"} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, sent)
			_ = http.NewResponseController(w).Flush()
			panic(http.ErrAbortHandler)
		}))
		client := api.NewRemoteClient(server.Listener.Addr().String(), func(_ context.Context, address, _ string) (net.Conn, error) { return net.Dial("tcp", address) })
		if err := client.Tail(t.Context(), api.TailQuery{}, func(*api.TailRecord) error { return nil }); !errors.Is(err, api.ErrTailCutShort) {
			t.Errorf("after %q: got %v, want %v", sent, err, api.ErrTailCutShort)
		}
		server.Close()
	}
}

func TestTailLimit(t *testing.T) {
	g := example()
	s, stop := start(t, g)
	s.shutdownTimeout = await.Limit
	ended := make(chan error, maxTails)
	for range maxTails {
		go func() {
			ended <- api.NewClient(s.Socket).Tail(t.Context(), api.TailQuery{Follow: true}, func(*api.TailRecord) error { return nil })
		}()
		<-g.tails
	}
	err := api.NewClient(s.Socket).Tail(t.Context(), api.TailQuery{}, func(*api.TailRecord) error { return nil })
	if err == nil || !strings.Contains(err.Error(), "too many tails") {
		t.Errorf("tail above the limit: got %v, want a rejection", err)
	}
	stop() // ends all tails
	for range maxTails {
		if err := <-ended; err != nil {
			t.Errorf("a tail ended with %v", err)
		}
	}
}

// TestAccess checks the status code of each path for each audience, and of invalid queries.
func TestAccess(t *testing.T) {
	g := example()
	s, _ := start(t, g)
	s.Hosts = []string{"gateway.example"}
	for host, want := range map[string]int{"gateway.example:8080": 200, "evil.example:8080": 403} {
		w := httptest.NewRecorder()
		if s.handler(loopback).ServeHTTP(w, httptest.NewRequest("GET", "http://"+host+"/metrics", nil)); w.Code != want {
			t.Errorf("host %s: got %d, want %d", host, w.Code, want)
		}
	}
	if body, err := api.NewClient(s.Socket).Get(t.Context(), "/debug/pprof/heap"); err != nil {
		t.Errorf("socket: %v", err)
	} else {
		body.Close()
	}
	local := "http://" + s.Addr().String()
	for path, want := range map[string]int{"/debug/pprof/goroutine": 200, "/debug/pprof/heap?debug=1": 200, "/debug/pprof/profile?seconds=1": 200, "/debug/pprof/nothing": 404, "/api/v1/tail?last=-1": 400, "/api/v1/tail?filter=a/%23/b": 400, "/api/v1/tail?from=middle": 400, "/api/v1/tail?follow=maybe": 400} {
		if code, body := get(t, local+path); code != want {
			t.Errorf("loopback address, %s: got %d, want %d: %s", path, code, want, body)
		}
	}
	for _, test := range []struct {
		host, path string
		want       int
	}{
		{"evil.example:80", "/api/v1/tail?last=-1", 403}, {"evil.example", "/api/v1/status", 403}, {"evil.example", "/api/v1/report", 403}, {"evil.example", "/health", 403},
		{"evil.example", "/metrics", 403}, {"evil.example", "/", 403},
		{"localhost:8080", "/api/v1/tail?last=-1", 400}, {"[::1]:8080", "/api/v1/tail?last=-1", 400}, {"127.0.0.1", "/api/v1/status", 200},
	} {
		req, err := http.NewRequest("GET", local+test.path, nil)
		await.NoError(t, err)
		req.Host = test.host
		r, err := http.DefaultClient.Do(req)
		await.NoError(t, err)
		r.Body.Close()
		if r.StatusCode != test.want {
			t.Errorf("host %s, %s: got %d, want %d", test.host, test.path, r.StatusCode, test.want)
		}
	}
	r, err := http.Post(local+"/api/v1/status", "", strings.NewReader("x"))
	if err != nil || r.StatusCode != http.StatusMethodNotAllowed {
		t.Errorf("POST: %v, %v", r.StatusCode, err)
	}
	r.Body.Close()
}

// The health is visible without a login, so it must not reveal the name of any device.
func TestHealthHidesDevices(t *testing.T) {
	g, h := example(), &warn.Health{}
	g.doc.MQTT.Problems = []problem.Problem{{Kind: problem.MessagesRejected, Client: "secret", Topic: "secret/x", Reason: "no route", Count: 1}}
	await.NoError(t, json.Unmarshal([]byte(statusWithSecrets), &g.doc))
	g.doc.Health = h.Update(&warn.Facts{Document: &g.doc, RetainedError: "secret/x", SessionError: "secret", Refusal: "secret", ReportError: "secret"})
	for _, code := range []api.Code{api.BridgeDown, api.ConfigInvalid, api.FallingBehind, api.DevicesOffline} {
		g.doc.Health = append(g.doc.Health, api.ActiveWarning{Warning: code.Warning(), Detail: "secret/x", Subject: api.Subject{Device: "secret"}})
	}
	g.doc.Summary = api.Summary{Text: "secret is offline.", Headline: "secret is offline."}
	g.doc.LastReports = []*api.Report{{Warnings: g.doc.Health}}
	s := &Server{Gatherer: g, Web: WebAccess{LoginRequired: true}}
	for _, path := range []string{"/api/v1/status", "/api/v1/report", "/health"} {
		for _, clients := range []audience{loopback, dataOwner} {
			w := httptest.NewRecorder()
			s.handler(clients).ServeHTTP(w, httptest.NewRequest("GET", "http://10.0.0.1"+path, nil))
			if body := w.Body.String(); !strings.Contains(body, string(api.ListenerDown)) || strings.Contains(body, "secret") != (clients == dataOwner) {
				t.Errorf("%s for audience %d: got %s", path, clients, body)
			}
		}
	}
}

// statusWithSecrets has "secret" in the fields that can name a topic, a client ID or a user.
const statusWithSecrets = `{
	"downlink": {"last_rejection": {"text": "secret"}, "last_failure": {"text": "secret"}, "last_held_back": {"text": "secret"}},
	"dlq": {"records": 1, "key": "secret", "reason": "secret", "reasons": [{"detail": "secret"}], "retries": [{"error": "secret"}]},
	"sources": [{"error": "secret", "last_rejected": "secret", "subscriptions": [{"filter": "secret"}]}],
	"site": {"users_unsigned": ["secret"], "users_ignored": ["secret"], "members": [{"self": true}]},
	"site_config": {"rejected": {"revision": 1, "reason": "secret"}, "changes": [{"reason": "secret"}]},
	"assertions_failed": [{"first": "secret"}],
	"uplink": {"kind": "mqtt", "state": "down", "error": "secret", "drops": "secret"},
	"streams": [{"partitions": [{"error": "secret", "falling_behind": {"failure": "secret"},
		"drain_flows": [{"state": "stopped", "position": 99, "reason": "secret"}]}]}]
}`

func TestSocketFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	await.NoError(t, os.WriteFile(path, []byte("x"), 0o600))
	if err := (&Server{Socket: path}).Listen(); err == nil || !strings.Contains(err.Error(), "is not a socket") {
		t.Errorf("Listen at the path of another file: got %v, want an error", err)
	}
	os.Remove(path)
	if _, err := api.NewClient(path).Status(t.Context()); !errors.Is(err, api.ErrNotRunning) {
		t.Errorf("no socket file: got %v, want ErrNotRunning", err)
	}

	old, err := net.Listen("unix", path)
	await.NoError(t, err)
	if err := (&Server{Socket: path}).Listen(); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("socket in use: got %v, want an error", err)
	}
	old.(*net.UnixListener).SetUnlinkOnClose(false)
	old.Close() // the file stays, as after kill -9
	if _, err := api.NewClient(path).Status(t.Context()); !errors.Is(err, api.ErrNotRunning) {
		t.Errorf("socket file of a killed gateway: got %v, want ErrNotRunning", err)
	}
	s := &Server{Socket: path, Gatherer: example()}
	await.NoError(t, s.Listen())
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	await.NoError(t, s.Run(ctx))
	if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("socket file after Run: got %v, want ErrNotExist", err)
	}
}

// A single client address can't lock others out of the TCP listener, whether its connections are silent, idle
// or slow. It can't even lock out another process on the same host.
func TestManyConnectionsFromOneAddress(t *testing.T) {
	for name, sent := range map[string]string{
		"silent": "", "slow": "GET /metr", "idle": "GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n",
		"body": "POST /api/v1/drain/pause HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\n{",
	} {
		t.Run(name, func(t *testing.T) {
			s, _ := start(t, example())
			for range 3 * maxConnections {
				c, err := net.Dial("tcp", s.Addr().String())
				await.NoError(t, err)
				defer c.Close()
				_, _ = io.WriteString(c, sent) // the server may have closed it already
			}
			client := http.Client{Timeout: await.Limit / 2} // the server's own timeouts are longer
			response, err := client.Get("http://" + s.Addr().String() + "/metrics")
			await.NoError(t, err)
			response.Body.Close()
			if response.StatusCode != http.StatusOK {
				t.Errorf("got status %d, want 200", response.StatusCode)
			}
		})
	}
}

func TestHandlerPanicRaisesWarning(t *testing.T) {
	var r incident.Recorder
	s := &Server{Log: r.Watch(slog.New(slog.DiscardHandler))}
	server := httptest.NewServer(s.reportPanics(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic("a bug") })))
	defer server.Close()
	if resp, err := server.Client().Get(server.URL); err == nil {
		resp.Body.Close()
		t.Errorf("got %s, want the connection closed", resp.Status)
	}
	var h warn.Health
	h.Update(&warn.Facts{Document: &api.Document{Incidents: r.All()}})
	if active := h.Active(); len(active) != 1 || active[0].Code != api.AssertionFailed || !strings.Contains(active[0].Detail, "a bug") {
		t.Errorf("got %+v, want only %s, with the panic", active, api.AssertionFailed)
	}
}
