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
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

// Limits of a Fleet. Records beyond them are counted, and shown as a problem. They are variables for tests.
var (
	maxGateways = 250_000
	maxReports  = 256 << 20 // bytes of the latest reports as JSON; those of 100,000 healthy gateways have 60 MB
)

const (
	maxInvalid = 100 // keys without a valid report that are named

	maxNext  = 24 * time.Hour // longest time to the next report
	maxCount = 1 << 44        // largest number in a report, so that the sum over maxGateways does not overflow

	maxSensor = 1000 // degrees Celsius, or percent of a card's life
)

// A gateway is silent if it has not reported for silentAfter times the announced time.
const silentAfter = 3

// Fleet collects the reports of gateways. The zero value is empty. Its methods allow concurrent calls.
type Fleet struct {
	Site string // ignores the reports of other sites, unless it is ""
	// IsOnSite means that all reports are from the gateways of one site, whose names are unique. Their IDs are ignored.
	IsOnSite bool

	mu       sync.Mutex
	members  map[string]*member // by key
	invalid  map[string]*invalid
	bytes    int   // of the latest reports
	overflow int64 // records that a limit has excluded
	history  history
}

// member is the latest report of a gateway.
type member struct {
	report *api.Report
	bytes  int                // of the report
	seen   time.Time          // arrival of the latest record
	others map[string]absence // gateways that the report lists as away or left, by name
	share  share              // its part in the history

	// previous has the last report of the process before this one. If that process reports again, two gateways share the key.
	previous *member
	shared   bool
}

// absence is the state of a gateway in the reports of another one.
type absence struct {
	state string    // Dead or Left
	since time.Time // arrival of the first report with this state
}

// invalid counts the invalid records of a key since its last valid report.
type invalid struct {
	records int64
	latest  time.Time
	err     error

	isOfAnySite bool // the key of the records can't be read either
}

// Add adds a record of metadata.StatusStream: the key and value, and the time of its arrival. An empty
// value removes the gateway. Invalid records are counted, and named in the View.
func (f *Fleet) Add(key string, value []byte, at time.Time) {
	if f.Site != "" && !strings.HasPrefix(key, f.Site+"/") {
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
	case m == nil && r == nil: // a tombstone without a report takes no room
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
	f.bytes, m.bytes = bytes, len(value)
	if r == nil {
		f.history.clear(&m.share, at)
		delete(f.members, key)
		return
	}
	m.update(r, at)
	f.history.add(&m.share, r, at)
	for name, a := range m.others {
		if other := f.members[api.ReportKey(r.Site, name, r.ID)]; a.isNews(other) {
			f.history.clear(&other.share, at)
		}
	}
}

func (m *member) update(r *api.Report, at time.Time) {
	m.noteProcess(r)
	before := m.others
	m.report, m.seen, m.others = r, at, nil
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

// noteProcess keeps the latest report if r is from another process. Boots without a clock may have the same start time.
func (m *member) noteProcess(r *api.Report) {
	switch {
	case m.report == nil || r.Clock == "unset":
		m.previous, m.shared = nil, false
	case !r.Started.Equal(m.report.Started):
		m.shared = m.previous != nil && r.Started.Equal(m.previous.report.Started)
		m.previous = &member{report: m.report, seen: m.seen}
	}
}

// isNews reports whether the absent gateway m has not reported since. m may be nil.
func (a absence) isNews(m *member) bool { return m != nil && m.seen.Before(a.since) }

// AddInvalid counts a record of which not even the key can be read. place says where it is.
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
	if f.members == nil {
		f.members, f.invalid = map[string]*member{}, map[string]*invalid{}
	}
}

func (f *Fleet) countInvalid(key string, err error, at time.Time, isOfAnySite bool) {
	i := f.invalid[key]
	if i == nil && len(f.invalid) >= maxInvalid {
		f.overflow++
		return
	}
	if i == nil {
		i = &invalid{isOfAnySite: isOfAnySite}
		f.invalid[strings.Clone(key)] = i
	}
	i.records++
	i.latest, i.err = at, err
}

// parseReport returns the report in a record, or nil for a tombstone.
func (f *Fleet) parseReport(key string, value []byte) (*api.Report, error) {
	if len(value) == 0 {
		return nil, nil
	}
	if len(value) > api.MaxReportBytes {
		return nil, fmt.Errorf("a report of %s, at most %s are accepted", human.Bytes(int64(len(value))), human.Bytes(api.MaxReportBytes))
	}
	r := &api.Report{}
	err := json.Unmarshal(value, r) // a report of another version may have other types
	var other struct{ Version int }
	if err != nil && json.Unmarshal(value, &other) == nil {
		r.Version = other.Version
	}
	if r.Version != api.ReportVersion && r.Version != 0 {
		return nil, fmt.Errorf("a report of version %d, this program knows only version %d", r.Version, api.ReportVersion)
	}
	if err != nil {
		return nil, fmt.Errorf("no report: %w", err)
	}
	if f.IsOnSite {
		r.ID = ""
	}
	translateOldReport(value, r)
	limitLists(r)
	return r, checkReport(key, r)
}

// limitLists leaves out the ends of lists that are longer than a gateway makes them.
func limitLists(r *api.Report) {
	r.Streams = r.Streams[:min(len(r.Streams), api.MaxReportStreams)]
	r.SiteOnly = r.SiteOnly[:min(len(r.SiteOnly), api.MaxReportStreams)]
	r.Warnings = r.Warnings[:min(len(r.Warnings), api.MaxReportWarnings)]
	for i := range r.Warnings {
		w := &r.Warnings[i]
		w.About = w.About[:min(len(w.About), metadata.MaxMembers)]
		if w.Code.Rank() >= 0 {
			w.Warning = w.Code.Warning() // so that the reports share its texts
		}
	}
	r.Unreachable = r.Unreachable[:min(len(r.Unreachable), metadata.MaxMembers)]
	r.Left = r.Left[:min(len(r.Left), metadata.MaxMembers)]
}

// checkReport returns an error for values that no gateway reports.
func checkReport(key string, r *api.Report) error {
	if r.Site == "" || r.Gateway == "" || r.Key() != key {
		return fmt.Errorf("a report of %q under another key", r.Key())
	}
	if r.NextSeconds < 0 || r.NextSeconds > int(maxNext.Seconds()) {
		return fmt.Errorf("next_seconds is %d", r.NextSeconds)
	}
	var streams api.Backlog
	numbers := []int64{r.Backlog.Records, r.Backlog.Bytes, r.Devices, r.FreeBytes, int64(r.Leads), int64(r.UnderReplicated)}
	for _, s := range r.Streams {
		streams.Add(s.Backlog)
		numbers = append(numbers, s.Backlog.Records, s.Backlog.Bytes, streams.Records, streams.Bytes)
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
			return errors.New("the wear of the card, or a temperature, is too large")
		}
	}
	return nil
}

// View returns the state of the gateways of a site, or of all if site is "". now is a time of the clock that measures the arrivals.
// more has problems that are not in the reports.
func (f *Fleet) View(now time.Time, site string, more ...Problem) View {
	site = cmp.Or(f.Site, site)
	all := f.Gateways(now, site)
	return NewView(now, site, all, append(more, renameNamesakes(now, all), f.invalidReports(site), f.unread())...)
}

// Gateways returns the gateways of a site, or of all if site is "", in no order.
func (f *Fleet) Gateways(now time.Time, site string) []Gateway {
	f.mu.Lock()
	defer f.mu.Unlock()
	absent := f.absent()
	var all []Gateway
	if site == "" {
		all = make([]Gateway, 0, len(f.members))
	}
	for key, m := range f.members {
		if site != "" && m.report.Site != site {
			continue
		}
		all = append(all, m.gateway(now, absent[key]))
		if m.shared && !f.IsOnSite {
			all = append(all, m.previous.gateway(now, ""))
		}
	}
	return all
}

// gateway returns the state of m. absent is its state in the reports of others, or "".
func (m *member) gateway(now time.Time, absent string) Gateway {
	r := m.report
	g := Gateway{Site: r.Site, Name: r.Gateway, State: Alive, SeenSeconds: max(0, now.Sub(m.seen).Seconds()), Report: r}
	switch {
	case r.NextSeconds == 0:
		g.State = Left
	case absent != "":
		g.State = absent
	case g.SeenSeconds > float64(silentAfter*r.NextSeconds):
		g.State = Unresponsive
	}
	if g.State != Alive {
		g.Report = aged(r, g.SeenSeconds)
	}
	return g
}

// aged returns a copy of the last report of a gateway that reports no more. Its records still wait, and grow older.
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

// absent returns the states of the gateways that others of their site report as away or left, by key. Those
// that have reported since are alive: only the others can't reach them.
func (f *Fleet) absent() map[string]string {
	states := map[string]string{}
	for _, m := range f.members {
		for name, a := range m.others {
			if key := api.ReportKey(m.report.Site, name, m.report.ID); a.isNews(f.members[key]) && states[key] != Left {
				states[key] = a.state
			}
		}
	}
	return states
}

// invalidReports returns a problem with the invalid records of a site, or of all if site is "".
func (f *Fleet) invalidReports(site string) Problem {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := Problem{Warning: invalidReport}
	for key, i := range f.invalid {
		a := Affected{Since: i.latest, Detail: fmt.Sprintf("%s: %s", human.Plural(i.records, "record"), i.err)}
		if i.isOfAnySite {
			a.Detail = key + ": " + a.Detail
		} else {
			a.Site, a.Name, _ = strings.Cut(key, "/")
		}
		if site == "" || a.Site == site || i.isOfAnySite {
			p.Gateways = append(p.Gateways, a)
		}
	}
	return p
}

// unread returns a problem with the records beyond the limits. It has no entry without any.
func (f *Fleet) unread() Problem {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := Problem{Warning: unreadReports}
	if f.overflow > 0 {
		p.Gateways = []Affected{{Detail: fmt.Sprintf("%s beyond the limits: %s gateways, %d of them invalid, with %s of reports",
			human.Plural(f.overflow, "record"), human.Count(maxGateways), maxInvalid, human.Bytes(int64(maxReports)))}}
	}
	return p
}

// History returns the day before now of a site, or of all if site is "".
func (f *Fleet) History(now time.Time, site string) History {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.history.read(now, site)
}
