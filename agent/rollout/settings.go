package rollout

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"cistern/agent/admin"
	"cistern/agent/admin/audit"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/agent/host/process"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/table"
)

// Keys in the table of settings. Each gateway has a report under keyReport and its name.
const (
	keyConfirmed = "confirmed"
	keyProposed  = "proposed"
	keyCanceled  = "cancelled"
	keyReport    = "gateway/"
)

const (
	settingsInterval = time.Second
	settingsIdle     = time.Minute // while the site's settings don't change
	alterTimeout     = time.Minute
	// reportTimeout is short, since the time limit of a trial is checked between two reports.
	reportTimeout = 3 * time.Second
	// settingsSettle is the time for which a gateway must work with new settings after a restart. It may soon crash.
	settingsSettle = 3 * time.Second
)

// Settings runs the documents in the table of settings on this gateway; see package settings.
type Settings struct {
	gateway   Gateway
	dir       *siteconfig.Dir
	table     *table.Table
	operators operator.PublicKeys // none: everybody with the site's key may change settings

	began    time.Time                            // of the trial in this process; with the monotonic clock
	settle   time.Duration                        // 0 if the trial needed no restart
	checked  *configdata.Document                 // the last document that passed check
	altered  []string                             // streams whose settings the site may not have yet
	accepted time.Time                            // when altered was set
	altering atomic.Bool                          // altered has streams
	outcomes atomic.Pointer[[]configdata.Outcome] // see noteOutcomes

	proposing sync.Mutex // one order at a time

	judging sync.Mutex   // guards the next two
	health  *HealthCheck // nil until all gateways run the proposed document
	judged  int64        // its revision
}

// OpenSettings opens the table of settings with open.
func OpenSettings(g Gateway, dir *siteconfig.Dir, open func(table.Config) *table.Table) *Settings {
	s := &Settings{gateway: g, dir: dir, operators: g.Config.Site.OperatorKeys(), began: time.Now(), settle: settingsSettle}
	s.table = open(table.Config{Name: "settings", Choose: s.choose})
	return s
}

// choose implements table.Config.Choose. A document is only replaced by a newer one of an operator.
func (s *Settings) choose(key string, old, new []byte) table.Choice {
	if key != keyConfirmed && key != keyProposed || bytes.Equal(old, new) {
		return table.Replace
	}
	next, err := configdata.Unpack(new)
	if err != nil || s.verify(next) != nil {
		return table.Keep
	}
	last, err := configdata.Unpack(old)
	if err != nil || s.verify(last) != nil || next.IsNewer(last) && (key == keyProposed || next.Continues(last)) {
		return table.Replace
	}
	return table.Keep
}

// siteID returns the ID of the site. It is "" for a gateway on its own, and before a gateway has joined.
func (s *Settings) siteID() string {
	if s.gateway.Site == nil {
		return ""
	}
	return s.gateway.Site.ID()
}

// site returns the content of the table. ok is false while this gateway does not know its site yet.
func (s *Settings) site() (site *configdata.Site, ok bool) {
	site = &configdata.Site{Reports: map[string]configdata.Report{}, Alive: []string{s.gateway.Config.Gateway.Name}}
	if s.gateway.Site != nil {
		if site.ID = s.siteID(); site.ID == "" {
			return site, false
		}
		for _, name := range s.gateway.Site.Alive() {
			if s.isMember(name) && name != s.gateway.Config.Gateway.Name {
				site.Alive = append(site.Alive, name)
			}
		}
		slices.Sort(site.Alive)
	}
	site.Committed, site.Proposed = s.document(keyConfirmed), s.document(keyProposed)
	if own := s.dir.State().Current; site.Committed == nil && own != nil && own.Site == site.ID {
		site.Committed = own // its signature became invalid when an operator was removed from the configuration
	}
	if own := s.dir.State().Current; site.Committed == nil && own != nil && own.Text != "" {
		site.Inherited = own.WithoutContent()
	}
	if p := site.Proposed; p.IsNewer(site.Committed) && !p.Continues(site.Committed) {
		site.Proposed = nil
	}
	if value, ok := s.table.Get(keyCanceled); ok {
		_ = json.Unmarshal(value, &site.Canceled)
	}
	for key, value := range s.table.Range(keyReport) {
		var r configdata.Report
		name := strings.TrimPrefix(key, keyReport)
		if s.isMember(name) && json.Unmarshal(value, &r) == nil {
			site.Reports[name] = r
		}
	}
	return site, true
}

// isMember returns false for gateways that were removed from the site. Their reports stay in the table.
func (s *Settings) isMember(name string) bool {
	if s.gateway.Site == nil || name == s.gateway.Config.Gateway.Name {
		return true
	}
	_, ok := s.gateway.Site.Agreed().Member(name)
	return ok
}

// document returns a document of the table. It is nil if the document is missing or invalid.
func (s *Settings) document(key string) *configdata.Document {
	value, ok := s.table.Get(key)
	if !ok {
		return nil
	}
	d, err := configdata.Unpack(value)
	if err != nil || s.verify(d) != nil || d.Confirmed != (key == keyConfirmed) {
		return nil
	}
	return d
}

// verify returns an error if a document is not for this site, or not from one of its operators.
func (s *Settings) verify(d *configdata.Document) error {
	if d.Site != s.siteID() {
		return errors.New("these settings are for another site")
	}
	if err := siteconfig.Verify(d, s.operators); err != nil || d.Derived == nil {
		return err
	}
	if len(s.operators) == 0 || d.Derived.Last().Site != s.gateway.Config.Gateway.Site {
		return operator.ErrSignature
	}
	return nil
}

// Run keeps this gateway at the settings of its site until ctx ends. It returns process.ErrRestart if other settings need a
// restart.
func (s *Settings) Run(ctx context.Context) error {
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
			retry.Wake(changed)
		}
	})
	for {
		idle, err := s.step(ctx)
		if errors.Is(err, process.ErrRestart) {
			return err
		}
		if err != nil && ctx.Err() == nil {
			s.gateway.Logger.Warn("the site's settings can't be applied", "error", err)
		}
		wait := settingsInterval
		if idle {
			wait = settingsIdle
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-time.After(wait):
		}
	}
}

// step takes the next step towards the settings of the site. idle means that the next step is due when the table changes.
func (s *Settings) step(ctx context.Context) (idle bool, err error) {
	site, known := s.site()
	state := s.dir.State()
	s.noteOutcomes(site)
	if err := s.judge(ctx, site, state.Trial); err != nil && ctx.Err() == nil {
		s.gateway.Logger.Warn("the result of the trial is not stored yet", "error", err)
	}
	if state.Trial != nil {
		err = s.followTrial(site, &state)
	} else if next := site.Next(&state); known && next != nil {
		err = s.prepare(ctx, site, next)
	}
	if err != nil || !known {
		return false, err
	}
	s.alterStreams(ctx)
	s.altering.Store(len(s.altered) > 0)
	state = s.dir.State()
	reported := s.report(ctx, site.ReportOf(&state, s.missing())) == nil
	o := site.Outcome()
	judged := o == nil || o.State != configdata.RollingOut
	return reported && judged && state.Trial == nil && site.Next(&state) == nil && len(s.altered) == 0, nil
}

// missing returns the reasons why this gateway does not work yet with the settings on trial, or "".
func (s *Settings) missing() string {
	t := s.gateway.state()
	if trial := s.dir.State().Trial; trial != nil && trial.Confirmed {
		t.mayBeBehind = true // a gateway that was off for long needs time for the records that it has missed
	}
	missing := t.missing()
	if len(missing) == 0 && time.Since(s.began) < s.settle {
		return "it has just started"
	}
	return strings.Join(missing, "; ")
}

// followTrial ends the trial of a document when it is confirmed, cancelled, or over.
func (s *Settings) followTrial(site *configdata.Site, state *configdata.State) error {
	trial, missing := state.Trial, s.missing()
	switch {
	case site.IsConfirmed(trial) && missing == "":
		s.altered, s.accepted = slices.Concat(slices.Collect(maps.Keys(siteconfig.Streams(state.Current))), slices.Collect(maps.Keys(siteconfig.Streams(trial)))), time.Now()
		s.altering.Store(true)
		s.gateway.Logger.Info("the site's settings are confirmed", "revision", trial.Revision)
		return s.dir.Accept(site.Committed)
	case site.IsCanceled(trial):
		return s.reject(trial, cmp.Or(site.Canceled.Reason, "the change was cancelled"))
	case time.Since(s.began) < trial.Trial:
		return nil
	case trial.Derived != nil && site.Pending().Has(trial.Derived.Last()):
		return nil // judge ends it in the next step, with a better reason
	case missing != "":
		return s.reject(trial, fmt.Sprintf("it did not work within %s: %s", human.Age(trial.Trial), missing))
	}
	return s.reject(trial, "no operator confirmed the change within "+human.Age(trial.Trial))
}

// reject returns to the former settings.
func (s *Settings) reject(d *configdata.Document, reason string) error {
	s.gateway.Logger.Warn("the site's new settings are taken back", "revision", d.Revision, "reason", reason)
	needsRestart, err := s.dir.Reject(d, reason)
	if err != nil {
		return err
	}
	s.auditRollback(d)
	return s.apply(needsRestart)
}

func (s *Settings) auditRollback(d *configdata.Document) {
	s.gateway.Audit(audit.Record{Via: audit.ViaGateway, Who: "gateway", Action: "config.rollback", Details: change{Revision: d.Revision}, Result: audit.OK})
}

// apply has the gateway read its configuration again, or restart.
func (s *Settings) apply(needsRestart bool) error {
	if needsRestart {
		return process.ErrRestart
	}
	self, err := os.FindProcess(os.Getpid())
	if err != nil {
		return err
	}
	defer self.Release()
	return self.Signal(syscall.SIGHUP)
}

// prepare checks a document, and begins its trial when it is this gateway's turn.
func (s *Settings) prepare(ctx context.Context, site *configdata.Site, d *configdata.Document) error {
	if s.checked == nil || s.checked.Revision != d.Revision || s.checked.Site != d.Site || s.checked.Confirmed != d.Confirmed {
		if err := s.check(d); err != nil {
			s.gateway.Logger.Warn("this gateway can't use the site's new settings", "revision", d.Revision, "error", err)
			_, err = s.dir.Reject(d, err.Error())
			return err
		}
		s.checked = d
	}
	if !site.MayStart(s.gateway.Config.Gateway.Name, d) {
		return nil
	}
	if err := s.report(ctx, configdata.Report{Revision: d.Revision, Phase: configdata.Starting}); err != nil {
		return err
	}
	needsRestart, err := s.dir.Begin(d)
	if err != nil {
		return err
	}
	s.gateway.Logger.Info("new settings of the site are on trial", "revision", d.Revision, "restart", needsRestart, "timeout", d.Trial.String())
	s.began, s.settle = time.Now(), 0
	return s.apply(needsRestart)
}

// report writes this gateway's report to the table, if it has changed.
func (s *Settings) report(ctx context.Context, r configdata.Report) error {
	if !s.table.Exists() {
		return nil // no operator has ever used the site's settings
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

// alterStreams gives the site the settings of streams that were confirmed. The leader of the table does it for all. The
// others remember the streams for a while, since one of them may become the leader.
func (s *Settings) alterStreams(ctx context.Context) {
	if len(s.altered) == 0 {
		return
	}
	if s.gateway.Site == nil || time.Since(s.accepted) > alterTimeout {
		s.altered = nil
		return
	}
	if !s.table.Leads() {
		return
	}
	changed, err := s.gateway.Site.ApplyStreams(ctx, s.altered)
	if err != nil {
		s.gateway.Logger.Warn("the site does not have the new settings of its streams yet", "error", err)
		if errors.Is(err, metadata.ErrNotAllowed) {
			s.altered = nil
		}
		return
	}
	s.altered = nil
	if len(changed) > 0 {
		s.gateway.Logger.Info("the site has the new settings of its streams", "streams", changed)
	}
}

// IsChanging reports whether the settings of the site's streams may still differ from those of this gateway: during a trial,
// and until alterStreams has changed them. s may be nil.
func (s *Settings) IsChanging() bool {
	return s != nil && (s.dir.State().Trial != nil || s.altering.Load())
}

// check returns an error if this gateway or its site can't use a document.
func (s *Settings) check(d *configdata.Document) error {
	next, err := s.dir.Validate(d)
	if err != nil {
		return err
	}
	// The trial would not find a misspelt topic: the site creates it, and reads it.
	if site := next.Gateway.Site; d.Derived != nil && !d.Confirmed && next.Downlink.TopicOf(site) != s.gateway.Config.Downlink.TopicOf(site) {
		return errors.New("downlink.topic can't be changed through the centre: a mistake would cut the site off")
	}
	for name, keys := range siteconfig.Streams(d) {
		was := s.gateway.Stream(name)
		if was.Partitions == 0 {
			continue // a new stream
		}
		if partitions, set := keys["partitions"].(int64); set && partitions != int64(was.Partitions) {
			i := slices.IndexFunc(next.Streams, func(c metadata.StreamConfig) bool { return c.Name == name })
			return configdata.Errors{{File: config.SiteConfigName, Key: fmt.Sprintf("stream[%d].partitions", i),
				Problem: fmt.Sprintf("is %d, but the stream %q has %d: %s", partitions, name, was.Partitions, config.ErrPartitionsFixed), Hint: "declare a new stream, and route the topics to it"}}
		}
		c, _ := next.Stream(name)
		if _, isOwn := s.gateway.Config.Stream(name); !isOwn {
			if missing := missingKeys(keys, was, c); missing != "" {
				return fmt.Errorf("a Kafka client has made the stream %s with settings that the change would reset: to keep them, also set %s", name, missing)
			}
		}
		if s.gateway.Site == nil {
			continue
		}
		c.Partitions = was.Partitions
		if err := s.gateway.Site.CheckStream(c); err != nil {
			return err
		}
	}
	return nil
}

// missingKeys returns the settings of a stream that a change would reset to their defaults, as arguments for
// `cistern config set`. keys are those that the change sets. The stream is not in the configuration, so a Kafka client has made
// it, and can have chosen only these settings.
func missingKeys(keys map[string]any, was, next metadata.StreamConfig) string {
	var missing []string
	for _, x := range []struct {
		key       string
		was, next any
	}{
		{"partitions", was.Partitions, next.Partitions},
		{"retention", was.RetentionTime, next.RetentionTime},
		{"retention_bytes", was.RetentionBytes, next.RetentionBytes},
		{"min_insync", was.MinInsync, next.MinInsync},
	} {
		if _, set := keys[x.key]; !set && x.was != x.next {
			missing = append(missing, fmt.Sprintf("stream.%s.%s=%v", was.Name, x.key, x.was))
		}
	}
	return strings.Join(missing, " ")
}

// Describe returns the settings for the status; nil: no settings. s may be nil.
func (s *Settings) Describe() *api.SettingsState {
	if s == nil {
		return nil
	}
	state := s.dir.State()
	d := state.InEffect()
	out := &api.SettingsState{RollingOut: state.Trial != nil, Rejected: state.Rejected, Ignored: s.dir.Ignored()}
	if outcomes := s.outcomes.Load(); outcomes != nil {
		out.Changes = *outcomes
	}
	if d == nil && state.Rejected == nil && out.Changes == nil {
		return nil
	}
	if d != nil {
		out.Revision = d.Revision
		isFromBeforeSite := s.siteID() != "" && d.Site != s.siteID()
		out.Inherited = isFromBeforeSite && d.Text != "" && d.Revision > 0
	}
	return out
}

// HandleOrders lets a server carry out the orders for settings.
func (s *Settings) HandleOrders(server *admin.Server) {
	server.Layers = s.dir.Layers
	api.GetSettings.Handle(server, s.get)
	api.ValidateSettings.Handle(server, s.validate)
	api.ProposeSettings.Handle(server, func(ctx context.Context, p api.Proposal) error { return s.propose(ctx, &p.Document, p.Force) })
	api.CheckRollout.Handle(server, s.checkRollout)
	api.ConfirmSettings.Handle(server, func(ctx context.Context, d configdata.Document) error { return s.confirm(ctx, &d) })
	api.CancelSettings.Handle(server, s.cancel)
}

var errNotInTouch = errors.New("this gateway is not in touch with its site yet")

// get carries out status.GetSettings.
func (s *Settings) get(context.Context) (*configdata.Site, error) {
	site, ok := s.site()
	if !ok {
		return nil, errNotInTouch
	}
	if site.Committed != nil {
		site.Committed = site.Committed.WithoutContent()
	}
	if site.Proposed != nil {
		site.Proposed = site.Proposed.WithoutContent()
	}
	return site, nil
}

// validate carries out status.ValidateSettings.
func (s *Settings) validate(_ context.Context, d configdata.Document) (configdata.Errors, error) {
	s.complete(&d)
	err := d.Validate()
	if err == nil {
		_, err = d.Pack()
	}
	if err == nil {
		err = s.check(&d)
	}
	if errs, ok := errors.AsType[configdata.Errors](err); ok {
		return errs, nil
	}
	return nil, err
}

// complete adds the contents of files that a request has left out.
func (s *Settings) complete(d *configdata.Document) {
	d.Complete(s.document(keyProposed), s.document(keyConfirmed), s.dir.State().Current)
}

// propose carries out status.ProposeSettings.
func (s *Settings) propose(ctx context.Context, d *configdata.Document, force bool) error {
	s.proposing.Lock()
	defer s.proposing.Unlock()
	site, err := s.get(ctx)
	if err != nil {
		return err
	}
	audit.SetDetails(ctx, change{d.Revision, siteconfig.ChangedOptions(cmp.Or(site.Committed, site.Inherited), d), force})
	if next := site.NextRevision(); d.Revision != next {
		return fmt.Errorf("%w: the next revision is %d, not %d", errOtherSettings, next, d.Revision)
	}
	if p := site.Pending(); p != nil && s.isOnTrial(site, p) {
		return fmt.Errorf("revision %d is on trial: wait for its end, or cancel it with `cistern config cancel`", p.Revision)
	}
	d.Confirmed = false
	if err := s.accept(d); err != nil {
		return err
	}
	if err := s.check(d); err != nil {
		return err
	}
	var before api.Flow
	if !force {
		if before, err = s.observe(ctx, site, d); err != nil {
			return err
		}
	}
	if err := s.putBaseline(ctx, site, d.Revision, before); err != nil {
		return err
	}
	return s.put(ctx, keyProposed, d)
}

// isOnTrial reports whether a gateway runs a document that is not confirmed. The report of a gateway that is off may be old.
func (s *Settings) isOnTrial(site *configdata.Site, d *configdata.Document) bool {
	return slices.ContainsFunc(site.Alive, func(name string) bool {
		r := site.Reports[name]
		return r.Revision == d.Revision && (r.Phase == configdata.Running || r.Phase == configdata.Starting)
	})
}

// accept completes a document, and returns an error unless it is whole and signed.
func (s *Settings) accept(d *configdata.Document) error {
	s.complete(d)
	err := errors.Join(d.Validate(), s.verify(d))
	if errors.Is(err, operator.ErrSignature) {
		return fmt.Errorf("the settings are %w: name the file of an operator's key with --operator-key", err)
	}
	return err
}

// put writes a document to the table.
func (s *Settings) put(ctx context.Context, key string, d *configdata.Document) error {
	if err := s.accept(d); err != nil {
		return err
	}
	value, err := d.Pack()
	if err != nil {
		return err
	}
	if err := s.putOrder(ctx, key, value); err != nil {
		return err
	}
	// Another gateway may have taken an order for the same revision. The table keeps the first one. If this gateway has an
	// older document, its replica of the table is behind.
	if has := s.document(key); has != nil && (has.Revision > d.Revision || has.Revision == d.Revision && !has.HasSameSettings(d)) {
		return errOtherSettings
	}
	return nil
}

// putOrder writes an operator's change to the table. Without a majority of the site it fails at once.
func (s *Settings) putOrder(ctx context.Context, key string, value []byte) error {
	if s.gateway.Site != nil {
		if err := s.gateway.Site.CheckMajority(); err != nil {
			return err
		}
	}
	return s.table.Put(ctx, key, value)
}

var errOtherSettings = errors.New("another operator has changed the settings meanwhile")

// confirm carries out status.ConfirmSettings.
func (s *Settings) confirm(ctx context.Context, d *configdata.Document) error {
	if site, ok := s.site(); ok && site.Pending() != nil && site.Pending().HasSameSettings(d) {
		if obstacle := s.obstacle(ctx, site, site.Pending()); obstacle != "" {
			return fmt.Errorf("revision %d can't be confirmed: %s", d.Revision, obstacle)
		}
	}
	return s.commit(ctx, d)
}

// commit makes the proposed document the confirmed one.
func (s *Settings) commit(ctx context.Context, d *configdata.Document) error {
	s.proposing.Lock()
	defer s.proposing.Unlock()
	site, err := s.get(ctx)
	if err != nil {
		return err
	}
	if site.Proposed == nil || site.Proposed.Revision != d.Revision || site.Canceled.Revision == d.Revision {
		return fmt.Errorf("revision %d is not on trial", d.Revision)
	}
	if !site.Proposed.HasSameSettings(d) {
		return errOtherSettings
	}
	if missing := site.Missing(d.Revision); len(missing) > 0 {
		return fmt.Errorf("revision %d can't be confirmed: %s does not run it", d.Revision, strings.Join(missing, ", "))
	}
	d.Confirmed = true
	return s.put(ctx, keyConfirmed, d)
}

// cancel carries out status.CancelSettings.
func (s *Settings) cancel(ctx context.Context, c configdata.Cancellation) error {
	s.proposing.Lock()
	defer s.proposing.Unlock()
	site, err := s.get(ctx)
	if err != nil {
		return err
	}
	if site.Proposed == nil || site.Proposed.Revision != c.Revision || site.Committed != nil && site.Committed.Revision >= c.Revision {
		return fmt.Errorf("revision %d is not on trial", c.Revision)
	}
	value, err := json.Marshal(c)
	if err != nil {
		return err
	}
	return s.putOrder(ctx, keyCanceled, value)
}

// Revision returns the revision of the confirmed settings, or 0 without any. s may be nil.
func (s *Settings) Revision() int64 {
	if s == nil {
		return 0
	}
	if current := s.dir.State().Current; current != nil {
		return current.Revision
	}
	return 0
}
