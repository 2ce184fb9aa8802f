package rollout

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"cistern/agent/admin/audit"
	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/bridge/downlink"
	"cistern/gossip/base/human"
)

// keyRejected is the table key for the last change through Kafka that the site rejected. The key is part
// of the on-disk format.
const keyRejected = "rejected"

// rejection is an operator's change that was rejected before its rollout. It keeps the signature because it
// blocks older changes.
type rejection struct {
	Change configdata.Change `json:"change"`
	Reason string            `json:"reason"`
}

// maxChangeAge limits how long the upstream can hold back a change. It is the retention of the topic that a site creates.
const maxChangeAge = 90 * 24 * time.Hour

// changeConfig starts the rollout of a [siteconfig.ChangeRequest].
func (s *SiteConfig) changeConfig(ctx context.Context, plain []byte, record *audit.Record) (response configdata.Response, err error) {
	o := new(siteconfig.ChangeRequest)
	if err := configdata.Decompress(plain, o); err != nil {
		return response, err
	}
	by, err := o.Verify(s.operators, s.gateway.Config.Gateway.Site)
	if err != nil {
		return response, fmt.Errorf("the change is %w", err)
	}
	record.Who = "operator " + by.Label()
	record.Result = audit.Failed
	record.Details = auditDetails{Revision: o.Revision, Force: o.Force}
	s.proposeMu.Lock()
	defer s.proposeMu.Unlock()
	s.table.AwaitInSync(ctx)
	site, known := s.site()
	if !known {
		return response, errors.Join(downlink.ErrNotNow, errNotConnected)
	}
	response.Outcome = configdata.Outcome{Revision: o.Revision, Label: o.Label, State: configdata.RollingOut}
	rejected := s.lastRejection()
	switch last := max(site.NextRevision()-1, rejected.Change.Revision); {
	case site.Committed.Has(&o.Change), site.Proposed.Has(&o.Change):
		record.Result = audit.Repeated
		response.State, response.Reason = site.StateOf(o.Revision)
		return response, nil
	case rejected.Change.Signature == o.Signature:
		return response, errors.New(rejected.Reason)
	case o.Revision <= last:
		return response, fmt.Errorf("the site has seen revision %d, and this is %d: it is an old request, or a workstation's clock is wrong", last, o.Revision)
	}
	if err := s.checkNotInFuture(o.Revision); err != nil { // not stored as rejected, because of its revision
		return response, err
	}
	// Each change gets a rollout of its own, or a revocation could be rolled back along with someone's typo.
	if s.isBusy(site) {
		return response, fmt.Errorf("%w: another change is being rolled out", downlink.ErrNotNow)
	}
	var before Flow
	d, err := s.derive(site, o)
	if errors.Is(err, siteconfig.ErrNotSet) && o.IsNeedless(site.Committed) { // it must not stop the rollout to other sites
		record.Result = audit.Repeated
		response.State = configdata.Committed
		response.WasNotSet = true
		return response, s.endWithoutRollout(ctx, site, o, response.Outcome, err)
	}
	if err == nil && !o.Force {
		before, err = s.observe(ctx, site, d)
	}
	if err != nil {
		return s.reject(ctx, site, o, err)
	}
	record.Details = auditDetails{d.Revision, siteconfig.ChangedOptions(site.Committed, d), o.Force}
	if err := errors.Join(s.putBaseline(ctx, site, d.Revision, before), s.rememberChange(ctx, site, response.Outcome)); err != nil {
		return response, errors.Join(downlink.ErrNotNow, err)
	}
	if err := s.put(ctx, keyProposed, d); err != nil {
		return response, fmt.Errorf("%w; `cistern fleet` shows whether the rollout started anyway", err)
	}
	record.Result = audit.OK
	s.gateway.Logger.Info("received a site config change through Kafka", "revision", d.Revision)
	return response, nil
}

// isBusy reports whether a rollout has yet to end. One whose operator has gone away stays pending, but no gateway runs it.
func (s *SiteConfig) isBusy(site *configdata.Site) bool {
	p := site.Pending()
	isUndecided := p != nil && (p.Derived != nil || s.isRollingOut(site, p))
	return isUndecided || s.dir.State().Candidate != nil
}

// reject records why the site does not roll out an operator's change. The reports show that, so the request itself has
// succeeded, and raises no warning about undelivered commands.
func (s *SiteConfig) reject(ctx context.Context, site *configdata.Site, o *siteconfig.ChangeRequest, reason error) (response configdata.Response, err error) {
	response.Outcome = configdata.Outcome{Revision: o.Revision, Label: o.Label, State: configdata.NotAllowed, Reason: reason.Error()}
	if stale, ok := errors.AsType[*siteconfig.OtherRoutesError](reason); ok {
		response.Detail = "it has mqtt.route = " + stale.Routes
	}
	if err := s.endWithoutRollout(ctx, site, o, response.Outcome, reason); err != nil {
		return response, errors.Join(reason, err)
	}
	return response, nil
}

// endWithoutRollout stores the outcome of a change that is not proposed. A replay of it then has no effect, whatever the site
// config is by that time.
func (s *SiteConfig) endWithoutRollout(ctx context.Context, site *configdata.Site, o *siteconfig.ChangeRequest, outcome configdata.Outcome, reason error) error {
	value, _ := json.Marshal(rejection{o.Change, reason.Error()}) // cannot fail: only strings and numbers
	return errors.Join(s.table.Put(ctx, keyRejected, value), s.rememberChange(ctx, site, outcome))
}

// lastRejection returns the last rejection, or the zero value.
func (s *SiteConfig) lastRejection() (r rejection) {
	value, _ := s.table.Get(keyRejected)
	_ = json.Unmarshal(value, &r) // on an error, the signature check below fails
	if _, err := r.Change.Verify(s.operators, s.gateway.Config.Gateway.Site); err != nil {
		return rejection{}
	}
	return r
}

// derive returns the document to propose for a request, or the reason to reject it.
func (s *SiteConfig) derive(site *configdata.Site, o *siteconfig.ChangeRequest) (*configdata.Document, error) {
	if now, known := s.gateway.Time.ReliableTime(); known && now.Sub(time.Unix(o.Revision, 0)) > maxChangeAge {
		return nil, fmt.Errorf("it was signed more than %s ago: send it again", human.Age(maxChangeAge))
	}
	if o.Revision <= s.restarted() {
		return nil, errors.New(reasonBeforeRestart)
	}
	hasInherited := site.Inherited != nil || site.LacksInherited
	if hasInherited && o.Replacement == nil {
		return nil, errors.New("a gateway has a site config from before the site, which this change would drop: send the whole site config with `cistern config apply`")
	}
	if err := s.checkLatest(site, cmp.Or(site.Committed, s.dir.State().Current)); err != nil && o.Replacement == nil {
		return nil, err
	}
	d, err := o.Derive(site.ID, site.Committed)
	if err != nil {
		return nil, err
	}
	d.Complete(site.Proposed, site.Committed)
	if s.verify(d) != nil {
		return nil, errors.New("the current site config is not signed by an operator: send the whole site config with `cistern config apply`")
	}
	if err := d.Validate(); err != nil {
		return nil, err
	}
	if _, err := d.Pack(); err != nil {
		return nil, err
	}
	if err := s.check(d); err != nil {
		return nil, err
	}
	return d, o.CheckAgainst(s.dir.Layers(), cmp.Or(site.Committed, site.Inherited), d)
}

// decide commits or cancels a change that came via the upstream, as the operator's command does for other
// changes. It commits the change once the site is healthy, and cancels it if a gateway rejected it or the
// rollout has timed out here. The table's leader checks on every step, the other gateways only at the
// timeout.
func (s *SiteConfig) decide(ctx context.Context, site *configdata.Site, candidate *configdata.Document) error {
	d := site.Pending()
	if d == nil || d.Derived == nil {
		return nil
	}
	isOver := candidate != nil && candidate.Revision == d.Revision && time.Since(s.started) >= d.Timeout
	if !isOver && !s.table.Leads() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*s.table.Timeout(reportTimeout))
	defer cancel()
	reason := site.RejectionOf(d)
	if reason == "" {
		blocker, _ := s.commitBlocker(ctx, site, d)
		switch {
		case isOver:
			reason = fmt.Sprintf("after %s %s", human.Age(d.Timeout), cmp.Or(blocker, "the site had not committed it"))
		case blocker == "":
			return s.auditOutcome("config.commit", d, s.commit(ctx, d.WithoutContent()))
		default:
			return nil
		}
	}
	site.Canceled = configdata.Cancellation{Revision: d.Revision, Reason: reason} // even if the other gateways cannot be notified
	return s.auditOutcome("config.cancel", d, s.cancel(ctx, site.Canceled))
}

// auditOutcome audits the end of a rollout that the site decided itself, unless err shows that the decision was
// not stored. It returns err.
func (s *SiteConfig) auditOutcome(action string, d *configdata.Document, err error) error {
	if err == nil {
		s.gateway.Audit.Add(audit.Record{Via: audit.ViaGateway, Who: "health check", Action: action, Details: auditDetails{Revision: d.Revision}, Result: audit.OK})
	}
	return err
}
