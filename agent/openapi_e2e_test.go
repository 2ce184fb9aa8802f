//go:build e2e

package agent

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
	"github.com/getkin/kin-openapi/routers/legacy"
	"go.yaml.in/yaml/v3"

	"cistern/agent/admin/topics"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/agent/host/process"
	"cistern/bridge/auth/userlist"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
)

// TestAPIMatchesOpenAPI sends requests to real gateways through a proxy that validates each request and
// response against docs/reference/openapi.yaml. Every operation must succeed at least once, and every
// parameter must be used. TestOpenAPIDoc in package admin checks that the file has all routes.
func TestAPIMatchesOpenAPI(t *testing.T) {
	c := loadContract(t)
	subtests := map[string]func(*testing.T, *contract){
		"records": exerciseRecords, "site config": exerciseSiteConfig, "site": exerciseSite,
		"promotion": exercisePromotion, "invitation": exerciseInvitation, "web UI": exerciseWebUI,
	}
	finished := 0
	for name, exercise := range subtests {
		t.Run(name, func(t *testing.T) { exercise(t, c); finished++ })
	}
	if finished < len(subtests) {
		return // a subtest has failed, or was not selected
	}
	for _, path := range c.doc.Paths.Map() {
		for _, o := range path.Operations() {
			if !c.succeeded[o.OperationID] {
				t.Errorf("%s is described, but no request for it succeeded", o.OperationID)
			}
			for _, p := range o.Parameters {
				if name := o.OperationID + "?" + p.Value.Name; p.Value.In == "query" && !c.succeeded[name] {
					t.Errorf("%s is described, but no request with it succeeded", name)
				}
			}
		}
	}
}

func exerciseRecords(t *testing.T, c *contract) {
	g := newMoveTest(t).newGateway()
	g.config.Site = g.noSite
	g.startUpstream()
	a, _ := g.start()
	client, ctx := c.client(t, "unix", a.status.Socket), await.Context(t)
	device := connect(t, a.servers.MQTT().Addrs()[0].String(), "press")
	defer device.Disconnect(0)
	g.publish(a, 1)
	await.True(t, func() bool { return a.Status().BacklogTotal().Records == 0 }, "the record to be drained")

	send(t, client, api.ListReplayable, api.ReplayableQuery{})
	await.NoError(t, client.Replay(ctx, api.ReplayRequest{Stream: "mqtt"}, func(api.ReplayProgress) {}))
	send(t, client, api.CheckUpstream, struct{}{})
	send(t, client, api.RetryDrain, api.RetryRequest{Partition: api.AllPartitions})
	send(t, client, api.PauseDrain, api.PauseRequest{Partition: api.AllPartitions, On: true})
	a.publish(t, 0, "plant/press", "\xff")
	send(t, client, api.SkipDrain, api.SkipRequest{Stream: "mqtt", To: api.SkipToEnd, Reason: "a test", DryRun: true})
	page, err := api.SearchBacklog.Send(ctx, client, api.BacklogQuery{Stream: "mqtt", Topic: "plant/#"})
	await.NoError(t, err)
	skip := api.SkipMatchingRequest{Partition: page.Partition}
	skip.Filter.Ranges = page.Matches.Ranges
	send(t, client, api.SkipMatching, skip)
	send(t, client, api.SkipMatchingLocal, skip)

	for _, q := range []api.TailQuery{{Filter: "#", Beginning: true}, {Filter: "#", Stream: "mqtt", Since: time.Unix(1, 0), Until: time.Now(), Last: 1, Limit: 1}} {
		await.NoError(t, client.Tail(ctx, q, func(*api.TailRecord) error { return nil }))
	}
	_, err = client.Devices(ctx, api.DeviceQuery{Filter: "pre", Client: "press", Values: true})
	await.NoError(t, err)
	device.Disconnect(0)
	await.True(t, func() bool { return api.ForgetDevice.Send(ctx, client, api.DeviceRequest{Client: "press"}) == nil }, "the device to be forgotten")
	get(t, client, "/api/v1/tail?follow=false&format=json")
	get(t, client, "/api/v1/clock")
	send(t, client, api.GetRoster, []byte("{}"))
	send(t, client, api.Dismiss, api.DismissRequest{DryRun: true})
	send(t, client, api.DismissLocal, api.DismissRequest{})

	await.NoError(t, api.PutUsers.Send(ctx, client, api.UserChanges{userlist.Change{Name: "anna", Value: newPasswordFile(t).hash("a")}}))
	send(t, client, api.ExportUsers, struct{}{})
	send(t, client, api.GetAuthInfo, api.UserQuery{User: "anna"})
	get(t, client, "/api/v1/users", "/api/v1/status", "/api/v1/report", "/health", "/metrics", "/debug/pprof/goroutine?debug=1")
	for _, part := range c.doc.Paths.Value("/api/v1/bundle/{part}").Get.Parameters[0].Value.Schema.Value.Enum {
		if part != "kernel.txt" { // it needs root
			get(t, client, fmt.Sprint("/api/v1/bundle/", part))
		}
	}

	expectErrors(t, client,
		`POST /api/v1/drain/pause {"soon":true}`, `POST /api/v1/drain/skip {"stream":"none"}`, `POST /api/v1/site/evacuate {}`, `POST /api/v1/drain/replay {"stream":"none"}`,
		"GET /api/v1/tail?last=-1", "GET /api/v1/tail?from=middle", "GET /api/v1/bundle/none.txt")
}

func exerciseSiteConfig(t *testing.T, c *contract) {
	a := newAgent(t, "")
	dir, err := siteconfig.Open(a.config.Gateway.Data, func(config.Config) error { return nil })
	await.NoError(t, err)
	_, err = dir.Start(a.config.Sources())
	await.NoError(t, err)
	a.siteConfigDir = dir
	run(t, a)
	a.awaitMQTT(t)
	client, ctx := c.client(t, "unix", a.status.Socket), await.Context(t)

	d := configdata.Document{Revision: 1, Timeout: configdata.DefaultTimeout, Text: "[no]\nsuch = 'option'"}
	send(t, client, api.ValidateSiteConfig, d)
	d.Text = "# changes nothing"
	send(t, client, api.ValidateSiteConfig, d)
	await.NoError(t, api.ProposeSiteConfig.Send(ctx, client, api.Proposal{Document: d, Force: true}))
	get(t, client, "/api/v1/config/health")
	await.True(t, func() bool { return api.CommitSiteConfig.Send(ctx, client, d) == nil }, "the commit")
	await.True(t, func() bool { return dir.State().Candidate == nil }, "the end of the rollout")
	send(t, client, api.GetBackup, struct{}{})
	send(t, client, api.PrepareRestore, struct{}{})
	d.Revision++
	await.NoError(t, api.ProposeSiteConfig.Send(ctx, client, api.Proposal{Document: d, Force: true}))
	await.NoError(t, api.CancelSiteConfig.Send(ctx, client, configdata.Cancellation{Revision: d.Revision, Reason: "a test"}))
	get(t, client, "/api/v1/config", "/api/v1/config/layers?gateway="+a.config.Gateway.Name, "/api/v1/status")
}

func exerciseSite(t *testing.T, c *contract) {
	gateways := runTwo(t, func(int, *config.Config) {})
	for _, g := range gateways {
		g.awaitMQTT(t)
	}
	client, ctx := c.client(t, "unix", gateways[0].status.Socket), await.Context(t)
	gateways[0].publish(t, 0, "plant/press", "1")

	get(t, client, "/api/v1/status?gateway=g1", "/api/v1/devices?gateway=g1", "/api/v1/devices?site=true", "/api/v1/report")
	expectErrors(t, client, "GET /api/v1/status?gateway=none", `POST /api/v1/drain/pause {}`)
	await.True(t, func() bool {
		_, toFirst := api.Elect.Send(ctx, client, api.ElectRequest{Stream: "mqtt", To: "g0", DryRun: true})
		_, toSecond := api.Elect.Send(ctx, client, api.ElectRequest{Stream: "mqtt", To: "g1", DryRun: true})
		return toFirst == nil || toSecond == nil
	}, "an election")
	await.True(t, func() bool { return api.Evacuate.Send(ctx, client, api.MemberRequest{Name: "g1", On: true}) == nil }, "the evacuation")
	await.True(t, func() bool { return api.RemoveMember.Send(ctx, client, api.MemberRequest{Name: "g1"}) == nil }, "the removal")
}

func exercisePromotion(t *testing.T, c *contract) {
	configs := twoNodeConfigs(t)
	configs[1].Internal.RaftHeartbeat = 200 * time.Millisecond // it must notice that the primary is gone
	primary := &restartedGateway{t: t}
	primary.runWith(configs[0])
	standby := New(configs[1], "test", testLog(t))
	ended := make(chan error, 1)
	go func() { ended <- standby.run(t.Context()) }()
	electFirst(t, primary.Agent)
	standby.awaitMQTT(t)

	client := c.client(t, "unix", standby.status.Socket)
	expectErrors(t, client, `POST /api/v1/site/promote {"name":"g0"}`, `POST /api/v1/site/promote {"name":"g1"}`)
	primary.stop()
	await.True(t, func() bool { return api.Promote.Send(t.Context(), client, api.MemberRequest{Name: "g0"}) == nil }, "the promotion")
	if err := await.Value(t, ended, "the restart"); !errors.Is(err, process.ErrRestart) {
		t.Errorf("got %v, want %v", err, process.ErrRestart)
	}
}

// An invitation passes on the local config, so this gateway needs one on disk.
func exerciseInvitation(t *testing.T, c *contract) {
	a, file := newAgent(t, ""), filepath.Join(t.TempDir(), config.MainFile)
	await.NoError(t, os.WriteFile(file, fmt.Appendf(nil, `
gateway = {name = 'g', data = %q}
status.http = ''
internal = {raft_heartbeat = '200ms'}
mqtt.listener = [{address = '127.0.0.1:0'}]
site = {key_file = %q, gossip = '127.0.0.1:%d', listen = %q, bootstrap_expect = 1}
`, a.config.Gateway.Data, newSiteKey(t), porttest.Number(t), porttest.Reserve(t)), 0o600))
	var err error
	a.config, err = config.Sources{File: file}.Effective()
	await.NoError(t, err)
	run(t, a)
	a.awaitMQTT(t)
	send(t, c.client(t, "unix", a.status.Socket), api.Invite, api.Invitation{TTL: time.Minute})
}

func exerciseWebUI(t *testing.T, c *contract) {
	a := newAgent(t, "")
	run(t, a)
	a.awaitMQTT(t)
	a.publish(t, 0, "plant/press", `{"bar":2.5}`)
	client := c.client(t, "tcp", a.status.Addr().String())
	const history = "/api/v1/topics/messages?topic=plant/press"
	var text bytes.Buffer
	var page topics.History
	await.NoError(t, client.Copy(await.Context(t), history, &text))
	await.NoError(t, json.Unmarshal(text.Bytes(), &page))
	cursor, site := url.QueryEscape(page.End), a.config.Gateway.Site
	get(t, client, history+"&after="+cursor, history+"&before="+cursor, history+"&since=1h&until=2100-01-01T00:00:00Z",
		"/api/v1/viewer", "/api/v1/topics?search=press&depth=2&expand=plant&collapse=other",
		"/api/v1/fleet", "/api/v1/fleet?rows=1&filter="+site+"&site="+site, "/api/v1/fleet/history?site="+site)
	expectErrors(t, client, "GET /api/v1/topics?depth=deep", "GET /api/v1/topics?depth=-1", "GET /api/v1/fleet?rows=-1",
		"GET /api/v1/topics/messages", "GET /api/v1/tail?stream="+metadata.AuditStream)

	passwords := newPasswordFile(t)
	passwords.write("anna=a")
	a = newAgent(t, fmt.Sprintf("[mqtt]\npassword_file = %q", passwords.path))
	run(t, a)
	a.awaitMQTT(t)
	expectErrors(t, c.client(t, "tcp", a.status.Addr().String()), "GET /api/v1/devices", "POST /api/v1/drain/pause {}")
}

// send sends a request that must succeed.
func send[Request, Response any](t *testing.T, c *api.Client, e api.Endpoint[Request, Response], request Request) {
	t.Helper()
	_, err := e.Send(await.Context(t), c, request)
	await.NoError(t, err)
}

// get requests paths that must succeed.
func get(t *testing.T, c *api.Client, paths ...string) {
	t.Helper()
	for _, path := range paths {
		if err := c.Copy(await.Context(t), path, io.Discard); err != nil {
			t.Errorf("GET %s: %v", path, err)
		}
	}
}

// expectErrors sends requests that must fail, each in the form "METHOD PATH" or "METHOD PATH BODY".
func expectErrors(t *testing.T, c *api.Client, requests ...string) {
	t.Helper()
	for _, request := range requests {
		words := strings.SplitN(request, " ", 3)
		var body []byte
		if len(words) == 3 {
			body = []byte(words[2])
		}
		if response, err := c.Request(await.Context(t), words[0], words[1], body); err == nil {
			response.Close()
			t.Errorf("%s has succeeded, want an error", request)
		}
	}
}

// contract is the OpenAPI description, with what has been checked against it.
type contract struct {
	doc    *openapi3.T
	router routers.Router

	mu        sync.Mutex
	succeeded map[string]bool // by "OperationID" and "OperationID?parameter"
}

// loadContract validates the description. It then closes every object, so that an undocumented field is an
// error: the published schemas allow other fields, because later releases may add some.
func loadContract(t *testing.T) *contract {
	text, err := os.ReadFile("../docs/reference/openapi.yaml")
	await.NoError(t, err)
	published, err := openapi3.NewLoader().LoadFromData(text)
	await.NoError(t, err)
	await.NoError(t, published.Validate(t.Context(), openapi3.EnableSchemaFormatValidation()))

	var tree map[string]any
	await.NoError(t, yaml.Unmarshal(text, &tree))
	closeObjects(tree)
	delete(tree, "servers") // to match any address
	text, err = json.Marshal(tree)
	await.NoError(t, err)
	c := &contract{succeeded: map[string]bool{}}
	c.doc, err = openapi3.NewLoader().LoadFromData(text)
	await.NoError(t, err)
	c.router, err = legacy.NewRouter(c.doc)
	await.NoError(t, err)
	return c
}

func closeObjects(node any) {
	m, _ := node.(map[string]any)
	for _, child := range m {
		closeObjects(child)
	}
	if m["type"] == "object" && m["properties"] != nil {
		m["additionalProperties"] = false
	}
}

// client returns a client whose requests to a gateway's address are checked.
func (c *contract) client(t *testing.T, network, address string) *api.Client {
	gateway := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, address)
	}}
	proxy := httptest.NewServer(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme, r.Out.URL.Host, r.Out.Host = "http", "localhost", ""
			r.Out.Header.Del("Accept-Encoding") // so that the transport decompresses the response
		},
		Transport: checkedTransport{t, c, gateway},
	})
	t.Cleanup(proxy.Close)
	return api.NewRemoteClient(proxy.Listener.Addr().String(), func(ctx context.Context, address, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	})
}

// checkedTransport fails the test if an exchange contradicts the contract.
type checkedTransport struct {
	t *testing.T
	*contract
	next http.RoundTripper
}

// RoundTrip implements http.RoundTripper. It reads the whole response, so a tail must not follow.
func (c checkedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	route, pathParameters, err := c.router.FindRoute(r)
	if err != nil {
		c.t.Errorf("%s %s is not described: %v", r.Method, r.URL, err)
		return nil, err
	}
	request := &openapi3filter.RequestValidationInput{Request: r, Route: route, PathParams: pathParameters, Options: &openapi3filter.Options{
		AuthenticationFunc: openapi3filter.NoopAuthenticationFunc, SkipSettingDefaults: true,
	}}
	invalid := validateRequest(request)
	response, err := c.next.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return nil, err
	}

	// The description knows the paths, but not which streams and gateways exist.
	unknownPath := response.StatusCode == http.StatusNotFound && bytes.Contains(body, []byte("does not serve"))
	rejected := response.StatusCode == http.StatusBadRequest || unknownPath
	if rejected != (invalid != nil) {
		c.t.Errorf("%s %s: the gateway responds with %s, and the description's error is: %v", r.Method, r.URL, response.Status, invalid)
	}
	if err := validateResponse(request, response, body); err != nil {
		c.t.Errorf("%s %s: the response with status %d contradicts the description: %.600v", r.Method, r.URL, response.StatusCode, err)
	}
	if response.StatusCode == http.StatusOK {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.succeeded[route.Operation.OperationID] = true
		for name := range r.URL.Query() {
			c.succeeded[route.Operation.OperationID+"?"+name] = true
		}
	}
	result := *response
	result.Body = io.NopCloser(bytes.NewReader(body))
	return &result, nil
}

func validateRequest(r *openapi3filter.RequestValidationInput) error {
	for name := range r.Request.URL.Query() {
		if r.Route.Operation.Parameters.GetByInAndName("query", name) == nil {
			return fmt.Errorf("there is no parameter %s", name)
		}
	}
	return openapi3filter.ValidateRequest(r.Request.Context(), r)
}

func validateResponse(r *openapi3filter.RequestValidationInput, response *http.Response, body []byte) error {
	const ndjson = "application/x-ndjson"
	hasLines := response.Header.Get("Content-Type") == ndjson
	err := openapi3filter.ValidateResponse(r.Request.Context(), &openapi3filter.ResponseValidationInput{
		RequestValidationInput: r, Status: response.StatusCode, Header: response.Header, Body: io.NopCloser(bytes.NewReader(body)),
		Options: &openapi3filter.Options{IncludeResponseStatus: true, ExcludeResponseBody: hasLines},
	})
	if err != nil || !hasLines {
		return err
	}
	content := r.Route.Operation.Responses.Status(response.StatusCode).Value.Content.Get(ndjson)
	if content == nil {
		return fmt.Errorf("it has the type %s", ndjson)
	}
	for line := range bytes.Lines(body) {
		var value any
		if err := json.Unmarshal(line, &value); err != nil {
			return err
		}
		if err := content.Schema.Value.VisitJSON(value); err != nil {
			return err
		}
	}
	return nil
}
