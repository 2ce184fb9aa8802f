package health

import (
	"bytes"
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
	"cistern/agent/fleet"
	"cistern/agent/health/digest"
	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/gossip/base/metric"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

const (
	// reportsPerMinute limits the reports if warnings begin and end all the time.
	reportsPerMinute = 4
	// reportDefault is the interval that reports for the page announce if none are sent.
	reportDefault = time.Minute
	// maxReportAge is the age of the reports that the page shows.
	maxReportAge = 2 * time.Second
	// maxCollect is the time limit for the report of another gateway.
	maxCollect = 2 * time.Second
	// silentAfter is the age of a report from which on the page takes the state of its gateway as unknown.
	silentAfter = 10 * time.Second
	// maxPost is the time limit for sending one report to the centre.
	maxPost = 30 * time.Second
	// maxLastReport is the time limit for the report before a stop.
	maxLastReport = time.Second
	// rejectedPause is the time without reports to the centre after it has refused one.
	rejectedPause = 10 * time.Minute
)

// Reports makes the reports of this gateway, and collects those of the others of its site. Once in an interval it sends its
// own to the centre. Once in fleet.HistoryStep it stores all of them in this gateway's stream metadata.StatusStream.
//
// A report goes to the centre directly, not through the journal. So it arrives before a backlog, and also if flash is
// full or broken, or the site has no majority. It is lost if the uplink is down: only the latest one matters. If a
// gateway has no uplink, the first gateway of its site that has one sends its reports.
type Reports struct {
	cfg              *Config
	status           func() *api.Document
	unsent, unstored *metrics.Counter // lost reports
	wake             chan struct{}    // gets a value when a report is due before the interval ends
	cut              atomic.Bool      // see SkipLast

	signs string // result of signsOf at the last call of check; only check uses it

	collecting sync.Mutex  // held by collect
	collected  time.Time   // end of the last collect; guarded by collecting
	fleet      fleet.Fleet // the latest reports, and the backlog of the last day

	// Only run uses these.
	stored     time.Time       // the fleet.HistoryStep in which reports were last stored; at first that of the start
	latest     []time.Time     // of the last reports, reportsPerMinute at most
	rejectedAt time.Time       // when the centre last refused a report; zero after a success
	members    map[string]bool // of the site at the last report
	removed    map[string]int  // keys at the centre that are not used any more, with the number of tombstones to send
}

// report is the report of one gateway, as JSON.
type report struct {
	gateway string
	id      string
	uplink  string
	value   []byte
}

func newReports(c *Config, gather func() *api.Document) *Reports {
	lost := func(reason string) *metrics.Counter {
		return metric.Counter(c.Metrics, "cistern_reports_lost_total", "Reports of gateways that were not sent to the centre, or not stored.", "reason", reason)
	}
	return &Reports{
		cfg: c, status: gather, wake: make(chan struct{}, 1), unsent: lost("not_sent"), unstored: lost("not_stored"),
		fleet: fleet.Fleet{Site: c.File.Gateway.Site, IsOnSite: true}, removed: map[string]int{},
	}
}

// run makes reports until ctx ends.
func (r *Reports) run(ctx context.Context) error {
	every := r.cfg.File.Status.Report
	if every == 0 {
		<-ctx.Done()
		return nil
	}
	now := time.Now()
	r.stored = now.Truncate(fleet.HistoryStep)
	r.loadHistory(now)
	for r.await(ctx, every) {
		r.report(ctx, every)
	}
	if !r.cut.Load() {
		last, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxLastReport)
		defer cancel()
		r.report(last, 0)
	}
	return nil
}

// SendSoon makes the next report due. It does not block.
func (r *Reports) SendSoon() { retry.Wake(r.wake) }

// SkipLast leaves out the report before the stop. There is no time for it after a power failure.
func (r *Reports) SkipLast() { r.cut.Store(true) }

// await waits until the next report is due. It returns false if ctx ends.
func (r *Reports) await(ctx context.Context, every time.Duration) bool {
	interval := time.NewTimer(every)
	defer interval.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-interval.C:
	case <-r.wake:
		if len(r.latest) == reportsPerMinute {
			if retry.Sleep(ctx, time.Until(r.latest[0].Add(time.Minute))) != nil {
				return false
			}
			r.latest = r.latest[1:]
		}
		r.latest = append(r.latest, time.Now())
	}
	return true
}

// check notes the warnings and the uplink's state. If a warning has begun or ended, the uplink has come up, or records wait
// for the reason of a warning, the next report is due.
func (r *Reports) check(d *api.Document) {
	signs := signsOf(d)
	if signs == r.signs {
		return
	}
	r.signs = signs
	retry.Wake(r.wake)
}

// signsOf returns the codes of the active warnings, whether records wait for the reason of one, the outcomes of changes through the
// centre, and whether the uplink is up.
// Then it also has the gateway's ID, which changes when its site forms. Without a new report the centre would not know it as a member.
func signsOf(d *api.Document) string {
	var signs strings.Builder
	waits := d.BacklogTotal().Records > 0
	for _, w := range d.Health {
		signs.WriteString(string(w.Code) + " ")
		if waits && slices.Contains(api.UplinkCodes, w.Code) {
			signs.WriteString("waits ")
		}
	}
	if d.SiteConfig != nil {
		fmt.Fprint(&signs, d.SiteConfig.Changes)
	}
	if d.Uplink.State == status.UplinkUp {
		signs.WriteString(status.UplinkUp + d.Gateway.ID)
	}
	return signs.String()
}

// report collects the reports of the site, stores them once in fleet.HistoryStep, and sends them to the centre. next is the
// time until the next one, 0 before a stop.
func (r *Reports) report(ctx context.Context, next time.Duration) {
	d := r.status()
	if d.Site != nil && d.Site.Quorum.Removed {
		return
	}
	all := r.collect(ctx, d, next)
	now := time.Now()
	if step := now.Truncate(fleet.HistoryStep); next > 0 && !step.Equal(r.stored) {
		r.stored = step
		r.store(ctx, now, all)
	}
	r.noteMembers()
	if r.cfg.Poster == nil || d.Uplink.State != status.UplinkUp || time.Since(r.rejectedAt) < rejectedPause {
		return
	}
	for _, one := range all {
		if one.gateway != d.Gateway.Name && !sendsFor(d, one) {
			continue
		}
		key := api.ReportKey(d.Gateway.Site, one.gateway, one.id)
		if !r.post(ctx, key, one.value) {
			return
		}
		r.notePosted(one, key)
	}
	for key := range r.removed {
		if !r.post(ctx, key, nil) {
			return
		}
		r.removed[key]--
		if r.removed[key] == 0 {
			delete(r.removed, key)
		}
	}
	if own := []byte(r.cfg.InstanceID + api.ReportKey(d.Gateway.Site, d.Gateway.Name, d.Gateway.ID)); !bytes.Equal(own, r.cfg.Store.State().Get(postedFact)) {
		r.cfg.Store.State().Put(postedFact, own)
	}
}

// postedFact has the instance ID of this gateway, followed by the key of its reports at the centre.
const postedFact = "reports/key"

// notePosted notes a report that the centre has under key, and the former key of its gateway for a tombstone. The key changes
// with a name, and when the gateway joins or leaves a site.
func (r *Reports) notePosted(one report, key string) {
	if one.gateway != r.cfg.File.Gateway.Name {
		return // it may have been removed since it made the report
	}
	delete(r.removed, key)
	// A copied card has the key of its original, behind another instance ID.
	if previous, isOwn := strings.CutPrefix(string(r.cfg.Store.State().Get(postedFact)), r.cfg.InstanceID); isOwn && previous != key {
		r.removed[previous] = 1
	}
}

// sendsFor reports whether this gateway sends a report of another one: that one has no uplink, and this one is the first
// that has. If two gateways do, the report arrives twice, which does no harm.
func sendsFor(d *api.Document, other report) bool {
	if other.uplink == status.UplinkUp || other.id != "" && other.id != d.Gateway.ID { // with another ID it has not joined yet
		return false
	}
	for _, m := range d.Site.Members { // sorted by name
		if m.Self {
			return true
		}
		if m.State == api.MemberAlive && m.Uplink == status.UplinkUp {
			return false
		}
	}
	return false
}

// post sends a report to the centre, or a tombstone if value is nil. It returns false after a failure.
func (r *Reports) post(ctx context.Context, key string, value []byte) bool {
	ctx, cancel := context.WithTimeout(ctx, maxPost)
	defer cancel()
	err := r.cfg.Poster.Post(ctx, metadata.StatusStream, key, value)
	if err == nil {
		r.rejectedAt = time.Time{}
		r.cfg.Health.Clear(api.ReportsRejected)
		return true
	}
	r.unsent.Inc()
	r.cfg.Logger.Debug("a report was not sent to the centre", "key", key, "error", err)
	if drain.KindOf(err) != drain.Retry {
		r.rejectedAt = time.Now()
		r.cfg.Health.Set(api.ReportsRejected, "%s", err)
	}
	return false
}

// removedTombstones is the number of tombstones for a removed gateway. Its last report may arrive after the first one.
const removedTombstones = 2

// noteMembers notes the gateways that have left the site since the last call.
func (r *Reports) noteMembers() {
	if r.cfg.Site == nil {
		return
	}
	image := r.cfg.Site.Agreed()
	if _, isMember := image.Member(r.cfg.File.Gateway.Name); !isMember {
		return
	}
	keyOf := func(name string) string { return api.ReportKey(r.cfg.File.Gateway.Site, name, r.cfg.reportID()) }
	members := map[string]bool{}
	for _, m := range image.Members {
		members[m.Name] = true
		delete(r.removed, keyOf(m.Name))
	}
	for name := range r.members {
		if !members[name] {
			r.removed[keyOf(name)], r.removed[r.key(name)] = removedTombstones, 1
			r.fleet.Add(r.key(name), nil, time.Now())
		}
	}
	r.members = members
}

// key returns the key of a gateway on the site, which has no ID.
func (r *Reports) key(gateway string) string {
	return api.ReportKey(r.cfg.File.Gateway.Site, gateway, "")
}

// collect makes the report of this gateway, and asks the others of the site for theirs. A gateway that does not answer in
// time is left out. This gateway's report is the first.
func (r *Reports) collect(ctx context.Context, d *api.Document, next time.Duration) []report {
	r.collecting.Lock()
	defer r.collecting.Unlock()
	own := digest.NewReport(d, next)
	value, err := json.Marshal(own)
	if err != nil {
		panic("encoding a report: " + err.Error()) // plain fields of structs we own
	}
	all := []report{{own.Gateway, own.ID, own.Uplink, value}}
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
	ctx, cancel := context.WithTimeout(ctx, maxCollect)
	defer cancel()
	var others []string
	for _, m := range site.Members {
		if !m.Self && m.State == api.MemberAlive {
			others = append(others, m.Name)
		}
	}
	for _, reply := range api.Ask(r.cfg.Site, others, func(c *api.Client) ([]byte, error) { return c.Report(ctx) }) {
		var known api.Report
		if reply.Err == nil && json.Unmarshal(reply.Response, &known) == nil && known.Gateway == reply.Gateway && !r.isRemoved(&known) {
			all = append(all, report{reply.Gateway, known.ID, known.Uplink, reply.Response})
		}
	}
	return all
}

// isRemoved reports whether a gateway has the ID of this site, and is not a member. It may not know yet that it was removed.
func (r *Reports) isRemoved(other *api.Report) bool {
	_, isMember := r.cfg.Site.Agreed().Member(other.Gateway)
	return !isMember && other.ID != "" && other.ID == r.cfg.reportID()
}
