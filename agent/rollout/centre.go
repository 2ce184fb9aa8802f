package rollout

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"cistern/agent/admin/audit"
	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/human"
	"cistern/gossip/transport/sitekey"
)

// keyRejected has the last change through the centre that the site has refused, as a refusal.
const keyRejected = "refused"

// rejection is a change of an operator that did not come on trial. It has the signature, since it blocks older changes.
type rejection struct {
	Change configdata.Change `json:"change"`
	Reason string            `json:"reason"`
}

// maxChangeAge limits the time for which the centre can hold a change back.
const maxChangeAge = 30 * 24 * time.Hour

// TakeOrder begins the trial of a settings.Order, and returns its settings.Outcome as JSON. The error is the reason to refuse it.
// An order that is repeated changes nothing.
func (s *Settings) TakeOrder(ctx context.Context, sealed []byte) ([]byte, error) {
	record := audit.Record{Via: audit.ViaUpstream, Who: audit.Anonymous, Action: "config.propose", Result: audit.Denied}
	defer func() {
		if record.Result == audit.Failed && ctx.Err() != nil {
			record.Result = audit.Started // the gateway stops, and the change is taken again
		}
		s.gateway.Audit(record)
	}()
	o, by, err := s.open(sealed)
	if err != nil {
		return nil, err
	}
	record.Who, record.Result, record.Details = "operator "+by.Label(), audit.Failed, change{Revision: o.Revision, Force: o.Force}
	s.proposing.Lock()
	defer s.proposing.Unlock()
	s.table.AwaitInSync(ctx)
	site, known := s.site()
	if !known {
		return nil, errNotInTouch
	}
	rejected := s.rejected()
	switch last := max(site.NextRevision()-1, rejected.Change.Revision); {
	case site.Committed.Has(&o.Change):
		record.Result = audit.Repeated
		return json.Marshal(configdata.Outcome{Revision: o.Revision, State: configdata.Committed})
	case site.Proposed.Has(&o.Change):
		record.Result = audit.Repeated
		return json.Marshal(site.Outcome())
	case rejected.Change.Signature == o.Signature:
		return nil, errors.New(rejected.Reason)
	case o.Revision <= last:
		return nil, fmt.Errorf("the site has seen revision %d, and this is %d: it is an old order, or the clock of a desk is wrong", last, o.Revision)
	}
	// Such an order is not stored as refused. Its revision would block all changes until then.
	if now, known := s.gateway.Now(); known && operator.CheckRevision(uint64(o.Revision), now) != nil {
		return nil, errors.New("it was signed in the future: correct the clock of the desk")
	}
	var before api.Flow
	d, err := s.derive(site, o)
	if err == nil && !o.Force {
		before, err = s.observe(ctx, site, d)
	}
	if err != nil {
		value, _ := json.Marshal(rejection{o.Change, err.Error()}) // it has only strings and numbers
		return nil, errors.Join(err, s.table.Put(ctx, keyRejected, value))
	}
	record.Details = change{d.Revision, siteconfig.ChangedOptions(site.Committed, d), o.Force}
	if err := s.putBaseline(ctx, site, d.Revision, before); err != nil {
		return nil, err
	}
	if err := s.put(ctx, keyProposed, d); err != nil {
		return nil, fmt.Errorf("%w; `cistern fleet` shows whether it has come on trial nevertheless", err)
	}
	record.Result = audit.OK
	s.gateway.Logger.Info("a change of the site's settings has come through the centre", "revision", d.Revision)
	return json.Marshal(configdata.Outcome{Revision: d.Revision, State: configdata.RollingOut})
}

// open returns an order and its operator, if that has signed it for this site.
func (s *Settings) open(sealed []byte) (o *siteconfig.Order, by operator.PublicKey, err error) {
	c := s.gateway.Config
	if len(s.operators) == 0 {
		return nil, by, errors.New("the site takes no settings through the centre: it has no operators in [site]")
	}
	keys, err := sitekey.LoadAll(c.Site.KeyFile)
	if err != nil {
		return nil, by, err
	}
	if o, err = siteconfig.OpenOrder(sealed, keys); err != nil {
		return nil, by, err
	}
	if by, err = o.Verify(s.operators, c.Gateway.Site); err != nil {
		return nil, by, fmt.Errorf("the change is %w", err)
	}
	return o, by, nil
}

// rejected returns the last refusal, or a zero one.
func (s *Settings) rejected() (r rejection) {
	value, _ := s.table.Get(keyRejected)
	_ = json.Unmarshal(value, &r) // the signature is invalid then
	if _, err := r.Change.Verify(s.operators, s.gateway.Config.Gateway.Site); err != nil {
		return rejection{}
	}
	return r
}

// derive returns the document to propose for an order, or the reason to refuse it. If an earlier change is still on trial, the
// document has both.
func (s *Settings) derive(site *configdata.Site, o *siteconfig.Order) (*configdata.Document, error) {
	if now, known := s.gateway.Now(); known && now.Sub(time.Unix(o.Revision, 0)) > maxChangeAge {
		return nil, fmt.Errorf("it was signed more than %s ago: send it again", human.Age(maxChangeAge))
	}
	if site.Inherited != nil && o.Whole == nil {
		return nil, errors.New("a gateway has a site config from before the site, which this change would drop: send all settings with `cistern config apply`")
	}
	from := site.Committed
	switch p := site.Pending(); {
	case p != nil && p.Derived == nil && s.isOnTrial(site, p):
		return nil, fmt.Errorf("revision %d of an operator on site is on trial: send it again", p.Revision)
	case p != nil && p.Derived != nil && rejectionOf(site, p) == "":
		from = p
	}
	d, err := o.Derive(site.ID, from)
	if err != nil {
		return nil, err
	}
	d.Complete(site.Proposed, site.Committed)
	if s.verify(d) != nil {
		return nil, errors.New("the site's present settings lack the signature of an operator: send all settings with `cistern config apply`")
	}
	if err := d.Validate(); err != nil {
		return nil, err
	}
	if _, err := d.Pack(); err != nil {
		return nil, err
	}
	return d, s.check(d)
}

// rejectionOf returns the reason of a gateway that does not use a document, or "".
func rejectionOf(site *configdata.Site, d *configdata.Document) string {
	for _, name := range slices.Sorted(maps.Keys(site.Reports)) {
		if r := site.Reports[name]; r.Revision == d.Revision && r.Phase == configdata.Rejected {
			return name + ": " + r.Reason
		}
	}
	return ""
}

// judge does for a change through the centre what the operator's command does for others. It confirms the change when the site
// works with it. It cancels the change if a gateway has refused it, or if the trial is over here. The leader of the table judges
// all the time, the others only at that end.
func (s *Settings) judge(ctx context.Context, site *configdata.Site, trial *configdata.Document) error {
	d := site.Pending()
	if d == nil || d.Derived == nil {
		return nil
	}
	isOver := trial != nil && trial.Revision == d.Revision && time.Since(s.began) >= d.Trial
	if !isOver && !s.table.Leads() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*reportTimeout)
	defer cancel()
	reason := rejectionOf(site, d)
	if reason == "" {
		obstacle := s.obstacle(ctx, site, d)
		switch {
		case isOver:
			reason = fmt.Sprintf("after %s %s", human.Age(d.Trial), cmp.Or(obstacle, "the site had not confirmed it"))
		case obstacle == "":
			return s.conclude("config.commit", d, s.commit(ctx, d.WithoutContent()))
		default:
			return nil
		}
	}
	site.Canceled = configdata.Cancellation{Revision: d.Revision, Reason: reason} // also if the others can't be notified
	return s.conclude("config.cancel", d, s.cancel(ctx, site.Canceled))
}

// conclude records the end of a rollout that the site has judged by itself, unless err says that it is not stored. It returns err.
func (s *Settings) conclude(action string, d *configdata.Document, err error) error {
	if err == nil {
		s.gateway.Audit(audit.Record{Via: audit.ViaGateway, Who: "health check", Action: action, Details: change{Revision: d.Revision}, Result: audit.OK})
	}
	return err
}

// noteOutcomes stores the outcomes of the last changes through the centre, for Describe.
func (s *Settings) noteOutcomes(site *configdata.Site) {
	var all []configdata.Outcome
	if o := site.Outcome(); o != nil {
		all = append(all, *o)
	}
	if r := s.rejected(); r.Change.Revision >= site.NextRevision() {
		all = append(all, configdata.Outcome{Revision: r.Change.Revision, State: configdata.NotAllowed, Reason: r.Reason})
	}
	s.outcomes.Store(&all)
}
