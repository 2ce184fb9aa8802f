package admin

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"cistern/agent/api"
)

// A replay needs the data directory's socket or the site's key. No client of the TCP address may start one.
func TestReplayIsNotServedOverTCP(t *testing.T) {
	for clients, allowed := range map[audience]bool{loopback: false, authenticated: false, dataOwner: true, sitePort: true} {
		hasRun := false
		s := &Server{Replay: func(context.Context, api.ReplayRequest, func(api.ReplayProgress)) error { hasRun = true; return nil }}
		s.handler(clients).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "http://localhost/api/v1/drain/replay", strings.NewReader("{}")))
		if hasRun != allowed {
			t.Errorf("audience %d: the replay has run: %v, want %v", clients, hasRun, allowed)
		}
	}
}

// A response that ends without its final line is a failure, whatever the last report says.
func TestReplayWithBrokenConnection(t *testing.T) {
	r := startRemote(t, func(s *Server) {
		s.Replay = func(_ context.Context, _ api.ReplayRequest, report func(api.ReplayProgress)) error {
			report(api.ReplayProgress{ID: "id"})
			panic(http.ErrAbortHandler)
		}
	})
	reports := 0
	err := newSitePortClient(t, r.port.Addr().String(), r.key, nil).Replay(t.Context(), api.ReplayRequest{}, func(api.ReplayProgress) { reports++ })
	if err == nil || reports != 1 {
		t.Errorf("got %d reports and error %v, want one report and an error", reports, err)
	}
}
