package rollout

import (
	"context"
	"fmt"

	"cistern/agent/config/configdata"
	"cistern/agent/host/process"
	"cistern/gossip/base/fault"
)

// AwaitCaughtUp waits until a gateway that has just started knows which site config is committed. It returns
// the context's error if ctx is canceled first.
func (s *SiteConfig) AwaitCaughtUp(ctx context.Context) error { return s.table.AwaitCaughtUp(ctx) }

// DecideAdmission reports whether this process may admit clients. That is the case if it runs the committed
// site config, or a later one that is being rolled out. Call it once, before opening any listener. If the
// answer changes, Run returns process.ErrRestart.
func (s *SiteConfig) DecideAdmission() bool {
	site, _ := s.site()
	admits := s.checkAdmission(site) == nil
	s.admits.Store(&admits)
	return admits
}

func (s *SiteConfig) admitsClients() bool {
	admits := s.admits.Load()
	return admits != nil && *admits
}

// enforceAdmission returns process.ErrRestart if the result of DecideAdmission no longer holds.
func (s *SiteConfig) enforceAdmission() error {
	admits := s.admits.Load()
	if admits == nil {
		return nil
	}
	site, _ := s.site()
	if mayAdmit := s.checkAdmission(site) == nil; mayAdmit != *admits {
		return process.ErrRestart
	}
	return nil
}

// Refusal returns why this process admits no clients, or "".
func (s *SiteConfig) Refusal() string {
	if s.admits.Load() == nil || s.admitsClients() {
		return ""
	}
	site, _ := s.site()
	if err := s.checkAdmission(site); err != nil {
		return err.Error()
	}
	return ""
}

// checkAdmission returns the reason that this process must not admit clients, or nil.
func (s *SiteConfig) checkAdmission(site *configdata.Site) error {
	if err := s.dir.LoadError(); err != nil {
		return err
	}
	state := s.dir.State()
	running := state.Current
	if state.Started {
		running = state.Candidate
	}
	if d := site.Committed; d.IsNewer(running) {
		if r := state.Rejected; r != nil && r.Revision == d.Revision {
			return fmt.Errorf("revision %d: %s", d.Revision, r.Reason)
		}
		return fmt.Errorf("revision %d is not applied: see the gateway's log", d.Revision)
	}
	if err := s.checkLatest(site, running); err != nil || revisionIn(site.ID, running) > 0 {
		return err
	}
	if d := s.unverifiedCommitted(); d.IsNewer(running) {
		return fmt.Errorf("revision %d can't be verified, and no gateway reports that it runs it: restore a backup, or run `cistern config apply`", d.Revision)
	}
	if site.LacksInherited {
		return configdata.ErrLacksInherited
	}
	return nil
}

// checkLatest returns an error if a gateway reports a later committed revision than that of d, which may be nil.
func (s *SiteConfig) checkLatest(site *configdata.Site, d *configdata.Document) error {
	if latest, gateway := site.Latest(site.ID); latest > revisionIn(site.ID, d) {
		return fault.Conflict.Errorf("%s runs revision %d, which this gateway can't verify: add its signer to operators in [site], or run `cistern user sign` against %s (after a restore: `cistern config set`)", gateway, latest, gateway)
	}
	previous := s.unverifiedCommitted()
	if previous == nil || revisionIn(site.ID, d) > 0 {
		return nil
	}
	if latest, gateway := site.Latest(previous.Site); latest > revisionIn(previous.Site, d) {
		return fault.Conflict.Errorf("%s runs revision %d from before the site was recovered: run `cistern config edit` against %s, and save", gateway, latest, gateway)
	}
	return nil
}

// unverifiedCommitted returns the committed document in the table, or nil. Its signer may be unknown, and after a
// recovery it has the site's previous ID.
func (s *SiteConfig) unverifiedCommitted() *configdata.Document {
	value, _ := s.table.Get(keyCommitted)
	d, err := configdata.Unpack(value)
	if err != nil {
		return nil
	}
	return d
}

// revisionIn returns the revision of d, or 0 if d is nil or belongs to another site.
func revisionIn(siteID string, d *configdata.Document) int64 {
	if d == nil || d.Site != siteID {
		return 0
	}
	return d.Revision
}
