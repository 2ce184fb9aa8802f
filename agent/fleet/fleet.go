package fleet

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"cistern/agent/api"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

// Limits of a Fleet. Records beyond them are counted and shown as a problem. They are variables so that tests
// can lower them.
var (
	maxGateways = 250_000
	maxReports  = 256 << 20 // total JSON size of the latest reports; 100,000 healthy gateways need 60 MB
)

const (
	maxInvalid = 100 // how many keys without a valid report are listed

	maxNext  = 24 * time.Hour // longest time to the next report
	maxCount = 1 << 44        // largest number in a report, so that the sum over maxGateways does not overflow

	maxLedgerEntries = 64 // branches, destinations and omissions of a log; this version sends up to 25

	maxSensor = 1000 // degrees Celsius, or percent of a disk's life
)

// unresponsiveAfter returns how many seconds a gateway with the given interval may go without a report. One report
// may be lost, and the next one late.
func unresponsiveAfter(nextSeconds int) float64 { return float64(2*nextSeconds + min(nextSeconds, 30)) }

// Fleet collects gateway reports. The zero value is an empty Fleet. It is safe for concurrent use.
type Fleet struct {
	Site string // if not "", reports from other sites are ignored
	// SingleSite indicates that all reports come from the gateways of one site. Their names are unique, so
	// their IDs are ignored.
	SingleSite bool

	visit func(*api.Report) // see Reader.LoadAll; may be nil

	mu       sync.Mutex
	members  map[string]*member // by key
	invalid  map[string]*invalid
	bytes    int   // total size of the latest reports
	overflow int64 // records ignored because of a limit
	history  history
}

// member is the latest report of a gateway.
type member struct {
	report        *api.Report
	bytes         int                // size of the report
	seen          time.Time          // arrival of the latest record
	others        map[string]absence // gateways that the report lists as unreachable or stopped, by name
	contributions contributions      // to the history

	// previous holds the last report of the preceding process. If that process reports again, two gateways
	// share the key.
	previous *member
	shared   bool
}

// absence is the state of a gateway as reported by another one.
type absence struct {
	state string    // Dead or Left
	since time.Time // arrival of the first report with this state
}

// invalid counts the invalid records of a key since its last valid report.
type invalid struct {
	records int64
	latest  time.Time
	err     error

	unknownSite bool // the key of the records can't be read either
}

// Add adds a record from metadata.StatusStream, given its key, value and arrival time. An empty value removes
// the gateway. Invalid records are counted and listed in the View.
func (f *Fleet) Add(key string, value []byte, at time.Time) { f.add(key, value, at, true) }

// Restore is like Add, for a report that an earlier process stored. Those are HistoryStep apart, so they are left
// out of the finer history of the last hour.
func (f *Fleet) Restore(key string, value []byte, at time.Time) { f.add(key, value, at, false) }

func (f *Fleet) add(key string, value []byte, at time.Time, isRecent bool) {
	if name, _, _ := strings.Cut(key, "/"); !isSelected(name, f.Site) {
		return
	}
	r, err := f.parseReport(key, value)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.init()
	m := f.members[key]
	bytes := f.bytes + len(value)
	if m != nil {
		bytes -= m.bytes
	}
	switch {
	case err != nil:
		f.countInvalid(key, err, at, false)
		if m != nil {
			m.seen = at
		}
		return
	case m == nil && r == nil: // a tombstone without a report needs no entry
		delete(f.invalid, key)
		return
	case m == nil && len(f.members) >= maxGateways, bytes > maxReports:
		f.overflow++
		return
	case m == nil:
		m = &member{}
		f.members[key] = m
	}
	delete(f.invalid, key)
	f.bytes = bytes
	m.bytes = len(value)
	if r == nil {
		f.history.clear(&m.contributions, at)
		delete(f.members, key)
		return
	}
	f.history.day.add(&m.contributions.day, m.report, r, at)
	if isRecent {
		f.followClock(at)
		f.history.hour.add(&m.contributions.hour, m.report, r, at)
	}
	m.update(r, at)
	if f.visit != nil {
		f.visit(r)
	}
	for name, a := range m.others {
		if other := f.members[api.ReportKey(r.Site, name, r.ID)]; a.isCurrent(other) {
			f.history.clear(&other.contributions, at)
		}
	}
}

// followClock restarts a gateway's history of the last hour if its clock was set back. The history would otherwise
// stand still until the clock has caught up.
func (f *Fleet) followClock(now time.Time) {
	if hour := &f.history.hour; !f.SingleSite || now.UnixMilli()/hour.step >= hour.all.last {
		return
	}
	f.history.hour = newTimeline(SiteStep, time.Hour)
	for _, m := range f.members {
		m.contributions.hour = contribution{}
	}
}

func (m *member) update(r *api.Report, at time.Time) {
	m.trackProcess(r)
	before := m.others
	m.report = r
	m.seen = at
	m.others = nil
	if len(r.Unreachable)+len(r.Left) == 0 {
		return
	}
	m.others = make(map[string]absence, len(r.Unreachable)+len(r.Left))
	add := func(names []string, state string) {
		for _, name := range names {
			a := before[name]
			if a.state != state {
				a = absence{state, at}
			}
			m.others[name] = a
		}
	}
	add(r.Unreachable, Dead)
	add(r.Left, Left)
}

// trackProcess saves the current report in m.previous if r comes from a different process. Without a clock,
// separate boots may have the same start time.
func (m *member) trackProcess(r *api.Report) {
	switch {
	case m.report == nil || r.Clock == "unset":
		m.previous = nil
		m.shared = false
	case !r.Started.Equal(m.report.Started):
		m.shared = m.previous != nil && r.Started.Equal(m.previous.report.Started)
		m.previous = &member{report: m.report, seen: m.seen}
	}
}

// isCurrent reports whether the absence still applies, because gateway m has not reported since. m may be nil.
func (a absence) isCurrent(m *member) bool { return m != nil && m.seen.Before(a.since) }

// AddInvalid counts a record whose key can't be read either. place identifies where the record is.
func (f *Fleet) AddInvalid(place string, err error, at time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.init()
	f.countInvalid(place, err, at, true)
}

// size returns the number of gateways that have reported.
func (f *Fleet) size() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.members)
}

func (f *Fleet) init() {
	if f.members != nil {
		return
	}
	f.members = map[string]*member{}
	f.invalid = map[string]*invalid{}
	step := upstreamStep
	if f.SingleSite {
		step = SiteStep
	}
	f.history = history{day: newTimeline(HistoryStep, 24*time.Hour), hour: newTimeline(step, time.Hour)}
}

func (f *Fleet) countInvalid(key string, err error, at time.Time, unknownSite bool) {
	i := f.invalid[key]
	if i == nil && len(f.invalid) >= maxInvalid {
		f.overflow++
		return
	}
	if i == nil {
		i = &invalid{unknownSite: unknownSite}
		f.invalid[strings.Clone(key)] = i
	}
	i.records++
	i.latest = at
	i.err = err
}

// parseReport returns the report in a record, or nil for a tombstone.
func (f *Fleet) parseReport(key string, value []byte) (*api.Report, error) {
	if len(value) == 0 {
		return nil, nil
	}
	if len(value) > api.MaxReportBytes {
		return nil, fmt.Errorf("a report of %s exceeds the limit of %s", human.Bytes(int64(len(value))), human.Bytes(api.MaxReportBytes))
	}
	r := &api.Report{}
	err := json.Unmarshal(value, r) // a report of another version may use different types
	var other struct {
		Version int `json:"version"`
	}
	if err != nil && json.Unmarshal(value, &other) == nil {
		r.Version = other.Version
	}
	isVersionKnown := err == nil || r.Version != 0
	if isVersionKnown && r.Version != api.ReportVersion {
		return nil, fmt.Errorf("the report has version %d, but this binary supports only version %d", r.Version, api.ReportVersion)
	}
	if err != nil {
		return nil, fmt.Errorf("not a valid report: %w", err)
	}
	if f.SingleSite {
		r.ID = ""
		r.SiteKey = ""
	}
	limitLists(r)
	return r, checkReport(key, r)
}

// limitLists truncates lists that are longer than any gateway would send.
func limitLists(r *api.Report) {
	r.Streams = r.Streams[:min(len(r.Streams), api.MaxReportStreams)]
	r.SiteOnly = r.SiteOnly[:min(len(r.SiteOnly), api.MaxReportStreams)]
	r.Doubts = r.Doubts[:min(len(r.Doubts), api.MaxReportDoubts)]
	r.Warnings = r.Warnings[:min(len(r.Warnings), api.MaxReportWarnings)]
	for i := range r.Warnings {
		w := &r.Warnings[i]
		w.About = w.About[:min(len(w.About), metadata.MaxMembers)]
		if w.Code.Rank() >= 0 {
			w.Warning, _ = trustedWarning(w) // so that all reports share the same strings
		}
	}
	r.Changes = limitOutcomes(r.Changes)
	r.UserChanges = limitOutcomes(r.UserChanges)
	r.Unreachable = r.Unreachable[:min(len(r.Unreachable), metadata.MaxMembers)]
	r.Left = r.Left[:min(len(r.Left), metadata.MaxMembers)]
}

// checkReport returns an error for values that no gateway would report.
func checkReport(key string, r *api.Report) error {
	if max(len(r.Site), len(r.Gateway), len(r.ID), len(r.SiteKey)) > api.MaxNameBytes {
		return fmt.Errorf("the name of the site or the gateway is longer than %d bytes", api.MaxNameBytes)
	}
	if r.Site == "" || r.Gateway == "" || r.Key() != key {
		return fmt.Errorf("a report from %q has the wrong key", r.Key())
	}
	if r.NextSeconds < 0 || r.NextSeconds > int(maxNext.Seconds()) {
		return fmt.Errorf("next_seconds is %d", r.NextSeconds)
	}
	var streams api.Backlog
	numbers := []int64{r.Backlog.Records, r.Backlog.Bytes, r.Devices, r.DevicesOffline, r.FreeBytes, int64(r.Leads), int64(r.UnderReplicated),
		int64(r.OutOfSync), r.MemoryBytes, r.DailyWrittenBytes,
		r.Counters.Received, r.Counters.Drained, r.Counters.ConnectsRejected, r.Counters.Discarded}
	for _, s := range r.Streams {
		streams.Add(s.Backlog)
		numbers = append(numbers, s.Backlog.Records, s.Backlog.Bytes, streams.Records, streams.Bytes)
	}
	for i := range r.Doubts {
		numbers = append(numbers, r.Doubts[i].Records)
	}
	for _, l := range r.Delivery.Logs {
		if !record.IsLogName(l.Log) { // it becomes part of a suggested command
			return fmt.Errorf("%.64q is not the name of a log", l.Log)
		}
		if isOversized(&l) {
			return fmt.Errorf("the ledger of %s has too many entries, or a name that is too long", l.Log)
		}
		numbers = append(numbers, l.Drained)
		for _, b := range l.Branches {
			numbers = append(numbers, b.From, b.To)
		}
	}
	if slices.Min(numbers) < 0 || slices.Max(numbers) > maxCount {
		return errors.New("a number is negative or too large")
	}
	if s := r.Forecast.Seconds; s < 0 || s > api.MaxForecastSeconds {
		return fmt.Errorf("the forecast is %d seconds", s)
	}
	rates := []float64{r.Rates.Received, r.Rates.Drained, r.Rates.DrainedBytes}
	if slices.Min(rates) < 0 || slices.Max(rates) > maxCount {
		return errors.New("a rate is negative or too large")
	}
	for _, n := range []*float64{r.DiskLifeUsed, r.Celsius} {
		if n != nil && math.Abs(*n) > maxSensor {
			return errors.New("the disk wear or the temperature is too large")
		}
	}
	return nil
}

// isOversized reports whether l is larger than any gateway would send. Package verify goes through a ledger for every
// gap, and quotes its names in findings.
func isOversized(l *status.Ledger) bool {
	longest := 0
	for _, b := range l.Branches {
		longest = max(longest, len(b.Name))
	}
	for _, d := range l.Destinations {
		longest = max(longest, len(d.Topic))
	}
	for _, o := range l.Omissions {
		longest = max(longest, len(o.Reason))
	}
	return longest > api.MaxNameBytes || len(l.Branches)+len(l.Destinations)+len(l.Omissions) > maxLedgerEntries
}

// View returns the state of the gateways in a site, or in all sites if site is "". now must come from the
// same clock as the arrival times. more lists additional problems that are not in the reports.
func (f *Fleet) View(now time.Time, site string, more ...Problem) View {
	site = cmp.Or(f.Site, site)
	all, sameName := separateSites(f.Gateways(now, site), site)
	invalid := f.invalidReports(site)
	v := NewView(now, site, all, append(more, sameName, disambiguateNames(now, all), invalid, f.unread())...)
	v.addCompleteness(invalid.Gateways)
	v.setRollouts(nil)
	return v
}

// Gateways returns the gateways in a site, or in all sites if site is "", in no particular order.
func (f *Fleet) Gateways(now time.Time, site string) []Gateway {
	f.mu.Lock()
	defer f.mu.Unlock()
	absent := f.absent()
	var all []Gateway
	if site == "" {
		all = make([]Gateway, 0, len(f.members))
	}
	for key, m := range f.members {
		if !isSelected(m.report.Site, site) {
			continue
		}
		all = append(all, m.gateway(now, absent[key]))
		if m.shared && !f.SingleSite {
			all = append(all, m.previous.gateway(now, ""))
		}
	}
	return all
}

// gateway returns the state of m. absent is its state as reported by other gateways, or "".
func (m *member) gateway(now time.Time, absent string) Gateway {
	r := m.report
	g := Gateway{Site: r.Site, Name: r.Gateway, State: Alive, SeenSeconds: max(0, now.Sub(m.seen).Seconds()), Report: r}
	switch {
	case r.NextSeconds == 0:
		g.State = Left
	case absent != "":
		g.State = absent
	case g.SeenSeconds > unresponsiveAfter(r.NextSeconds):
		g.State = Unresponsive
		g.OfflineSince = m.seen
	}
	if g.State != Alive {
		g.Report = aged(r, g.SeenSeconds)
	}
	return g
}

// aged returns a copy of the last report of a gateway that has stopped reporting, with the age of its backlog
// brought up to date.
func aged(r *api.Report, seconds float64) *api.Report {
	old := *r
	old.Streams = slices.Clone(r.Streams)
	age := func(b *api.Backlog) {
		if b.OldestSeconds >= 0 {
			b.OldestSeconds += seconds
		}
	}
	age(&old.Backlog)
	for i := range old.Streams {
		age(&old.Streams[i].Backlog)
	}
	return &old
}

// absent returns, by key, the states of the gateways that others in their site report as unreachable or
// stopped. A gateway that has reported since is alive, even though the others can't reach it.
func (f *Fleet) absent() map[string]string {
	states := map[string]string{}
	for _, m := range f.members {
		for name, a := range m.others {
			if key := api.ReportKey(m.report.Site, name, m.report.ID); a.isCurrent(f.members[key]) && states[key] != Left {
				states[key] = a.state
			}
		}
	}
	return states
}

// invalidReports returns a problem that lists the invalid records of a site, or of all sites if site is "".
func (f *Fleet) invalidReports(site string) Problem {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := Problem{Warning: api.ReportsUnread.Warning()}
	for key, i := range f.invalid {
		detail := fmt.Sprintf("This version can't use %s of %q: %s. Upgrade it or the gateway, or delete the report: see docs/guides/monitor.md.", human.Plural(i.records, "report"), key, i.err)
		a := Affected{Since: i.latest, Details: []string{detail}}
		if !i.unknownSite {
			a.Site, a.Name, _ = strings.Cut(key, "/")
		}
		if isSelected(a.Site, site) || i.unknownSite {
			p.Gateways = append(p.Gateways, a)
		}
	}
	return p
}

// unread returns a problem that counts the records beyond the limits. If there are none, it lists no
// gateways.
func (f *Fleet) unread() Problem {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.overflow == 0 {
		return Problem{}
	}
	return topicProblem(api.ReportsUnread, "The limits of %s gateways, %d invalid ones and %s left no space for %s. Show one site at a time with --site.",
		human.Count(maxGateways), maxInvalid, human.Bytes(int64(maxReports)), human.Plural(f.overflow, "report"))
}
