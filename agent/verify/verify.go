// Package verify checks that Kafka has every record that the sites have drained, once and in order. Start with [Run].
//
// Each record's ID names its log, its branch and its offset (see package record), so gaps, duplicates and swaps
// show in the records themselves. The gateways' reports add a [status.Ledger] for each log: how far it is drained,
// to which topics, and what was left out.
//
//	read.go     reads the topics
//	logs.go     tracks each branch's offsets, as a list of gaps (offsets.go)
//	judge.go    decides whether a gap is missing, discarded or unknown
//
// # Decisions
//
//   - Reports are read before the topics' end offsets, so everything that they call drained must be found.
//   - What a site doubts is unknown here too, so a result is never complete beyond the time that `cistern fleet` shows.
//   - A gap is missing only with proof. If a site, retention or compaction may explain it, it is unknown.
//   - Only the record before a time range shows that nothing is missing at its start. So a topic is read further
//     back until each of its logs has one. The cost is that a single slow log can make that a long way.
//   - Kafka searches by timestamp, which may be a device's claim. That only decides where reading starts: each record is
//     judged by its time of arrival, and reading goes back further until the search can't have skipped any.
//   - Any writer of the topics can forge IDs and reports. So no step for one record, gap or branch may visit all
//     branches, accounts or findings. It may visit a list of spans or a ledger, because their lengths are limited.
package verify

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/bridge/kafka"
	"cistern/gossip/base/human"
)

// Config configures Run.
type Config struct {
	Kafka        kafka.Config
	Fleet        *fleet.View // of all sites; it must be read before Run is called
	History      History     // of the same reports
	Site         string      // "" for all sites
	Since, Until time.Time   // select records by their time of arrival; zero means no limit, and Until is exclusive

	Progress func(read, total int64) // counts Kafka offsets; total may grow. It may be nil
}

// Outcome summarizes a Result or a Site.
type Outcome string

// Values of Outcome.
const (
	Complete Outcome = "complete" // up to Config.Until or, without one, up to each site's time
	Unproven Outcome = "unknown"  // no fault was found, but something can't be known, or has yet to arrive
	Faulty   Outcome = "faulty"   // records are missing, duplicated or out of order
)

func (o Outcome) worse(other Outcome) Outcome {
	if o == Complete || other == Faulty {
		return other
	}
	return o
}

// Result is the output of `cistern verify --json`.
type Result struct {
	Outcome Outcome   `json:"outcome"`
	Time    time.Time `json:"time"`  // when the reports were read
	Sites   []*Site   `json:"sites"` // sorted by name
	// Unread says why whole sites or gateways may be absent from the result.
	Unread []string `json:"unread,omitempty"`
}

// Site is the result for one site. The numbers count records.
type Site struct {
	Name       string  `json:"name"` // "" for records that name no site, of logs that no report lists
	Outcome    Outcome `json:"outcome"`
	Records    int64   `json:"records"` // distinct ones in Kafka
	Missing    int64   `json:"missing"`
	Duplicates int64   `json:"duplicates"` // not counting those of a replay
	OutOfOrder int64   `json:"out_of_order"`
	Discarded  int64   `json:"discarded"`
	Replayed   int64   `json:"replayed"`
	fleet.Completeness
	Findings []Finding `json:"findings"`

	unknowns           map[[2]string]int // the indexes of the findings that addUnknown has added, by log and reason
	deletedDeadLetters int64             // those that no finding has been attributed to yet
}

// Kind is the kind of a Finding.
type Kind string

// Values of Kind.
const (
	Missing    Kind = "missing"
	Duplicated Kind = "duplicated"
	OutOfOrder Kind = "out of order"
	Discarded  Kind = "discarded"
	Unknown    Kind = "unknown"
)

// Finding concerns some records of a log or, if Records is 0, the whole log or site.
type Finding struct {
	Kind    Kind   `json:"kind"`
	Log     string `json:"log,omitempty"`
	First   int64  `json:"first_offset"`
	Last    int64  `json:"last_offset"`
	Records int64  `json:"records"` // may be only some of those offsets
	// Since and Until are the times of the first and last record. For absent records they are those of their
	// neighbors, or zero if there is none.
	Since   time.Time `json:"since,omitzero"`
	Until   time.Time `json:"until,omitzero"`
	Reason  string    `json:"reason,omitempty"`
	Warning api.Code  `json:"warning,omitempty"` // for a doubt of the site, the warning that says how to end it
	Command string    `json:"command,omitempty"` // sends the records again, if run at the site
}

// verifier holds the state of Run. Times are in Unix milliseconds.
type verifier struct {
	Config
	since, until int64
	client       *kafka.Client
	sites        map[string]*Site
	topics       map[string]*topic
	logs         map[string]*log
	accounts     map[accountID]*account
	branches     map[string]*branch // by ID prefix
	read, total  int64              // see Config.Progress

	// The order of records shows only within a pass. If backdated ones in the time range turn up while reading further
	// back, the range is split between passes, and has to be read again.
	isReadingBack, isRangeSplit bool
}

// Run reads the topics that the reports name. It returns an error, usually from [fleet.Explain], if Kafka can't be
// read. A topic that is deleted or forbidden is a finding instead.
func Run(ctx context.Context, c Config) (*Result, error) {
	v := newVerifier(c)
	v.client = kafka.New(c.Kafka)
	defer v.client.Close()
	if err := v.search(ctx); err != nil {
		return nil, err
	}
	if !v.isRangeSplit {
		return v.result(), nil
	}
	again := newVerifier(c)
	if err := again.reread(ctx, v); err != nil {
		return nil, err
	}
	return again.result(), nil
}

// search reads each topic as far back as it takes.
func (v *verifier) search(ctx context.Context) error {
	topics := slices.Collect(maps.Values(v.topics))
	for _, t := range topics {
		if err := v.describe(ctx, t); err != nil {
			return err
		}
	}
	for margin := time.Minute.Milliseconds(); len(topics) > 0; margin *= 8 {
		if err := v.readBackTo(ctx, topics, max(v.since, margin)-margin); err != nil {
			return err
		}
		v.isReadingBack = true
		topics = v.topicsToReadFurther()
	}
	return nil
}

// reread reads what an earlier verifier has read, in one pass for each partition.
func (v *verifier) reread(ctx context.Context, earlier *verifier) error {
	v.client = earlier.client
	v.read = earlier.read
	v.total = earlier.total
	for name, t := range v.topics {
		if err := v.describe(ctx, t); err != nil {
			return err
		}
		if err := v.readBackTo(ctx, []*topic{t}, max(0, earlier.topics[name].horizon)); err != nil {
			return err
		}
	}
	return nil
}

func newVerifier(c Config) *verifier {
	v := &verifier{Config: c, since: math.MinInt64, until: math.MaxInt64,
		sites: map[string]*Site{}, topics: map[string]*topic{}, logs: map[string]*log{},
		accounts: map[accountID]*account{}, branches: map[string]*branch{}}
	if !c.Since.IsZero() {
		v.since = c.Since.UnixMilli()
	}
	if !c.Until.IsZero() {
		v.until = c.Until.UnixMilli()
	}
	for i := range c.Fleet.Sites {
		s := &c.Fleet.Sites[i]
		v.site(cmp.Or(s.SharedName, s.Name)).Completeness = s.Completeness // records have no suffix
	}
	for i := range c.Fleet.Gateways {
		v.addReport(c.Fleet.Gateways[i].Report)
	}
	for id, listed := range c.History {
		v.log(id.log).branch(id.name).listing = listed
	}
	for _, l := range v.logs {
		l.index()
	}
	return v
}

func (v *verifier) isSelected(site string) bool { return v.Site == "" || v.Site == site }

func (v *verifier) site(name string) *Site {
	if v.sites[name] == nil {
		v.sites[name] = &Site{Name: name, Findings: []Finding{}, Completeness: fleet.Completeness{Note: "no reports"}, unknowns: map[[2]string]int{}}
	}
	return v.sites[name]
}

func (v *verifier) addReport(r *api.Report) {
	s := v.site(r.Site)
	d := &r.Delivery
	s.deletedDeadLetters += d.DeletedDeadLetters
	if d.MoreLogs > 0 {
		s.addUnknown("", fmt.Sprintf("the report of %s has no space for %s", r.Gateway, human.Plural(d.MoreLogs, "more log")))
	}
	for i := range d.Logs {
		ledger := &d.Logs[i]
		v.addLedger(r, ledger)
		for _, to := range ledger.Destinations {
			if v.isSelected(r.Site) && v.topics[to.Topic] == nil {
				v.topics[to.Topic] = &topic{name: to.Topic}
			}
		}
	}
}

func (v *verifier) result() *Result {
	for _, name := range slices.Sorted(maps.Keys(v.logs)) {
		v.judge(v.logs[name])
	}
	r := &Result{Outcome: Complete, Time: v.Fleet.Time, Sites: []*Site{}, Unread: v.Fleet.Unread(v.Site)}
	if len(v.History) >= maxBranches {
		r.Unread = append(r.Unread, fmt.Sprintf("The reports list more than the %s leader epochs that can be checked", human.Count(maxBranches)))
	}
	if len(r.Unread) > 0 {
		r.Outcome = Unproven
	}
	for _, name := range slices.Sorted(maps.Keys(v.sites)) {
		if v.isSelected(name) {
			s := v.sites[name]
			s.summarize(v.Since, v.Until)
			r.Sites = append(r.Sites, s)
			r.Outcome = r.Outcome.worse(s.Outcome)
		}
	}
	return r
}

// addUnknown adds a finding about a whole log, or about the site if log is "", unless the site has it. The result is valid
// until the next finding is added.
func (s *Site) addUnknown(log, reason string) *Finding {
	key := [2]string{log, reason}
	if _, isKnown := s.unknowns[key]; !isKnown {
		s.unknowns[key] = len(s.Findings)
		s.Findings = append(s.Findings, Finding{Kind: Unknown, Log: log, Reason: reason})
	}
	return &s.Findings[s.unknowns[key]]
}

// addDoubts adds a finding for each of the site's doubts that may concern records before until, and reports whether
// there is any. Such records may leave no gap. UpTo already allows for them.
func (s *Site) addDoubts(until time.Time) (isInDoubt bool) {
	for _, d := range s.Doubts {
		if until.IsZero() || d.Since.Before(until) {
			isInDoubt = true
			s.Findings = append(s.Findings, Finding{Kind: Unknown, Since: d.Since, Reason: d.Detail, Warning: d.Code()})
		}
	}
	return isInDoubt
}

// holdBack makes sure that the site is not called complete beyond t, or at all if t is zero.
func (s *Site) holdBack(t time.Time, note string) {
	if t.Before(s.UpTo) {
		s.UpTo = t
		s.Note = note
	}
}

// summarize sorts the findings by their importance, and derives the totals and the outcome from them.
func (s *Site) summarize(since, until time.Time) {
	if slices.ContainsFunc(s.Findings, func(f Finding) bool { return f.Kind == Unknown }) {
		s.holdBack(time.Time{}, "")
	}
	isInDoubt := s.addDoubts(until)
	sorted := make([]Finding, 0, len(s.Findings))
	for _, kind := range []Kind{Missing, Duplicated, OutOfOrder, Unknown, Discarded} {
		for _, f := range s.Findings {
			if f.Kind == kind {
				sorted = append(sorted, f)
			}
		}
	}
	s.Findings = sorted
	for _, f := range s.Findings {
		switch f.Kind {
		case Missing:
			s.Missing = sum(s.Missing, f.Records)
			s.holdBack(f.Since, "gap")
		case Duplicated:
			s.Duplicates += f.Records
		case OutOfOrder:
			s.OutOfOrder += f.Records
		case Discarded:
			s.Discarded = sum(s.Discarded, f.Records)
		}
	}
	switch {
	case max(s.Missing, s.Duplicates, s.OutOfOrder) > 0:
		s.Outcome = Faulty
	case isInDoubt || !s.UpTo.After(since) || s.UpTo.Before(until):
		s.Outcome = Unproven
		if s.Note == "" && !s.UpTo.IsZero() {
			s.Note = "not yet the whole range"
		}
	default:
		s.Outcome = Complete
	}
	if !until.IsZero() {
		s.holdBack(until, "") // later records were not checked
	}
}
