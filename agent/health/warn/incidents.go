package warn

import (
	"fmt"
	"slices"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/human"
	"cistern/gossip/base/incident"
)

// incidentTTL is how long a warning stays active after its last incident, unless it has to be dismissed. The
// warnings' hints mention this duration.
const incidentTTL = 24 * time.Hour

// checkIncidents sets and clears the warnings that result from events: failed assertions, and log messages
// marked by package incident.
func checkIncidents(h *Health, d *api.Document) {
	recent := func(kind incident.Kind, within time.Duration) []string {
		i := slices.IndexFunc(d.Incidents, func(x incident.Incident) bool { return x.Kind == kind })
		if i < 0 || d.Incidents[i].Seconds >= within.Seconds() {
			return nil
		}
		return []string{d.Incidents[i].String()}
	}
	update := func(code api.Code, texts []string) { h.Update(code, len(texts) > 0, "%s", human.Names(texts)) }

	const unlimited = 1<<63 - 1
	bugs := recent(incident.Panic, unlimited)
	for _, v := range d.Violations {
		bugs = append(bugs, fmt.Sprintf("%s (rule %q, %s)", v.First, v.Rule, human.Plural(v.Count, "time")))
	}
	update(api.AssertionFailed, bugs)

	var withCopies, withoutCopies []string
	switch {
	case len(d.Storage.Lost) > 0: // RecordsLost reports this in more detail, or already has
	case d.Site == nil:
		withoutCopies = recent(incident.DiskDamage, unlimited)
	case d.Site.Repaired == 0: // otherwise RecordsRepaired reports it
		withCopies = recent(incident.DiskDamage, incidentTTL)
	}
	update(api.JournalIncomplete, withoutCopies)
	update(api.DiskDamaged, withCopies)
	update(api.LastCommitDiscarded, recent(incident.TornCommit, incidentTTL))
	update(api.DuplicateCheckFailed, recent(incident.Duplicates, unlimited))
	update(api.StateLost, recent(incident.StateLost, incidentTTL))
	update(api.MessagesMissed, recent(incident.MessagesMissed, incidentTTL))
	update(api.TaskFailed, recent(incident.TaskFailed, incidentTTL))
}
