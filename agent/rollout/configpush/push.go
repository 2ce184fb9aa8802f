package configpush

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
)

// push follows the rollout of a document and commits it.
type push struct {
	client     *api.Client
	key        *operator.Key // nil if the operator has none
	document   *configdata.Document
	logf       Logf
	printed    map[string]string // the last line printed for each gateway
	force      bool              // see api.Proposal
	label      string            // likewise
	waitReason string            // the last reason that was printed

	maybeCommitted bool // a commit request got no response
}

// cancelTimeout is how long to keep trying to cancel a rollout, even after Ctrl-C.
const cancelTimeout = 20 * time.Second

const pollInterval = time.Second

// run proposes the document, waits until all gateways run it, and commits it. On an error it cancels the
// rollout.
func (p *push) run(parent context.Context) error {
	p.sign(p.document)
	if err := api.ProposeSiteConfig.Send(parent, p.client, api.Proposal{Document: *p.document, Force: p.force, Label: p.label}); err != nil {
		if errors.Is(err, fault.OutcomeUnknown) {
			return fault.WithHint(err, "`cistern config show` shows whether the change is being rolled out; `cistern config cancel` rolls it back")
		}
		return fault.WithHint(err, "nothing was changed")
	}
	ctx, done := context.WithTimeout(parent, p.document.Timeout)
	defer done()
	err := p.awaitCommit(ctx)
	if err == nil {
		return nil
	}
	if parent.Err() != nil {
		err = errors.New("interrupted: the change is not committed")
	}
	return p.rollBack(context.WithoutCancel(parent), err)
}

// rollBack cancels the rollout and returns reason with a hint that describes the result. It
// returns nil if the site committed the change and only the response was lost. Both requests go through the
// same gateway, so the commit is stored before the cancellation.
func (p *push) rollBack(ctx context.Context, reason error) error {
	ctx, done := context.WithTimeout(ctx, cancelTimeout)
	defer done()
	for {
		cancelErr := api.CancelSiteConfig.Send(ctx, p.client, configdata.Cancellation{Revision: p.document.Revision, Reason: reason.Error()})
		site, err := api.GetSiteConfig.Send(ctx, p.client)
		switch {
		case err == nil && p.isInEffect(site):
			return nil
		case err == nil && cancelErr == nil:
			return fault.WithHint(reason, "the gateways roll back to their previous config")
		case retry.Sleep(ctx, pollInterval) == nil:
		case p.maybeCommitted:
			return fault.WithHint(fault.OutcomeUnknown.Wrap(reason), "the site may still have committed it: check with `cistern config show` once a gateway responds")
		default:
			return fault.WithHint(reason, "the gateways automatically roll back to their previous config within "+human.Age(p.document.Timeout))
		}
	}
}

// isInEffect reports whether the site has committed the document, and prints a message if so.
func (p *push) isInEffect(site *configdata.Site) bool {
	if site.Committed == nil || site.Committed.Revision != p.document.Revision {
		return false
	}
	p.logf("revision %d is in effect on %s", p.document.Revision, human.Plural(len(site.Alive), "gateway"))
	return true
}

// awaitCommit waits until every live gateway runs the document and then commits it. Each request uses a new
// connection, which proves that the operator is not locked out.
func (p *push) awaitCommit(ctx context.Context) error {
	revision := p.document.Revision
	reason := ""
	setReason := func(err error) { // the rollout timeout also aborts the request, but that is not the real reason
		if ctx.Err() == nil || reason == "" {
			reason = err.Error()
		}
	}
	for {
		site, err := api.GetSiteConfig.Send(ctx, p.client)
		if err != nil {
			setReason(err)
		} else {
			if err := p.show(site); err != nil {
				return err
			}
			if p.isInEffect(site) {
				return nil
			}
			if missing := site.Missing(revision); len(missing) > 0 {
				reason = describeLaggards(site, missing)
			} else if err := p.commitIfHealthy(ctx); err != nil {
				setReason(err)
			} else {
				reason = "the site has not stored the commit"
				if site, err := api.GetSiteConfig.Send(ctx, p.client); err == nil && p.isInEffect(site) {
					return nil
				}
			}
		}
		if retry.Sleep(ctx, pollInterval) != nil {
			return fmt.Errorf("the change is not committed: %s", reason)
		}
	}
}

// describeLaggards returns an error message naming the gateways that do not run the document.
func describeLaggards(site *configdata.Site, missing []string) string {
	var all []string
	for _, name := range missing {
		if r := site.Reports[name]; r.Reason != "" {
			name += " (" + human.Printable(human.OneLine(r.Reason)) + ")"
		}
		all = append(all, name)
	}
	return strings.Join(all, ", ") + " did not run it in time"
}

// commitIfHealthy commits the document if the site passes its health check. Otherwise the error says which
// traffic is missing.
func (p *push) commitIfHealthy(ctx context.Context) error {
	health, err := api.CheckRollout.Send(ctx, p.client)
	if err != nil {
		return err
	}
	if health.Missing != "" {
		missing := human.Printable(human.OneLine(health.Missing))
		if missing != p.waitReason && !health.Watching {
			p.waitReason = missing
			p.logf("waiting: %s (--force skips this check)", missing)
		}
		return errors.New(missing)
	}
	err = p.sendCommit(ctx)
	p.maybeCommitted = p.maybeCommitted || errors.Is(err, fault.OutcomeUnknown)
	if err == nil && health.UpstreamUnchecked && !p.force {
		p.logf("not checked: the upstream, since it was not connected before; see `cistern status`")
	}
	return err
}

// sign signs d if the operator has a key.
func (p *push) sign(d *configdata.Document) {
	if p.key != nil {
		d.Sign(p.key)
	}
}

// sendCommit asks the gateway to commit the document.
func (p *push) sendCommit(ctx context.Context) error {
	committed := p.document.WithoutContent()
	committed.Committed = true
	p.sign(committed)
	return api.CommitSiteConfig.Send(ctx, p.client, *committed)
}

// show prints the gateways' progress. It returns an error if one of them has rejected the document.
func (p *push) show(site *configdata.Site) error {
	for _, name := range slices.Sorted(maps.Keys(site.Reports)) {
		r := site.Reports[name]
		if r.Revision != p.document.Revision {
			continue
		}
		if r.Phase == configdata.Rejected {
			return fmt.Errorf("%s %s", name, DescribeReport(r))
		}
		short := r
		short.Reason = ""
		if line := DescribeReport(short); r.Phase != configdata.Ready && p.printed[name] != line {
			p.printed[name] = line
			p.logf("%s: %s", name, line)
		}
	}
	return nil
}

// DescribeReport describes a gateway's state during a rollout, as a phrase that follows the gateway's name.
func DescribeReport(r configdata.Report) string {
	text := map[configdata.Phase]string{
		configdata.Ready: "can use revision %d", configdata.Starting: "switches to revision %d",
		configdata.Running: "runs revision %d", configdata.Rejected: "does not use revision %d",
	}[r.Phase]
	if r.Revision == 0 {
		return "runs without a site config"
	}
	text = fmt.Sprintf(text, r.Revision)
	if r.Reason != "" {
		text += ": " + human.Printable(human.OneLine(r.Reason))
	}
	return text
}
