package rollout

import (
	"context"
	"encoding/json"
	"slices"

	"cistern/agent/config/configdata"
)

// Table keys for the outcomes of the latest changes, oldest first. They are part of the on-disk format.
const (
	keyHistory     = "history"
	keyUserHistory = "user-history"
)

// history is what a gateway reports about the latest changes.
type history struct{ config, users []configdata.Outcome }

func (s *SiteConfig) storedOutcomes(key string) (all []configdata.Outcome) {
	value, _ := s.table.Get(key)
	_ = json.Unmarshal(value, &all) // a missing value means no changes
	return all
}

func (s *SiteConfig) putOutcomes(ctx context.Context, key string, all []configdata.Outcome) error {
	value, err := json.Marshal(all[max(0, len(all)-configdata.MaxOutcomes):])
	if err != nil {
		return err
	}
	return s.putWithQuorum(ctx, key, value)
}

func indexOfRevision(all []configdata.Outcome, revision int64) int {
	return slices.IndexFunc(all, func(o configdata.Outcome) bool { return o.Revision == revision })
}

// configHistory returns the outcomes of the latest changes to the site config. The end of a rollout is not written to the
// history, where it could disagree with the documents. It is read from those, until the next change stores it.
func (s *SiteConfig) configHistory(site *configdata.Site) (all []configdata.Outcome) {
	stored := s.storedOutcomes(keyHistory)
	if p := site.Proposed; p != nil && len(stored) == 0 { // a gateway of 0.10.0 has proposed it
		stored = append(stored, configdata.Outcome{Revision: p.Revision, State: configdata.RollingOut})
	}
	for _, o := range stored {
		if o.State == configdata.RollingOut {
			o.State, o.Reason = site.StateOf(o.Revision)
		}
		if o.State != "" {
			all = append(all, o)
		}
	}
	return all
}

// rememberChange adds a change of the site config to the history. Call it before the change is proposed.
func (s *SiteConfig) rememberChange(ctx context.Context, site *configdata.Site, o configdata.Outcome) error {
	all := s.configHistory(site)
	if i := indexOfRevision(all, o.Revision); i >= 0 {
		all = slices.Delete(all, i, i+1)
	}
	return s.putOutcomes(ctx, keyHistory, append(all, o.Shortened()))
}

// rememberUserChange adds a change of users to the history, in order of revision, so that a replay leaves no trace there.
func (s *SiteConfig) rememberUserChange(ctx context.Context, o configdata.Outcome) error {
	all := s.storedOutcomes(keyUserHistory)
	if indexOfRevision(all, o.Revision) >= 0 {
		return nil
	}
	at := len(all)
	for at > 0 && all[at-1].Revision > o.Revision {
		at--
	}
	return s.putOutcomes(ctx, keyUserHistory, slices.Insert(all, at, o.Shortened()))
}
