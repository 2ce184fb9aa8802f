package api

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/incident"
)

func incidentCodes(d *Document) (codes []Code, details string) {
	h := &Health{Log: slog.New(slog.DiscardHandler)}
	warnOfIncidents(h, d)
	for _, w := range h.Active() {
		codes, details = append(codes, w.Code), details+w.Detail
	}
	return codes, details
}

// A marked log message becomes a warning for a day, also if the log is switched off. Other messages don't.
func TestIncidentsBecomeWarnings(t *testing.T) {
	for _, c := range []struct {
		kind incident.Kind
		site *Site
		want Code
	}{
		{incident.DiskDamage, nil, JournalIncomplete},
		{incident.DiskDamage, &Site{}, DiskDamaged},
		{incident.TornCommit, nil, LastCommitDiscarded},
		{incident.Duplicates, nil, DuplicateCheckFailed},
		{incident.StateLost, nil, StateLost},
		{incident.MessagesMissed, nil, MessagesMissed},
		{incident.TaskFailed, nil, TaskFailed},
	} {
		synctest.Test(t, func(t *testing.T) {
			var r incident.Recorder
			log := r.Watch(slog.New(slog.DiscardHandler)).With("partition", "s/0")
			log.Error("an ordinary error")
			log.Warn("it failed", c.kind.Attr(), "client", "secret", "error", "EIO")
			codes, details := incidentCodes(&Document{Site: c.site, Incidents: r.All()})
			if !slices.Equal(codes, []Code{c.want}) || !strings.HasPrefix(details, "it failed; partition=s/0; error=EIO (1 time") {
				t.Errorf("%s: got %v with %q, want %s with the message", c.kind, codes, details, c.want)
			}
			time.Sleep(incidentTime)
			lasts := c.want == JournalIncomplete || c.want == DuplicateCheckFailed
			if codes, _ := incidentCodes(&Document{Site: c.site, Incidents: r.All()}); (len(codes) > 0) != lasts {
				t.Errorf("%s: got %v a day later, want a warning: %v", c.kind, codes, lasts)
			}
		})
	}
}

func TestPanicOfHandlerIsAWarning(t *testing.T) {
	var r incident.Recorder
	s := &Server{Log: r.Watch(slog.New(slog.DiscardHandler))}
	server := httptest.NewServer(s.reportPanics(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic("a bug") })))
	defer server.Close()
	if resp, err := server.Client().Get(server.URL); err == nil {
		resp.Body.Close()
		t.Errorf("got %s, want the connection closed", resp.Status)
	}
	if codes, details := incidentCodes(&Document{Incidents: r.All()}); !slices.Equal(codes, []Code{AssertionFailed}) || !strings.Contains(details, "a bug") {
		t.Errorf("got %v with %q, want %s with the panic", codes, details, AssertionFailed)
	}
}
