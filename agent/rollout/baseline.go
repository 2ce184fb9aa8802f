package rollout

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/gossip/base/fault"
)

// keyBaseline is the table key for the baselines. They are stored in the table because the gateway that
// accepted a change restarts, and a different gateway may run the health check.
const keyBaseline = "baseline"

// baselines maps each revision to the traffic observed before it was proposed.
type baselines map[int64]Flow

// observe measures the baseline for d. It returns an error if d is invalid or would stop a topic from going
// upstream.
func (s *SiteConfig) observe(ctx context.Context, site *configdata.Site, d *configdata.Document) (flow Flow, err error) {
	next, err := s.dir.Validate(d)
	if err == nil {
		err = s.gateway.checkTopics(ctx, &next)
	}
	if err != nil {
		return flow, err
	}
	if d.Derived != nil { // it came via the upstream, so nobody has seen a preview
		if effects := s.gateway.Preview.SideEffects(&next); len(effects) > 0 {
			return flow, errors.New(strings.Join(effects, " ") + " If that is intended, add --force")
		}
	}
	flow = s.gateway.Observe(ctx)
	if isAccessChange(s.dir.Changes(d, &next)) {
		flow = flow.withoutClients()
	}
	flow.ChangesACL = slices.ContainsFunc(siteconfig.ChangedOptions(cmp.Or(site.Committed, site.Inherited), d), affectsACL)
	return flow, nil
}

// isAccessChange reports whether the options include an ACL or a CRL, and nothing else that could stop a client. Such a change
// may be meant to stop any or all of them, and a rollback would let a stolen device in again. A mistake in it loses nothing: denied
// messages are kept, and the operator can still reach the site.
func isAccessChange(options []string) bool {
	affectsClients := func(option string) bool {
		table, _, _ := strings.Cut(option, ".")
		return !config.IsAccessFile(option) && !slices.Contains([]string{"uplink", "downlink", "status", "log"}, table)
	}
	return slices.ContainsFunc(options, config.IsAccessFile) && !slices.ContainsFunc(options, affectsClients)
}

// affectsACL reports whether an option can change a client's permissions under the ACL.
func affectsACL(option string) bool {
	return slices.Contains([]string{"mqtt", "mqtt.acl_file", "mqtt.listener", "mqtt.route"}, option) || strings.HasPrefix(option, "kafka")
}

// putBaseline stores the baseline of a revision that is about to be proposed. It keeps the baseline of a
// pending revision, which is still needed if the proposal fails.
func (s *SiteConfig) putBaseline(ctx context.Context, site *configdata.Site, revision int64, flow Flow) error {
	all := baselines{}
	if p := site.Pending(); p != nil {
		all[p.Revision] = s.baseline(p.Revision)
	}
	all[revision] = flow
	value, err := json.Marshal(all)
	if err != nil {
		return err
	}
	return s.putWithQuorum(ctx, keyBaseline, value)
}

// baseline returns the traffic observed before a revision. It is zero if none is stored.
func (s *SiteConfig) baseline(revision int64) Flow {
	var all baselines
	value, _ := s.table.Get(keyBaseline)
	_ = json.Unmarshal(value, &all) // a missing value means no baseline
	return all[revision]
}

// commitBlocker returns the reason a proposed document cannot be committed yet, or "". See api.RolloutHealth for watching.
func (s *SiteConfig) commitBlocker(ctx context.Context, site *configdata.Site, d *configdata.Document) (reason string, watching bool) {
	s.healthMu.Lock()
	defer s.healthMu.Unlock()
	if missing := site.Missing(d.Revision); len(missing) > 0 {
		s.health = nil // only what happens after the last restart counts
		for i, name := range missing {
			if reason := site.Reports[name].Reason; reason != "" {
				missing[i] += " (" + reason + ")"
			}
		}
		return strings.Join(missing, ", ") + " did not run it", false
	}
	if s.health == nil || s.healthRevision != d.Revision {
		s.health = &HealthCheck{Before: s.baseline(d.Revision)}
		s.healthRevision = d.Revision
		if d.Derived != nil { // even with --force, since there is no other way to fix a change made via the upstream
			s.health.Before.ReadsCommands = true
		}
	}
	reason = s.health.Missing(time.Now(), s.gateway.monitor.Documents(ctx), s.gateway.Live().Uplink.Linger)
	return reason, s.health.watching
}

// checkRollout handles api.CheckRollout.
func (s *SiteConfig) checkRollout(ctx context.Context) (h api.RolloutHealth, err error) {
	site, err := s.get(ctx)
	if err != nil {
		return h, err
	}
	d := site.Pending()
	if d == nil {
		return h, fault.Conflict.Errorf("no rollout is in progress")
	}
	h.Missing, h.Watching = s.commitBlocker(ctx, site, d)
	h.UpstreamUnchecked = s.baseline(d.Revision).Uplinks == 0 && s.gateway.Config.Uplink.Upstream() != config.UpstreamNone
	return h, nil
}

// auditDetails describes a site config change in the audit log. It omits the values, since a secret may have been
// entered by mistake.
type auditDetails struct {
	Revision int64    `json:"revision"`
	Options  []string `json:"options,omitempty"`
	Force    bool     `json:"force,omitempty"`
}
