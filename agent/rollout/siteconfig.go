package rollout

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"cistern/agent/admin"
	"cistern/agent/admin/audit"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/agent/host/process"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/segstore/table"
)

// Keys in the site config table. They are part of the on-disk format. Each gateway's report is stored under
// keyReport followed by its name.
const (
	keyCommitted = "committed"
	keyProposed  = "proposed"
	keyCanceled  = "canceled"
	keyReport    = "gateway/"
)

const (
	stepInterval = time.Second
	idleInterval = time.Minute // while the site config is not changing
	alterTimeout = time.Minute
	// reportTimeout is short because the rollout timeout is only checked between reports.
	reportTimeout = 3 * time.Second
	// settleTime is how long a gateway must stay healthy after restarting with a new site config, in case
	// it crashes soon after.
	settleTime = 3 * time.Second
)

// SiteConfig applies the documents in the site config table to this gateway. See package siteconfig.
type SiteConfig struct {
	gateway   Gateway
	dir       *siteconfig.Dir
	table     *table.Table
	operators operator.PublicKeys // if empty, anyone with the site key may change the site config

	started     time.Time               // start of the rollout in this process, on the monotonic clock
	settle      time.Duration           // 0 if the rollout needed no restart
	checked     *configdata.Document    // the last document that passed check
	altered     map[string][]string     // options that the site may not have applied yet, by stream
	committedAt time.Time               // when altered was set
	altering    atomic.Bool             // whether altered is non-empty
	history     atomic.Pointer[history] // as of the last step
	admits      atomic.Pointer[bool]    // the result of DecideAdmission; nil before that

	proposeMu sync.Mutex // serializes admin requests

	healthMu       sync.Mutex   // guards the next two fields
	health         *HealthCheck // nil until all gateways run the proposed document
	healthRevision int64        // the revision that health is checking
}

// OpenSiteConfig opens the site config table by calling open.
func OpenSiteConfig(g Gateway, dir *siteconfig.Dir, open func(table.Config) *table.Table) *SiteConfig {
	s := &SiteConfig{gateway: g, dir: dir, operators: g.Config.Site.OperatorKeys(), started: time.Now(), settle: settleTime}
	dir.SetStreams(g.Site.Stream)
	s.table = open(table.Config{Name: "site-config", Monotonic: true, Choose: s.choose})
	return s
}

// Watch gives the health check its input. The monitor comes later because it also reports on rollouts. Call Watch
// before Run.
func (s *SiteConfig) Watch(m Monitor) { s.gateway.monitor = m }

// choose implements table.Config.Choose. An operator's document is only replaced by a newer one from an
// operator. Any other document is never run, but shows that the site has a config: see checkAdmission.
func (s *SiteConfig) choose(key string, old, new []byte) table.Choice {
	if (key != keyCommitted && key != keyProposed) || bytes.Equal(old, new) {
		return table.Replace
	}
	next, err := configdata.Unpack(new)
	if err != nil {
		return table.Keep
	}
	last, err := configdata.Unpack(old)
	if err != nil || s.verify(last) != nil {
		return table.Replace
	}
	if s.verify(next) != nil {
		return table.Keep
	}
	if next.IsNewer(last) && (key == keyProposed || next.Continues(last)) {
		return table.Replace
	}
	return table.Keep
}

// site returns the contents of the table. ok is false until this gateway knows its site.
func (s *SiteConfig) site() (site *configdata.Site, ok bool) {
	site = &configdata.Site{Reports: map[string]configdata.Report{}, Alive: []string{s.gateway.Config.Gateway.Name}}
	if s.gateway.Site.IsOutside() {
		return site, false
	}
	site.ID = s.gateway.Site.ID()
	for _, name := range s.gateway.Site.Alive() {
		if s.isMember(name) && name != s.gateway.Config.Gateway.Name {
			site.Alive = append(site.Alive, name)
		}
	}
	slices.Sort(site.Alive)
	// The reports are read first, so that the documents that they refer to have arrived.
	for key, value := range s.table.Range(keyReport) {
		var r configdata.Report
		name := strings.TrimPrefix(key, keyReport)
		if s.isMember(name) && json.Unmarshal(value, &r) == nil {
			site.Reports[name] = r
		}
	}
	// If this gateway can't verify the latest document, the table shows an earlier one in its place.
	latest, _ := site.Latest(site.ID)
	if d := s.document(keyCommitted); d != nil && d.Revision >= latest {
		site.Committed = d
	}
	if d := s.document(keyProposed); d != nil && d.Revision >= latest {
		site.Proposed = d
	}
	if own := s.dir.State().Current; own.IsNewer(site.Committed) && own.Site == site.ID {
		site.Committed = own // its signature became invalid when an operator was removed from the configuration
	}
	if own := s.dir.State().Current; site.Committed == nil && own.HasOptions() {
		site.Inherited = own.WithoutContent()
	}
	if s.gateway.Site.NeedsSiteConfig() {
		site.LacksInherited = cmp.Or(site.Committed, site.Inherited) == nil && s.unverifiedCommitted() == nil
	}
	if p := site.Proposed; p.IsNewer(site.Committed) && !p.Continues(site.Committed) {
		site.Proposed = nil
	}
	if value, ok := s.table.Get(keyCanceled); ok {
		_ = json.Unmarshal(value, &site.Canceled)
	}
	return site, true
}

// isMember returns false for gateways that were removed from the site, whose reports remain in the table.
func (s *SiteConfig) isMember(name string) bool {
	if name == s.gateway.Config.Gateway.Name || s.gateway.Site.ID() == "" { // without a site, any other name is a previous one
		return true
	}
	_, ok := s.gateway.Site.Image().Member(name)
	return ok
}

// document returns the document stored under key, or nil if it is missing or invalid.
func (s *SiteConfig) document(key string) *configdata.Document {
	value, ok := s.table.Get(key)
	if !ok {
		return nil
	}
	d, err := configdata.Unpack(value)
	if err != nil || s.verify(d) != nil || d.Committed != (key == keyCommitted) {
		return nil
	}
	return d
}

// verify returns an error unless d is for this site and comes from one of its operators.
func (s *SiteConfig) verify(d *configdata.Document) error {
	if d.Site != s.gateway.Site.ID() {
		return errors.New("this site config is for another site")
	}
	if err := siteconfig.Verify(d, s.operators); err != nil || d.Derived == nil {
		return err
	}
	if len(s.operators) == 0 || d.Derived.Last().Site != s.gateway.Config.Gateway.Site {
		return operator.ErrSignature
	}
	return nil
}

// Run keeps this gateway up to date with the site config until ctx is canceled. It returns process.ErrRestart
// if a change requires a restart.
func (s *SiteConfig) Run(ctx context.Context) error {
	if d := s.dir.RolledBackAtStart(); d != nil {
		s.auditRollback(d)
	}
	changed := make(chan struct{}, 1)
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watching.Go(func() {
		for range s.table.Changes(ctx) {
			chans.Wake(changed)
		}
	})
	for {
		idle, err := s.step(ctx)
		if errors.Is(err, process.ErrRestart) {
			return err
		}
		if err != nil && ctx.Err() == nil {
			s.gateway.Logger.Warn("the site config can't be applied", "error", err)
		}
		wait := stepInterval
		if idle {
			wait = idleInterval
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-s.gateway.Hangups:
			s.onHangup(ctx)
		case <-time.After(wait):
		}
	}
}

// step takes the next step toward the site's current config. idle means that there is nothing to do until the
// table changes.
func (s *SiteConfig) step(ctx context.Context) (idle bool, err error) {
	site, known := s.site()
	state := s.dir.State()
	s.history.Store(&history{s.configHistory(site), s.storedOutcomes(keyUserHistory)})
	if err := s.decide(ctx, site, state.Candidate); err != nil && ctx.Err() == nil {
		s.gateway.Logger.Warn("the result of the rollout is not stored yet", "error", err)
	}
	if state.Candidate != nil {
		err = s.followRollout(ctx, site, &state)
	} else if next := site.Next(&state); known && next != nil {
		err = s.prepare(ctx, site, next)
	}
	if !errors.Is(err, process.ErrRestart) {
		err = errors.Join(err, s.enforceAdmission())
	}
	if err != nil || !known {
		return false, err
	}
	isShared := s.shareRestarted(ctx) == nil // it fails while the site is forming
	s.alterStreams(ctx)
	s.altering.Store(len(s.altered) > 0)
	state = s.dir.State()
	reported := s.report(ctx, site.ReportFor(&state, s.missing())) == nil
	pending := site.Pending()
	decided := pending == nil || pending.Derived == nil // otherwise the operator's command decides
	upToDate := state.Candidate == nil && site.Next(&state) == nil && len(s.altered) == 0
	settled := decided && upToDate && s.admitsClients() // a rejection may also end when a gateway is removed
	return reported && isShared && settled, nil
}

// missing returns the reasons this gateway is not yet healthy with the config being rolled out, or "".
func (s *SiteConfig) missing() string {
	t := s.gateway.state()
	if candidate := s.dir.State().Candidate; candidate != nil && candidate.Committed {
		t.needsSite = false // it may be alone or far behind, and a rollback would lock its clients out
	}
	missing := t.missing()
	if len(missing) == 0 && time.Since(s.started) < s.settle {
		return "it has just started"
	}
	return strings.Join(missing, "; ")
}

// followRollout ends the local rollout once it is committed, canceled or timed out.
func (s *SiteConfig) followRollout(ctx context.Context, site *configdata.Site, state *configdata.State) error {
	candidate := state.Candidate
	missing := s.missing()
	switch {
	case site.IsCommitted(candidate) && missing == "":
		s.altered = streamOptions(state.Current, candidate)
		s.committedAt = time.Now()
		s.altering.Store(true)
		s.gateway.Logger.Info("the site config is committed", "revision", candidate.Revision)
		return s.dir.Commit(site.Committed)
	case site.IsCanceled(candidate):
		return s.rollBack(ctx, candidate, cmp.Or(site.Canceled.Reason, "the change was canceled"))
	case time.Since(s.started) < candidate.Timeout:
		return nil
	case candidate.Derived != nil && site.Pending().Has(candidate.Derived.Last()):
		return nil // the next step cancels it with a better reason
	case missing != "":
		return s.rollBack(ctx, candidate, fmt.Sprintf("it did not work within %s: %s", human.Age(candidate.Timeout), missing))
	}
	return s.rollBack(ctx, candidate, "no operator committed the change within "+human.Age(candidate.Timeout))
}

// streamOptions returns the names of the options that any of the documents sets, by stream. A document may be nil.
func streamOptions(documents ...*configdata.Document) map[string][]string {
	all := map[string][]string{}
	for _, d := range documents {
		for stream, options := range siteconfig.Streams(d) {
			all[stream] = slices.AppendSeq(all[stream], maps.Keys(options))
		}
	}
	return all
}

// rollBack rolls back to the previous site config.
func (s *SiteConfig) rollBack(ctx context.Context, d *configdata.Document, reason string) error {
	s.gateway.Logger.Warn("the new site config is rolled back", "revision", d.Revision, "reason", reason)
	needsRestart, err := s.dir.Reject(d, reason)
	if err != nil {
		return err
	}
	s.auditRollback(d)
	if needsRestart {
		return process.ErrRestart
	}
	if err := s.reload(ctx); err != nil {
		s.gateway.Logger.Warn("the previous site config can't be applied without a restart", "error", err)
		return process.ErrRestart
	}
	return nil
}

func (s *SiteConfig) auditRollback(d *configdata.Document) {
	s.gateway.Audit.Add(audit.Record{Via: audit.ViaGateway, Who: "gateway", Action: "config.rollback", Details: auditDetails{Revision: d.Revision}, Result: audit.OK})
}

// reload reads the config again, and applies all live options, whether or not they seem to have changed.
func (s *SiteConfig) reload(ctx context.Context) error {
	live, err := s.dir.Reload()
	if err != nil {
		return err
	}
	return s.gateway.ApplyLive(ctx, live)
}

// onHangup reloads, and logs the result. It never restarts the gateway.
func (s *SiteConfig) onHangup(ctx context.Context) {
	log := s.gateway.Logger
	if s.gateway.Config.Sources().File == "" {
		log.Info("SIGHUP ignored: the gateway runs without a config file")
		return
	}
	if err := s.reload(ctx); err != nil {
		for line := range strings.SplitSeq(err.Error(), "\n") {
			log.Error("SIGHUP: the config can't be applied", "error", line)
		}
		return
	}
	log.Info("SIGHUP: the live options are applied")
	if keys := s.NeedsRestart(); len(keys) > 0 {
		log.Warn("SIGHUP: these changes need a restart", "keys", strings.Join(keys, ", "))
	}
}

// NeedsRestart returns the options that the last reload could not apply.
func (s *SiteConfig) NeedsRestart() []string { return s.dir.Layers().NeedsRestart }

// prepare validates d and starts its rollout when it is this gateway's turn.
func (s *SiteConfig) prepare(ctx context.Context, site *configdata.Site, d *configdata.Document) error {
	sameRevision := s.checked != nil && s.checked.Revision == d.Revision && s.checked.Site == d.Site
	if !sameRevision || s.checked.Committed != d.Committed {
		if err := s.check(d); err != nil {
			s.gateway.Logger.Warn("this gateway can't use the new site config", "revision", d.Revision, "error", err)
			_, err = s.dir.Reject(d, err.Error())
			return err
		}
		s.checked = d
	}
	if !site.MayStart(s.gateway.Config.Gateway.Name, d) {
		return nil
	}
	if !d.Committed {
		if err := s.report(ctx, configdata.Report{Revision: d.Revision, Phase: configdata.Starting}); err != nil {
			return err
		}
	}
	needsRestart, err := s.dir.Begin(d, !s.admitsClients()) // a reload opens no listeners
	if err != nil {
		return err
	}
	s.gateway.Logger.Info("rolling out a new site config", "revision", d.Revision, "restart", needsRestart, "timeout", d.Timeout.String())
	s.started = time.Now()
	s.settle = 0
	if needsRestart {
		return process.ErrRestart
	}
	if err := s.reload(ctx); err != nil {
		return s.rollBack(ctx, d, err.Error())
	}
	return nil
}

// report writes this gateway's report to the table, if it has changed.
func (s *SiteConfig) report(ctx context.Context, r configdata.Report) error {
	if !s.table.Exists() {
		return nil // no operator has ever used the site config
	}
	if current := s.dir.State().Current; current != nil {
		r.CurrentSite = current.Site
		r.CurrentRevision = current.Revision
	}
	value, err := json.Marshal(r)
	if err != nil {
		return err
	}
	key := keyReport + s.gateway.Config.Gateway.Name
	if old, ok := s.table.Get(key); ok && string(old) == string(value) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	if err := s.table.Put(ctx, key, value); err != nil {
		return fmt.Errorf("the other gateways can't be notified: %w", err)
	}
	return nil
}

// alterStreams applies newly committed stream configs to the site's metadata. Only the table's leader does
// so, but the other gateways remember the streams for a while in case one of them becomes the leader.
func (s *SiteConfig) alterStreams(ctx context.Context) {
	if len(s.altered) == 0 {
		return
	}
	if time.Since(s.committedAt) > alterTimeout {
		s.altered = nil
		return
	}
	if !s.table.Leads() {
		return
	}
	changed, err := s.gateway.Site.ApplyStreams(ctx, s.altered)
	if err != nil {
		s.gateway.Logger.Warn("the site has not applied the new stream config yet", "error", err)
		if errors.Is(err, metadata.ErrNotAllowed) {
			s.altered = nil
		}
		return
	}
	s.altered = nil
	if len(changed) > 0 {
		s.gateway.Logger.Info("the site has applied the new stream config", "streams", changed)
	}
}

// IsChanging reports whether the site's stream configs may still differ from this gateway's, which is the
// case during a rollout and until alterStreams has applied them.
func (s *SiteConfig) IsChanging() bool {
	return s.dir.State().Candidate != nil || s.altering.Load()
}

// check returns an error if this gateway or its site can't use a document.
func (s *SiteConfig) check(d *configdata.Document) error {
	// A change through Kafka names no site ID, so a stolen standby can apply an old one after promoting itself.
	own := s.dir.State().Current
	isAfterPromotion := own != nil && quorum.Supersedes(d.Site, own.Site)
	if isAfterPromotion && d.Derived != nil && d.Revision < own.Revision {
		return fault.Conflict.Errorf("it is older than this gateway's site config from before the promotion: replace it with `cistern config apply`")
	}
	next, err := s.dir.Validate(d)
	if err != nil {
		return err
	}
	// The health check would not catch a misspelled topic, because the site would create it and read from it.
	if site := next.Gateway.Site; d.Derived != nil && !d.Committed && next.Downlink.TopicOf(site) != s.gateway.Config.Downlink.TopicOf(site) {
		return fault.Invalid.Errorf("downlink.topic can't be changed through Kafka: a mistake would cut the site off")
	}
	for name, options := range siteconfig.Streams(d) {
		was, _ := s.gateway.Site.Stream(name)
		if was.Partitions == 0 {
			continue // a new stream
		}
		if partitions, set := options["partitions"].(int64); set && partitions != int64(was.Partitions) {
			i := slices.IndexFunc(next.Streams, func(c metadata.StreamConfig) bool { return c.Name == name })
			return configdata.Errors{{File: config.SiteConfigName, Key: fmt.Sprintf("stream[%d].partitions", i),
				Problem: fmt.Sprintf("is %d, but the stream %q has %d: %s", partitions, name, was.Partitions, config.ErrPartitionsFixed), Hint: config.MorePartitionsHint}}
		}
		c, _ := next.Stream(name)
		if _, isOwn := s.gateway.Live().Stream(name); !isOwn {
			if missing := missingOptions(options, was, c); missing != "" {
				return fault.Invalid.Errorf("the stream %s exists with options that the change would reset: to keep them, also set %s", name, missing)
			}
		}
		c.Partitions = was.Partitions
		if err := s.gateway.Site.CheckStream(c); err != nil {
			return err
		}
	}
	return nil
}

// missingOptions returns the stream options that a change would reset to their defaults, formatted as arguments
// for `cistern config set`. The first argument holds the options that the change sets. The stream is not in
// the configuration: it was removed, or a Kafka client has created it.
func missingOptions(options map[string]any, was, next metadata.StreamConfig) string {
	var missing []string
	for _, x := range []struct {
		key       string
		was, next any
		matters   bool
	}{
		{"partitions", was.Partitions, next.Partitions, true},
		{"drain", was.Drains(), next.Drains(), true},
		{"lane", was.Lane, next.Lane, true},
		{"retention", was.RetentionTime, next.RetentionTime, was.FromClient},
		{"retention_bytes", was.RetentionBytes, next.RetentionBytes, was.FromClient},
		{"min_insync", was.MinInsync, next.MinInsync, was.FromClient},
	} {
		if _, set := options[x.key]; x.matters && !set && x.was != x.next {
			missing = append(missing, fmt.Sprintf("stream.%s.%s=%v", was.Name, x.key, x.was))
		}
	}
	return strings.Join(missing, " ")
}

// Describe returns the state of the site config for the status document, or nil if there is none.
func (s *SiteConfig) Describe() *api.SiteConfigState {
	state := s.dir.State()
	d := state.InEffect()
	out := &api.SiteConfigState{RollingOut: state.Candidate != nil, Rejected: state.Rejected, Ignored: s.dir.Ignored()}
	if h := s.history.Load(); h != nil {
		out.Changes = h.config
		out.UserChanges = h.users
	}
	hasChanges := len(out.Changes)+len(out.UserChanges) > 0
	if d == nil && state.Rejected == nil && !hasChanges {
		return nil
	}
	if d != nil {
		out.Revision = d.Revision
		isFromBeforeSite := s.gateway.Site.ID() != "" && d.Site != s.gateway.Site.ID()
		out.Inherited = isFromBeforeSite && d.HasOptions() && d.Revision > 0
	}
	return out
}

// HandleRequests registers the handlers for site config requests with server.
func (s *SiteConfig) HandleRequests(server *admin.Server) {
	server.Layers = s.dir.LayersWithEdits
	api.GetSiteConfig.Handle(server, s.get)
	api.ValidateSiteConfig.Handle(server, s.validate)
	api.ProposeSiteConfig.Handle(server, s.propose)
	api.CheckRollout.Handle(server, s.checkRollout)
	api.CommitSiteConfig.Handle(server, func(ctx context.Context, d configdata.Document) error { return s.commitIfHealthy(ctx, &d) })
	api.CancelSiteConfig.Handle(server, s.cancel)
}

var errNotConnected = fault.Unavailable.Errorf("this gateway is not connected to its site yet")

// get handles api.GetSiteConfig.
func (s *SiteConfig) get(context.Context) (*configdata.Site, error) {
	site, ok := s.site()
	if !ok {
		return nil, errNotConnected
	}
	if site.Committed != nil {
		site.Committed = site.Committed.WithoutContent()
	}
	if site.Proposed != nil {
		site.Proposed = site.Proposed.WithoutContent()
	}
	return site, nil
}

// validate handles api.ValidateSiteConfig.
func (s *SiteConfig) validate(_ context.Context, d configdata.Document) (api.Validation, error) {
	s.complete(&d)
	err := d.Validate()
	if err == nil {
		_, err = d.Pack()
	}
	if err != nil {
		return api.Validation{}, fault.Invalid.Wrap(err)
	}
	err = s.check(&d)
	if errs, ok := errors.AsType[configdata.Errors](err); ok {
		return api.Validation{Errors: errs}, nil
	}
	if err != nil {
		return api.Validation{}, err
	}
	var unknown []string
	next, err := s.dir.Inspect(&d, func(next *config.Config) { unknown = s.gateway.Preview.UnknownUsers(next) })
	if err != nil {
		return api.Validation{}, err
	}
	if !slices.ContainsFunc(s.dir.Changes(&d, &next), config.IsAccessFile) { // this change has not caused them
		unknown = nil
	}
	return api.Validation{SideEffects: append(s.gateway.Preview.SideEffects(&next), unknown...)}, nil
}

// complete fills in the file contents that a request omitted.
func (s *SiteConfig) complete(d *configdata.Document) {
	d.Complete(s.document(keyProposed), s.document(keyCommitted), s.dir.State().Current)
}

// propose handles api.ProposeSiteConfig.
func (s *SiteConfig) propose(ctx context.Context, proposal api.Proposal) error {
	d := &proposal.Document
	s.proposeMu.Lock()
	defer s.proposeMu.Unlock()
	site, err := s.get(ctx)
	if err != nil {
		return err
	}
	audit.SetDetails(ctx, auditDetails{d.Revision, siteconfig.ChangedOptions(cmp.Or(site.Committed, site.Inherited), d), proposal.Force})
	if err := s.checkLatest(site, cmp.Or(site.Committed, s.dir.State().Current)); err != nil { // the change would drop the options of that revision
		return err
	}
	if next := site.NextRevision(); d.Revision != next {
		return fmt.Errorf("%w: the next revision is %d, not %d", errConcurrentChange, next, d.Revision)
	}
	if p := site.Pending(); p != nil && s.isRollingOut(site, p) {
		return fault.Unavailable.Errorf("revision %d is being rolled out: wait for it to finish, or cancel it with `cistern config cancel`", p.Revision)
	}
	d.Committed = false
	if err := s.completeAndVerify(d); err != nil {
		return err
	}
	if err := s.check(d); err != nil {
		return err
	}
	var before Flow
	if !proposal.Force {
		if before, err = s.observe(ctx, site, d); err != nil {
			return err
		}
	}
	if err := s.putBaseline(ctx, site, d.Revision, before); err != nil {
		return err
	}
	if err := s.rememberChange(ctx, site, configdata.Outcome{Revision: d.Revision, Label: proposal.Label, State: configdata.RollingOut}); err != nil {
		return err
	}
	return s.put(ctx, keyProposed, d)
}

// isRollingOut reports whether a live gateway is running the uncommitted document d. Reports from offline
// gateways may be stale.
func (s *SiteConfig) isRollingOut(site *configdata.Site, d *configdata.Document) bool {
	return slices.ContainsFunc(site.Alive, func(name string) bool {
		r := site.Reports[name]
		return r.Revision == d.Revision && (r.Phase == configdata.Running || r.Phase == configdata.Starting)
	})
}

// completeAndVerify fills in omitted file contents and returns an error unless d is then complete and signed.
func (s *SiteConfig) completeAndVerify(d *configdata.Document) error {
	s.complete(d)
	err := errors.Join(d.Validate(), s.verify(d))
	if errors.Is(err, operator.ErrSignature) {
		return fault.Forbidden.Errorf("the site config is %w: pass an operator's key file with --operator-key", err)
	}
	return fault.Invalid.Wrap(err)
}

// put writes a document to the table.
func (s *SiteConfig) put(ctx context.Context, key string, d *configdata.Document) error {
	if err := s.completeAndVerify(d); err != nil {
		return err
	}
	value, err := d.Pack()
	if err != nil {
		return fault.Invalid.Wrap(err)
	}
	if err := s.putWithQuorum(ctx, key, value); err != nil {
		return err
	}
	// Another gateway may have accepted a request for the same revision, in which case the table keeps the
	// first one. An older document here only means that this gateway's replica of the table is behind.
	stored := s.document(key)
	if stored == nil {
		return nil
	}
	conflicts := stored.Revision == d.Revision && !stored.HasSameContent(d)
	if stored.Revision > d.Revision || conflicts {
		return errConcurrentChange
	}
	return nil
}

// putWithQuorum writes an operator's change to the table. It fails immediately if the site has no majority.
func (s *SiteConfig) putWithQuorum(ctx context.Context, key string, value []byte) error {
	if err := s.gateway.Site.CheckMajority(); err != nil {
		return err
	}
	return s.table.Put(ctx, key, value)
}

var errConcurrentChange = fault.Conflict.Errorf("another operator has changed the site config in the meantime")

// commitIfHealthy handles api.CommitSiteConfig.
func (s *SiteConfig) commitIfHealthy(ctx context.Context, d *configdata.Document) error {
	if site, ok := s.site(); ok && site.Pending() != nil && site.Pending().HasSameContent(d) {
		if blocker, _ := s.commitBlocker(ctx, site, site.Pending()); blocker != "" {
			return fault.Conflict.Errorf("revision %d can't be committed: %s", d.Revision, blocker)
		}
	}
	return s.commit(ctx, d)
}

// commit makes the proposed document the committed one.
func (s *SiteConfig) commit(ctx context.Context, d *configdata.Document) error {
	s.proposeMu.Lock()
	defer s.proposeMu.Unlock()
	site, err := s.get(ctx)
	if err != nil {
		return err
	}
	if site.Proposed == nil || site.Proposed.Revision != d.Revision || site.Canceled.Revision == d.Revision {
		return fault.Conflict.Errorf("revision %d is not being rolled out", d.Revision)
	}
	if !site.Proposed.HasSameContent(d) {
		return errConcurrentChange
	}
	if missing := site.Missing(d.Revision); len(missing) > 0 {
		return fault.Conflict.Errorf("revision %d can't be committed: %s does not run it", d.Revision, strings.Join(missing, ", "))
	}
	d.Committed = true
	return s.put(ctx, keyCommitted, d)
}

// cancel handles api.CancelSiteConfig.
func (s *SiteConfig) cancel(ctx context.Context, c configdata.Cancellation) error {
	s.proposeMu.Lock()
	defer s.proposeMu.Unlock()
	site, err := s.get(ctx)
	if err != nil {
		return err
	}
	proposed := site.Proposed != nil && site.Proposed.Revision == c.Revision
	superseded := site.Committed != nil && site.Committed.Revision >= c.Revision
	if !proposed || superseded {
		return fault.Conflict.Errorf("revision %d is not being rolled out", c.Revision)
	}
	value, err := json.Marshal(c)
	if err != nil {
		return err
	}
	return s.putWithQuorum(ctx, keyCanceled, value)
}
