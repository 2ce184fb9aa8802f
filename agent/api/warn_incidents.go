package api

import (
	"fmt"
	"net/http"
	"runtime/debug"
	"slices"
	"time"

	"cistern/gossip/base/human"
	"cistern/gossip/base/incident"
)

// incidentTime is how long a warning lasts after its last incident, unless it has to be dismissed. The hints of the warnings state it.
const incidentTime = 24 * time.Hour

// warnOfIncidents sets and clears the warnings that follow from events: failed assertions, and the messages of package incident.
func warnOfIncidents(h *Health, d *Document) {
	recent := func(kind incident.Kind, within time.Duration) []string {
		i := slices.IndexFunc(d.Incidents, func(x incident.Incident) bool { return x.Kind == kind })
		if i < 0 || d.Incidents[i].Seconds >= within.Seconds() {
			return nil
		}
		return []string{d.Incidents[i].String()}
	}
	update := func(code Code, texts []string) { h.Update(code, len(texts) > 0, "%s", joinNames(texts)) }

	const unlimited = 1<<63 - 1
	bugs := recent(incident.Panic, unlimited)
	for _, v := range d.Violations {
		bugs = append(bugs, fmt.Sprintf("%s (rule %q, %s)", v.First, v.Rule, human.Plural(v.Count, "time")))
	}
	update(AssertionFailed, bugs)

	var withCopies, withoutCopies []string
	switch {
	case len(d.Storage.Lost) > 0: // RecordsLost says more, or has said so
	case d.Site == nil:
		withoutCopies = recent(incident.DiskDamage, unlimited)
	case d.Site.Mended == 0: // otherwise RecordsMended does
		withCopies = recent(incident.DiskDamage, incidentTime)
	}
	update(JournalIncomplete, withoutCopies)
	update(DiskDamaged, withCopies)
	update(LastCommitDiscarded, recent(incident.TornCommit, incidentTime))
	update(DuplicateCheckFailed, recent(incident.Duplicates, unlimited))
	update(StateLost, recent(incident.StateLost, incidentTime))
	update(MessagesMissed, recent(incident.MessagesMissed, incidentTime))
	update(TaskFailed, recent(incident.TaskFailed, incidentTime))
}

// reportPanics logs a panic of next as an incident. Package http would only write it to its debug log.
func (s *Server) reportPanics(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			p := recover()
			if p == nil {
				return
			}
			if p != http.ErrAbortHandler {
				s.logger().Error("status: a handler has panicked", incident.Panic.Attr(), "panic", p, "stack", string(debug.Stack()))
			}
			panic(http.ErrAbortHandler) // ends the connection, so that a part of a response is not taken for the whole
		}()
		next.ServeHTTP(w, r)
	})
}
