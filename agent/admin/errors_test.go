package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/gossip/base/await"
	"cistern/gossip/base/fault"
	"cistern/gossip/metadata"
)

func TestProblemDetails(t *testing.T) {
	for _, c := range []struct {
		err    error
		status int
		code   fault.Code
	}{
		{fault.Invalid.Errorf("a typo"), 400, "invalid"},
		{metadata.ErrUnknownMember, 404, "not_found"},
		{metadata.ErrNotAllowed, 409, "conflict"},
		{fmt.Errorf("gateway b: %w", api.ErrNoUplink), 409, "no_uplink"},
		{api.ErrUnreachable, 503, "unavailable"},
		{fault.OutcomeUnknown.Wrap(api.ErrUnreachable), 500, "outcome_unknown"},
		{context.DeadlineExceeded, 500, "outcome_unknown"},
		{fault.Code("from_a_newer_gateway"), 500, "outcome_unknown"},
	} {
		s, _ := start(t, example(), func(s *Server) {
			api.Evacuate.Handle(s, func(context.Context, api.MemberRequest) error { return c.err })
		})
		w := httptest.NewRecorder()
		s.handler(dataOwner).ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/api/v1/site/evacuate", strings.NewReader("{}")))
		if got := w.Header().Get("Content-Type"); got != "application/problem+json" || w.Code != c.status {
			t.Errorf("%v: got %d %s, want %d", c.err, w.Code, got, c.status)
		}
		var got map[string]any
		await.NoError(t, json.Unmarshal(w.Body.Bytes(), &got))
		want := map[string]any{"type": "urn:cistern:error:" + string(c.code), "title": http.StatusText(c.status),
			"status": float64(c.status), "detail": c.err.Error(), "code": string(c.code)}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("(-want +got):\n%s", diff)
		}
		if err := api.Evacuate.Send(t.Context(), api.NewClient(s.Socket), api.MemberRequest{}); !errors.Is(err, c.code) {
			t.Errorf("%v: the client got %q, want %q", c.err, fault.CodeOf(err), c.code)
		}
	}
}

// Without a proper response, the outcome is unknown exactly if a change may have reached the gateway.
func TestFailuresWithoutProblemDetails(t *testing.T) {
	for name, c := range map[string]struct {
		serve        http.HandlerFunc // nil if the connection can't be made
		change, read fault.Code
	}{
		"dial timeout": {nil, fault.Unavailable, fault.Unavailable},
		"hangup":       {func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, fault.OutcomeUnknown, fault.Unavailable},
		"truncated":    {func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "{") }, fault.OutcomeUnknown, fault.Internal},
		"plain text":   {http.NotFound, fault.OutcomeUnknown, fault.Internal},
	} {
		server := httptest.NewServer(c.serve)
		defer server.Close()
		client := api.NewRemoteClient(server.Listener.Addr().String(), func(_ context.Context, address, _ string) (net.Conn, error) {
			if c.serve == nil {
				return nil, context.DeadlineExceeded
			}
			return net.Dial("tcp", address)
		})
		if err := api.Evacuate.Send(t.Context(), client, api.MemberRequest{}); !errors.Is(err, c.change) {
			t.Errorf("%s: a change got %q (%v), want %q", name, fault.CodeOf(err), err, c.change)
		}
		if _, err := api.GetBackup.Send(t.Context(), client, struct{}{}); !errors.Is(err, c.read) {
			t.Errorf("%s: a read got %q (%v), want %q", name, fault.CodeOf(err), err, c.read)
		}
	}
}
