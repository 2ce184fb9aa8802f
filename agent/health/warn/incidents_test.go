package warn

import (
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/incident"
)

func warningsOf(d *api.Document) (codes []api.Code, details string) {
	h := &Health{Log: slog.New(slog.DiscardHandler)}
	h.with(d)
	for _, w := range h.Active() {
		codes, details = append(codes, w.Code), details+w.Detail
	}
	return codes, details
}

// A marked log message becomes a warning for a day, even if logging is disabled. Other messages don't.
func TestIncidentsBecomeWarnings(t *testing.T) {
	for _, c := range []struct {
		kind incident.Kind
		site *api.Site
		want api.Code
	}{
		{incident.DiskDamage, nil, api.RecordsMaybeLost},
		{incident.DiskDamage, &api.Site{}, api.DiskDamaged},
		{incident.Duplicates, nil, api.PossibleDuplicates},
		{incident.StateLost, nil, api.StateLost},
		{incident.MessagesMissed, nil, api.StateLost},
		{incident.TaskFailed, nil, api.TaskFailed},
	} {
		synctest.Test(t, func(t *testing.T) {
			var r incident.Recorder
			log := r.Watch(slog.New(slog.DiscardHandler)).With("partition", "s/0")
			log.Error("an ordinary error")
			log.Warn("it failed", c.kind.Attr(), "client", "secret", "error", "EIO")
			codes, details := warningsOf(&api.Document{Site: c.site, Incidents: r.All()})
			if !slices.Equal(codes, []api.Code{c.want}) || !strings.HasSuffix(details, ": it failed; partition=s/0; error=EIO.") {
				t.Errorf("%s: got %v with %q, want %s with the message", c.kind, codes, details, c.want)
			}
			time.Sleep(NoteTTL)
			lasts := c.want == api.RecordsMaybeLost
			if codes, _ := warningsOf(&api.Document{Site: c.site, Incidents: r.All()}); (len(codes) > 0) != lasts {
				t.Errorf("%s: got %v a day later, want a warning: %v", c.kind, codes, lasts)
			}
		})
	}
}
