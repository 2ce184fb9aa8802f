package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/admin/webui"
	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/gossip/base/await"
	"cistern/gossip/base/fault"
)

// roundTrip sends request to a handler that returns response, and returns the response that the client
// receives.
func roundTrip[Request, Response any](t *testing.T, o api.Endpoint[Request, Response], request Request, response Response) Response {
	t.Helper()
	s, _ := start(t, example(), func(s *Server) {
		o.Handle(s, func(_ context.Context, got Request) (Response, error) {
			if diff := cmp.Diff(request, got); diff != "" {
				t.Errorf("the handler's request (-want +got):\n%s", diff)
			}
			return response, nil
		})
	})
	got, err := o.Send(t.Context(), api.NewClient(s.Socket), request)
	if err != nil {
		t.Errorf("%T: %v", request, err)
	}
	return got
}

func TestRequests(t *testing.T) {
	want := api.ElectResponse{Leader: "b", Discarded: "from 17 on", Reason: "b has the most complete log"}
	if got := roundTrip(t, api.Elect, api.ElectRequest{Stream: "mqtt", Partition: 3, To: "b", Unclean: true, DryRun: true}, want); got != want {
		t.Errorf("elect: got %+v, want %+v", got, want)
	}
	large := configdata.Document{Text: strings.Repeat("#", 2*api.DefaultMaxRequestBytes)}
	s, _ := start(t, example(), func(s *Server) {
		api.CommitSiteConfig.Handle(s, func(_ context.Context, got configdata.Document) error {
			if diff := cmp.Diff(large, got); diff != "" {
				t.Errorf("the handler's request (-want +got):\n%s", diff)
			}
			return nil
		})
	})
	await.NoError(t, api.CommitSiteConfig.Send(t.Context(), api.NewClient(s.Socket), large))

	paused := roundTrip(t, api.PauseDrain, api.PauseRequest{Stream: "mqtt", Partition: api.AllPartitions, On: true},
		api.PauseResponse{Failed: []api.DrainedAt{{Partition: "mqtt/1", Gateway: "b", Error: "it is stopping"}, {Partition: "mqtt/2"}}})
	if got := fmt.Sprint(paused.Failed); got != "[mqtt/1 is drained by b mqtt/2 is not being drained by any gateway]" {
		t.Errorf("partitions of other gateways: got %s", got)
	}
	retried := roundTrip(t, api.RetryDrain, api.RetryRequest{}, api.RetryResponse{})
	if paused.Done == nil || retried.Done == nil || retried.Failed == nil {
		t.Errorf("got null in %#v or %#v; want empty lists", paused, retried)
	}
}

// CLIs and gateways of other versions rely on these paths and errors.
func TestRequestsWithoutHandlers(t *testing.T) {
	s, _ := start(t, example())
	c := api.NewClient(s.Socket)
	for want, patterns := range map[error]string{
		fault.NoSite:   "POST /api/v1/site/evacuate, POST /api/v1/site/remove, POST /api/v1/site/promote, POST /api/v1/site/elect, POST /api/v1/site/invite",
		fault.NoUplink: "POST /api/v1/drain/pause, POST /api/v1/drain/skip, POST /api/v1/drain/retry, POST /api/v1/uplink/check",
	} {
		for pattern := range strings.SplitSeq(patterns, ", ") {
			method, path, _ := strings.Cut(pattern, " ")
			if _, err := c.Request(t.Context(), method, path, []byte("{}")); !errors.Is(err, want) {
				t.Errorf("%s: got %v, want %v", pattern, err, want)
			}
		}
	}
	if _, err := api.GetAuthInfo.Send(t.Context(), c, api.UserQuery{}); err == nil || !strings.Contains(err.Error(), "does not serve POST /api/v1/auth") {
		t.Errorf("a request without an Unavailable error: got %v, want an unknown path", err)
	}
}

func TestBadRequests(t *testing.T) {
	s, _ := start(t, example(), func(s *Server) {
		api.RemoveMember.Handle(s, func(_ context.Context, o api.MemberRequest) error { return errors.New("no such gateway: " + o.Name) })
	})
	c := api.NewClient(s.Socket)
	if err := api.RemoveMember.Send(t.Context(), c, api.MemberRequest{Name: "x"}); err == nil || err.Error() != "no such gateway: x" {
		t.Errorf("got %v, want the handler's error", err)
	}
	for name, body := range map[string]string{
		"not JSON": "name=a", "too long": `{"name":"` + strings.Repeat("a", api.DefaultMaxRequestBytes) + `"}`, "unknown field": `{"name":"a","soon":true}`, "empty": "",
	} {
		if _, err := c.Request(t.Context(), http.MethodPost, "/api/v1/site/remove", []byte(body)); err == nil || !strings.HasPrefix(err.Error(), "bad request: ") {
			t.Errorf("%s: got %v, want a bad request", name, err)
		}
	}
	if _, err := c.Get(t.Context(), "/api/v1/site/remove"); err == nil || !strings.Contains(err.Error(), "only accepts POST") {
		t.Errorf("GET: got %v, want a wrong method", err)
	}
}

// No part of a request is ignored.
func TestMalformedRequestsAreRejected(t *testing.T) {
	s, _ := start(t, example(), func(s *Server) {
		api.PauseDrain.Handle(s, func(context.Context, api.PauseRequest) (api.PauseResponse, error) { return api.PauseResponse{}, nil })
	})
	for _, c := range []struct{ request, body, want string }{
		{"GET /api/v1/tail?filter=a/%&follow=false", "", "percent-encode"},
		{"GET /api/v1/tail?filter=a;b&follow=false", "", "percent-encode"},
		{"GET /api/v1/tail?filtr=a&follow=false", "", "accepts filter, stream"},
		{"GET /api/v1/tail?filter=a&filter=b&follow=false", "", "only once"},
		{"POST /api/v1/drain/pause", "null", "the JSON value must not be null"},
		{"POST /api/v1/drain/pause", `{"stream":null}`, "/stream must not be null"},
		{"POST /api/v1/drain/skip", `{"dry_run":null}`, "/dry_run must not be null"},
		{"POST /api/v1/drain/replay", `{"partitions":[null]}`, "/partitions/0 must not be null"},
		{"POST /api/v1/drain/pause", strings.Repeat(" ", 5000), "larger than 4096 bytes"},
		{"GET /api/v1/report?gateway=b", "", "has no query parameters"},
		{"GET /api/v1/devices?site=banana", "", "true or false"},
		{"POST /api/v1/drain/pause?on=true", "{}", "unknown parameter"},
		{"POST /api/v1/drain/pause", `{"on":true,"on":false}`, "duplicate"},
		{"POST /api/v1/drain/pause", `{"ON":true}`, "unknown field /ON"},
		{"POST /api/v1/drain/pause", `{"onn":true}`, "unknown field /onn"},
		{"POST /api/v1/drain/pause", `{"on":"yes"}`, "/on has the wrong type"},
		{"POST /api/v1/drain/pause", `{"partition":4294967296}`, "/partition has the wrong type"},
		{"POST /api/v1/drain/pause", `[]`, "the JSON value has the wrong type"},
		{"POST /api/v1/drain/pause", `{"on":true} junk`, "after top-level value"},
		{"POST /api/v1/drain/pause", `{"on":true}{"on":false}`, "after top-level value"},
	} {
		method, path, _ := strings.Cut(c.request, " ")
		w := httptest.NewRecorder()
		s.handler(dataOwner).ServeHTTP(w, httptest.NewRequest(method, "http://localhost"+path, strings.NewReader(c.body)))
		if w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), c.want) {
			t.Errorf("%s %s: got %d %s, want 400 and %q", c.request, c.body, w.Code, w.Body, c.want)
		}
	}
}

func TestWrongMethodOnEveryPath(t *testing.T) {
	s, _ := start(t, example(), func(*Server) {})
	for pattern := range s.routes(dataOwner) {
		method, path, _ := strings.Cut(pattern, " ")
		if prefix, _, hasWildcard := strings.Cut(path, "{"); hasWildcard {
			path = prefix + "name"
		}
		w := httptest.NewRecorder()
		s.handler(dataOwner).ServeHTTP(w, httptest.NewRequest(http.MethodPut, path, nil))
		if allow := w.Header().Get("Allow"); w.Code != http.StatusMethodNotAllowed || !strings.Contains(allow, method) {
			t.Errorf("PUT %s: got %d and Allow %q, want 405 and %s", path, w.Code, allow, method)
		}
	}
}

func TestUnknownPathsPointToTheAPI(t *testing.T) {
	s, _ := start(t, example(), func(s *Server) { s.WebUI = webui.Handler(nil) })
	for _, clients := range []audience{loopback, authenticated, dataOwner, sitePort} {
		for _, request := range []string{"GET /status", "POST /drain/pause", "GET /api/v2/status", "GET /api/v1/nothing", "POST /page.js"} {
			method, path, _ := strings.Cut(request, " ")
			w := httptest.NewRecorder()
			s.handler(clients).ServeHTTP(w, httptest.NewRequest(method, "http://localhost"+path, nil))
			var got api.ProblemDetails
			_ = json.Unmarshal(w.Body.Bytes(), &got)
			if w.Code != http.StatusNotFound || !strings.Contains(got.Detail, "is under /api/v1/") {
				t.Errorf("%s from audience %d: got %d %s, want 404 and the API's path", request, clients, w.Code, w.Body)
			}
		}
	}
}

// The web UI on the same host can pause the drain. The TCP address accepts no other admin request, and no
// cross-origin ones.
func TestRequestsOverTCP(t *testing.T) {
	s, _ := start(t, example(), func(s *Server) {
		api.PauseDrain.Handle(s, func(context.Context, api.PauseRequest) (api.PauseResponse, error) { return api.PauseResponse{}, nil })
	})
	own := "http://" + s.Addr().String()
	expect := func(pattern, origin string, want int) {
		method, path, _ := strings.Cut(pattern, " ")
		r, err := http.NewRequest(method, own+path, strings.NewReader("{}"))
		await.NoError(t, err)
		if origin != "" {
			r.Header.Set("Origin", origin)
		}
		response, err := http.DefaultClient.Do(r)
		await.NoError(t, err)
		defer response.Body.Close()
		if response.StatusCode != want {
			t.Errorf("%s from %q: got %s, want %d", pattern, origin, response.Status, want)
		}
	}
	expect("POST /api/v1/drain/pause", "", http.StatusOK)
	expect("POST /api/v1/drain/pause", own, http.StatusOK)
	expect("POST /api/v1/drain/pause", "http://evil.example", http.StatusForbidden)
	for pattern := range api.Routes() {
		if pattern != "POST /api/v1/drain/pause" {
			expect(pattern, "", http.StatusNotFound)
		}
	}
}

// timedConn records the read deadline that a handler sets.
type timedConn struct {
	http.ResponseWriter
	deadline time.Time
}

func (c *timedConn) SetReadDeadline(t time.Time) error { c.deadline = t; return nil }

// The read deadline is cleared only after the whole body has been read.
func TestReadDeadlines(t *testing.T) {
	timedOut := io.MultiReader(strings.NewReader("{}"), iotest.ErrReader(os.ErrDeadlineExceeded))
	for err, body := range map[error]io.Reader{nil: strings.NewReader("{}"), os.ErrDeadlineExceeded: timedOut} {
		var conn timedConn
		hasDeadline := err != nil
		r := &http.Request{Body: io.NopCloser(body)}
		if got := readRequest(&conn, r, new(api.MemberRequest), api.DefaultMaxRequestBytes); !errors.Is(got, err) || conn.deadline.IsZero() == hasDeadline {
			t.Errorf("request whose body ends with %v: got %v, deadline %v; want a deadline: %t", err, got, conn.deadline, hasDeadline)
		}
	}
}
