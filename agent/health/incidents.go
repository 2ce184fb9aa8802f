package health

import (
	"encoding/json"
	"slices"

	"cistern/gossip/base/incident"
)

// incidentsKey is the key of the state entry that keeps disk damage known across restarts.
const incidentsKey = "incidents"

func (r *Reporter) storedIncidents() (all []incident.Incident) {
	_ = json.Unmarshal(r.store.State().Get(incidentsKey), &all) // there may be none
	return all
}

// saveIncidents stores the first disk damage of a standalone gateway. In a site, other replicas compensate for it.
func (r *Reporter) saveIncidents() {
	r.savingIncidents.Lock()
	defer r.savingIncidents.Unlock()
	persistent := slices.DeleteFunc(r.cfg.Incidents.All(), func(x incident.Incident) bool {
		return x.Kind != incident.DiskDamage || r.cfg.Site != nil
	})
	if len(persistent) <= len(r.storedIncidents()) {
		return
	}
	if b, err := json.Marshal(persistent); err == nil {
		r.store.State().Put(incidentsKey, b) // written by the next commit or at shutdown; the disk may be failing now
	}
}

// DismissIncidents clears the warnings about incidents that may have lost something. Any error comes from the journal.
func (r *Reporter) DismissIncidents() error {
	r.savingIncidents.Lock()
	defer r.savingIncidents.Unlock()
	r.cfg.Incidents.Dismiss(incident.DiskDamage, incident.StateLost, incident.MessagesMissed)
	_, err := r.store.State().Drop(incidentsKey, func(string) bool { return true })
	return err
}
