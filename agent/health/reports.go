package health

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/agent/fleet"
	"cistern/agent/health/digest"
	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/metric"
	"cistern/gossip/metadata"
)

const (
	// reportsPerMinute limits the report rate when warnings are flapping.
	reportsPerMinute = 4
	// defaultReportInterval is the interval announced in the web UI's reports when reporting is disabled.
	defaultReportInterval = time.Minute
	// maxReportAge is the maximum age of the reports that the web UI shows.
	maxReportAge = 2 * time.Second
	// collectTimeout is the timeout for fetching another gateway's report.
	collectTimeout = 2 * time.Second
	// unresponsiveAfter is the report age at which the web UI shows a gateway's state as unknown.
	unresponsiveAfter = 10 * time.Second
	// postTimeout is the timeout for sending one report upstream.
	postTimeout = 30 * time.Second
	// lastReportTimeout is the timeout for the final report at shutdown.
	lastReportTimeout = time.Second
	// rejectedBackoff is how long reports are suspended after the upstream rejects one.
	rejectedBackoff = 10 * time.Minute
)

// Reports builds this gateway's reports and collects those of the other gateways in its site. It sends its
// own report upstream once per interval, and stores all of them in the local metadata.StatusStream once per
// fleet.HistoryStep.
//
// A report is sent upstream directly rather than through the journal. It therefore overtakes any backlog, and
// arrives even if the disk is full or broken, or the site has no quorum. It is lost if the uplink is down,
// which is acceptable because only the latest report matters. If a gateway has no uplink, the first gateway
// in its site that has one sends its reports for it.
type Reports struct {
	cfg              *Config
	status           func() *api.Document
	unsent, unstored *metrics.Counter   // lost reports
	wake             chan struct{}      // signaled when a report is due before the interval ends
	urgent           chan struct{}      // like wake, but regardless of reportsPerMinute
	hasPosted        atomic.Bool        // the upstream has accepted a report from this process
	polled           chan *api.Document // from check to sample
	skipLast         atomic.Bool        // see SkipLast
	rejection        atomic.Value       // a string: why the upstream rejected the last report

	fingerprint    string               // result of fingerprintOf in the last call to check; used only by check
	outcomes       []configdata.Outcome // likewise
	checkedMembers []string             // used only by checkMembers

	collecting sync.Mutex  // held by collect
	collected  time.Time   // end of the last collect; guarded by collecting
	fleet      fleet.Fleet // the latest reports, and the backlog of the last day

	// Used only by run.
	stored     time.Time       // the fleet.HistoryStep in which reports were last stored, or in which run started
	latest     []time.Time     // times of the most recent reports; at most reportsPerMinute
	rejectedAt time.Time       // when the upstream last rejected a report; zero after a success
	inherited  map[string]bool // the previous keys of other gateways that trackMembers has seen
}

// report is the report of one gateway, as JSON.
type report struct {
	gateway string
	id      string
	uplink  string
	value   []byte

	previousKeys []string
}

func newReports(c *Config, gather func() *api.Document) *Reports {
	lost := func(reason string) *metrics.Counter {
		return metric.Counter(c.Metrics, "cistern_reports_lost_total", "Gateway reports that were not sent upstream or not stored.", "reason", reason)
	}
	return &Reports{
		cfg: c, status: gather, wake: make(chan struct{}, 1), polled: make(chan *api.Document), unsent: lost("not_sent"), unstored: lost("not_stored"),
		fleet: fleet.Fleet{Site: c.File.Gateway.Site, SingleSite: true}, inherited: map[string]bool{}, urgent: make(chan struct{}, 1),
	}
}

// run produces reports until ctx is canceled.
func (r *Reports) run(ctx context.Context) error {
	now := time.Now()
	r.stored = now.Truncate(fleet.HistoryStep)
	r.loadHistory(now)
	if r.cfg.File.Status.HTTP != "" { // only the web UI needs the samples
		var sampler sync.WaitGroup
		defer sampler.Wait()
		sampler.Go(func() { r.sample(ctx) })
	}
	every := r.cfg.File.Status.Report
	if every == 0 {
		<-ctx.Done()
		return nil
	}
	for r.await(ctx, every) {
		r.report(ctx, every)
	}
	if !r.skipLast.Load() {
		r.cfg.Uplink.Flush() // the last report must say whether records stay behind
		last, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastReportTimeout)
		defer cancel()
		r.report(last, 0)
	}
	return nil
}

// SendSoon makes the next report due now. It does not block.
func (r *Reports) SendSoon() { chans.Wake(r.wake) }

// SendFirst makes the next report due now, regardless of reportsPerMinute, unless the upstream has already
// accepted one. It does not block.
func (r *Reports) SendFirst() {
	if r.cfg.Poster != nil && !r.hasPosted.Load() {
		chans.Wake(r.urgent)
	}
}

// SkipLast suppresses the final report at shutdown. There is no time for it after a power failure.
func (r *Reports) SkipLast() { r.skipLast.Store(true) }

// await waits until the next report is due. It returns false if ctx is canceled.
func (r *Reports) await(ctx context.Context, every time.Duration) bool {
	interval := time.NewTimer(every)
	defer interval.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-interval.C:
	case <-r.urgent:
	case <-r.wake:
		if len(r.latest) == reportsPerMinute {
			select {
			case <-ctx.Done():
				return false
			case <-interval.C: // the limit is only for additional reports
				return true
			case <-r.urgent:
			case <-time.After(time.Until(r.latest[0].Add(time.Minute))):
			}
			r.latest = r.latest[1:]
		}
		r.latest = append(r.latest, time.Now())
	}
	return true
}

// check triggers a report if a warning was raised or cleared, the uplink has come up, a warning has
// started to hold up records, or a change has a new outcome. It also triggers a sample for the history.
func (r *Reports) check(d *api.Document) {
	select {
	case r.polled <- d:
	default: // the previous sample is still being taken, or there is no web UI
	}
	if c := d.SiteConfig; c != nil { // an operator's command is waiting for these, and they can't flap
		if outcomes := slices.Concat(c.Changes, c.UserChanges); !slices.Equal(outcomes, r.outcomes) {
			r.outcomes = outcomes
			chans.Wake(r.urgent)
		}
	}
	fingerprint := fingerprintOf(d)
	if fingerprint == r.fingerprint {
		return
	}
	r.fingerprint = fingerprint
	chans.Wake(r.wake)
}

// fingerprintOf returns a string that changes whenever a report is due. It covers the doubts, the codes of the
// active warnings, whether any of them is holding up records, and
// whether the uplink is up. While the uplink is up, it also includes the gateway's ID, which changes when its
// site forms: without a new report, the upstream would not know that the gateway is a member. Nor would
// `cistern verify` know about new topics and omissions.
func fingerprintOf(d *api.Document) string {
	var fingerprint strings.Builder
	waits := d.BacklogTotal().Records > 0
	for _, w := range d.Health {
		fingerprint.WriteString(string(w.Code) + " ")
		if waits && w.Severity != api.Info && w.Code.Definition().Area == api.AreaUplink {
			fingerprint.WriteString("waits ")
		}
	}
	for _, doubt := range digest.Doubts(d) {
		fingerprint.WriteString(string(doubt.Cause) + " ")
	}
	if d.Uplink.State == status.UplinkUp {
		fingerprint.WriteString(status.UplinkUp + d.Gateway.ID)
		for _, l := range d.Delivery.Logs {
			fmt.Fprint(&fingerprint, l.Destinations, len(l.Omissions))
		}
	}
	return fingerprint.String()
}

// report collects the site's reports, stores them once per fleet.HistoryStep, and sends them upstream. next
// is the time until the next report, or 0 at shutdown.
func (r *Reports) report(ctx context.Context, next time.Duration) {
	members, isMember := r.currentMembers() // before the status, which must warn of any loss that a removal has caused
	d := r.status()
	mayPost := r.cfg.Poster != nil && d.Uplink.State == status.UplinkUp && time.Since(r.rejectedAt) >= rejectedBackoff
	if d.Site != nil && d.Site.Quorum.Removed {
		if mayPost { // it may have reported after the site's tombstones, unaware of its removal
			r.deleteOwn(ctx, r.postedKeys())
		}
		return
	}
	all := r.collect(ctx, d, next)
	now := time.Now()
	if step := now.Truncate(fleet.HistoryStep); next > 0 && !step.Equal(r.stored) {
		r.stored = step
		r.store(ctx, now, all)
	}
	if isMember {
		r.trackMembers(members, all)
	}
	if !mayPost {
		return
	}
	r.rememberKey(api.ReportKey(d.Gateway.Site, d.Gateway.Name, d.Gateway.ID))
	for _, one := range all {
		if one.gateway != d.Gateway.Name && !sendsFor(d, one) {
			continue
		}
		if !r.post(ctx, api.ReportKey(d.Gateway.Site, one.gateway, one.id), one.value) {
			return
		}
	}
	if r.deleteOwn(ctx, d.Gateway.PreviousKeys) && isMember {
		r.deleteStale(ctx)
	}
}

// sendsFor reports whether this gateway should send another gateway's report, which is the case if that
// gateway has no uplink and this is the first one that does. If two gateways both send it, the report arrives
// twice, which is harmless.
func sendsFor(d *api.Document, other report) bool {
	if other.uplink == status.UplinkUp || (other.id != "" && other.id != d.Gateway.ID) { // a different ID means that it has not joined yet
		return false
	}
	maySend := func(m api.Member) bool { return m.Self || (m.State == api.MemberAlive && m.Uplink == status.UplinkUp) }
	first := slices.IndexFunc(d.Site.Members, maySend) // they are sorted by name
	return first >= 0 && d.Site.Members[first].Self
}

// post sends a report upstream, or a tombstone if value is nil. It reports whether it succeeded.
func (r *Reports) post(ctx context.Context, key string, value []byte) bool {
	ctx, cancel := context.WithTimeout(ctx, postTimeout)
	defer cancel()
	err := r.cfg.Poster.Post(ctx, metadata.StatusStream, key, value)
	if err == nil {
		r.rejectedAt = time.Time{}
		r.hasPosted.Store(true)
		r.rejection.Store("")
		return true
	}
	r.unsent.Inc()
	r.cfg.Logger.Debug("a report was not sent upstream", "key", key, "error", err)
	if drain.KindOf(err) != drain.Retry {
		r.rejectedAt = time.Now()
		r.rejection.Store(err.Error())
	}
	return false
}

// key returns a gateway's key within the site, which does not include an ID.
func (r *Reports) key(gateway string) string {
	return api.ReportKey(r.cfg.File.Gateway.Site, gateway, "")
}

// collect builds this gateway's report and asks the other gateways in the site for theirs. Gateways that do
// not respond in time are omitted. This gateway's report comes first.
func (r *Reports) collect(ctx context.Context, d *api.Document, next time.Duration) []report {
	r.collecting.Lock()
	defer r.collecting.Unlock()
	own := digest.NewReport(d, next)
	value, err := json.Marshal(own)
	if err != nil {
		panic("encoding a report: " + err.Error()) // plain fields of structs we own
	}
	all := []report{{own.Gateway, own.ID, own.Uplink, value, own.PreviousKeys}}
	if d.Site != nil && next > 0 {
		all = append(all, r.collectOthers(ctx, d.Site)...)
	}
	r.collected = time.Now()
	for _, one := range all {
		r.fleet.Add(r.key(one.gateway), one.value, r.collected)
	}
	return all
}

func (r *Reports) collectOthers(ctx context.Context, site *api.Site) (all []report) {
	ctx, cancel := context.WithTimeout(ctx, collectTimeout)
	defer cancel()
	others := site.Names(func(m *api.Member) bool { return !m.Self && m.State == api.MemberAlive })
	for _, reply := range api.Ask(r.cfg.Site, others, func(c *api.Client) ([]byte, error) { return c.Report(ctx) }) {
		var known api.Report
		if reply.Err != nil || json.Unmarshal(reply.Response, &known) != nil {
			continue
		}
		if known.Gateway == reply.Gateway && !r.isRemoved(&known) {
			all = append(all, report{reply.Gateway, known.ID, known.Uplink, reply.Response, known.PreviousKeys})
		}
	}
	return all
}

// isRemoved reports whether a gateway has this site's ID but is not a member. It may not know yet that it was
// removed.
func (r *Reports) isRemoved(other *api.Report) bool {
	_, isMember := r.cfg.Site.Agreed().Member(other.Gateway)
	return !isMember && other.ID != "" && other.ID == r.cfg.reportID()
}
