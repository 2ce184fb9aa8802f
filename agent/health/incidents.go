package health

import (
	"encoding/json"
	"slices"

	"cistern/agent/health/warn"
	"cistern/gossip/base/incident"
)

// incidentsKey is the key of the state entry that keeps incidents known across restarts.
const incidentsKey = "incidents"

func (r *Reporter) storedIncidents() (all []incident.Incident) {
	_ = json.Unmarshal(r.store.State().Get(incidentsKey), &all) // there may be none
	return all
}

// saveIncidents stores the first incident of each kind that may have lost messages. In a site, other replicas compensate
// for disk damage.
func (r *Reporter) saveIncidents() {
	r.savingIncidents.Lock()
	defer r.savingIncidents.Unlock()
	persistent := slices.DeleteFunc(r.cfg.Incidents.All(), func(x incident.Incident) bool {
		if x.Kind == incident.MessagesMissed {
			return x.Seconds >= warn.NoteTTL.Seconds()
		}
		return x.Kind != incident.DiskDamage || !r.cfg.Site.IsStandalone()
	})
	if len(persistent) == len(r.storedIncidents()) {
		return
	}
	if b, err := json.Marshal(persistent); err == nil {
		r.store.State().Put(incidentsKey, b) // written by the next commit or at shutdown; the disk may be failing now
	}
}

// dismissIncidents clears the warnings about incidents that may have lost something. Any error comes from the journal.
func (r *Reporter) dismissIncidents() error {
	r.savingIncidents.Lock()
	defer r.savingIncidents.Unlock()
	r.cfg.Incidents.Dismiss(incident.DiskDamage, incident.StateLost, incident.MessagesMissed)
	_, err := r.store.State().Drop(incidentsKey, func(string) bool { return true })
	return err
}
