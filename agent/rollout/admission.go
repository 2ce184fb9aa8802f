package rollout

import (
	"context"
	"fmt"

	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/agent/host/process"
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

// enforceAdmission returns process.ErrRestart if the result of DecideAdmission no longer holds, and warns
// while clients are refused.
func (s *SiteConfig) enforceAdmission() error {
	admits := s.admits.Load()
	if admits == nil {
		return nil
	}
	site, _ := s.site()
	refusal := s.checkAdmission(site)
	if refusal != nil {
		s.gateway.Health.Set(api.SiteConfigRejected, "%v", refusal)
	}
	if mayAdmit := refusal == nil; mayAdmit != *admits {
		return process.ErrRestart
	}
	return nil
}

// checkAdmission returns the reason that this process must not admit clients, or nil.
func (s *SiteConfig) checkAdmission(site *configdata.Site) error {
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
	if err := checkLatest(site, running); err != nil || revisionIn(site, running) > 0 {
		return err
	}
	// No gateway reports a revision after a recovery, which changes the site ID, or if none that had it is left.
	value, _ := s.table.Get(keyCommitted)
	if d, err := configdata.Unpack(value); err == nil && d.IsNewer(running) {
		return fmt.Errorf("revision %d is not signed for this site by one of its operators: run `cistern config edit` on a gateway that has it and save, or restore a backup", d.Revision)
	}
	return nil
}

// checkLatest returns an error if a gateway reports a later committed revision than that of d, which may be nil.
func checkLatest(site *configdata.Site, d *configdata.Document) error {
	latest, gateway := site.Latest()
	if latest <= revisionIn(site, d) {
		return nil
	}
	return fmt.Errorf("%s runs revision %d, which this gateway can't verify: add its signer to operators in [site], or run `cistern user sign` on %s", gateway, latest, gateway)
}

// revisionIn returns the revision of d, or 0 if d is nil or belongs to another site.
func revisionIn(site *configdata.Site, d *configdata.Document) int64 {
	if d == nil || d.Site != site.ID {
		return 0
	}
	return d.Revision
}
