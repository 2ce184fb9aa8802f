package verify

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/bridge/kafka"
	"cistern/bridge/record"
	"cistern/bridge/status"
)

const testLog = "mqtt/0/5f0c2a91d3e4"

// epoch is the time of offset 0. Each later record is a minute newer.
var epoch = time.Now().Add(-100 * time.Hour).Truncate(time.Hour)

func timeOf(offset int64) time.Time { return epoch.Add(time.Duration(offset) * time.Minute) }

func branchName(letter byte) string { return record.BranchName(1, int64(letter)) }

// parseRange parses "a10-19" or "a10": offsets of the branch a.
func parseRange(text string) status.Branch {
	var first, last int64
	if n, _ := fmt.Sscanf(text[1:], "%d-%d", &first, &last); n == 1 {
		last = first
	}
	return status.Branch{Name: branchName(text[0]), From: first, To: last + 1}
}

func newRecord(branch string, offset int64) *kgo.Record {
	return &kgo.Record{Key: []byte("k"), Timestamp: timeOf(offset), Headers: []kgo.RecordHeader{
		{Key: record.HeaderSite, Value: []byte("plant")}, {Key: record.HeaderID, Value: record.AppendID(nil, testLog+"/"+branch, offset)}}}
}

// parseRecords parses ranges. Those that start with + come from a replay. "@N" at the end gives them the time of offset N.
func parseRecords(text string) (all []*kgo.Record) {
	for field := range strings.FieldsSeq(text) {
		field, isReplayed := strings.CutPrefix(field, "+")
		field, dated, _ := strings.Cut(field, "@")
		b := parseRange(field)
		for offset := b.From; offset < b.To; offset++ {
			r := newRecord(b.Name, offset)
			if n, err := strconv.ParseInt(dated, 10, 64); err == nil {
				r.Timestamp = timeOf(n)
			}
			if isReplayed {
				r.Headers = append(r.Headers, kgo.RecordHeader{Key: record.HeaderReplayed})
			}
			all = append(all, r)
		}
	}
	return all
}

// drained returns the ledger of a log whose ranges went to the topic "new".
func drained(ranges string, edits ...func(*status.Ledger)) status.Ledger {
	l := status.Ledger{Log: testLog, Destinations: []status.Destination{{Topic: "new"}}}
	for field := range strings.FieldsSeq(ranges) {
		l.Branches = slices.Insert(l.Branches, 0, parseRange(field))
	}
	l.Drained = l.Branches[0].To
	l.Last = timeOf(l.Drained - 1)
	for _, edit := range edits {
		edit(&l)
	}
	return l
}

func omitted(reason status.OmissionReason, from, to, records int64) func(*status.Ledger) {
	return func(l *status.Ledger) {
		l.Omissions = append(l.Omissions, status.Omission{Reason: reason, From: from, To: to, Records: records})
	}
}

func liveFirst(l *status.Ledger)    { l.Destinations[0].LiveFirst = true }
func noBranches(l *status.Ledger)   { l.Branches = nil }
func otherCluster(l *status.Ledger) { l.Destinations = nil }

func movedAt(offset int64) func(*status.Ledger) {
	return func(l *status.Ledger) {
		l.Destinations = []status.Destination{{Topic: "old", To: offset}, {Topic: "new", From: offset}}
	}
}

// configFor returns a fleet with one standalone gateway for each ledger.
func configFor(t *testing.T, d api.Delivery, ledgers ...status.Ledger) Config {
	history := History{}
	var f fleet.Fleet
	now := time.Now()
	for i, l := range ledgers {
		d.DrainedUpTo, d.Logs = now, []status.Ledger{l}
		r := api.Report{Version: api.ReportVersion, Site: "plant", Gateway: fmt.Sprint("g", i), ID: fmt.Sprint(i), Time: now, NextSeconds: 60, Delivery: d}
		value, err := json.Marshal(r)
		must(t, err)
		f.Add(r.Key(), value, now)
		history.Add(&r)
	}
	return Config{Fleet: new(f.View(now, "")), History: history}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// scenario is the content of two topics, and what the site says about it.
type scenario struct {
	new, old     string // for parseRecords; a topic without records does not exist
	deleted      int64  // retention has deleted this many records of the topic "new"
	isCompacted  bool
	ledger       status.Ledger
	superseded   status.Ledger
	clones       []status.Ledger
	delivery     api.Delivery
	since, until int64                             // for timeOf; 0 means no limit
	change       func(r *kgo.Record, position int) // edits each record before it is produced; may be nil

	want    string
	maxRead int64 // 0 means any number
}

// startKafka returns a cluster with the scenario's topics.
func (s *scenario) startKafka(t *testing.T) kafka.Config {
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1))
	must(t, err)
	t.Cleanup(cluster.Close)
	client, err := kgo.NewClient(kgo.SeedBrokers(cluster.ListenAddrs()...), kgo.ProducerBatchMaxBytes(512))
	must(t, err)
	defer client.Close()
	admin, configs := kadm.NewClient(client), map[string]*string{}
	if s.isCompacted {
		configs["cleanup.policy"] = new("compact")
	}
	for topic, text := range map[string]string{"new": s.new, "old": s.old} {
		if text == "" {
			continue
		}
		_, err := admin.CreateTopic(t.Context(), 1, 1, configs, topic)
		must(t, err)
		foreign := &kgo.Record{Key: []byte("k"), Timestamp: epoch, Headers: []kgo.RecordHeader{{Key: record.HeaderID, Value: []byte("other/7")}}}
		records := parseRecords(text)
		for i := 0; s.change != nil && i < len(records); i++ {
			s.change(records[i], i)
		}
		records = append(records, foreign)
		for _, r := range records {
			r.Topic = topic
		}
		must(t, client.ProduceSync(t.Context(), records...).FirstErr())
	}
	if s.deleted > 0 {
		_, err := admin.DeleteRecords(t.Context(), kadm.Offsets{"new": {0: {Topic: "new", At: s.deleted}}})
		must(t, err)
	}
	return kafka.Config{Brokers: cluster.ListenAddrs()}
}

func (s *scenario) run(t *testing.T) (_ *Result, read int64) {
	c := configFor(t, s.delivery, append(s.clones, s.ledger)...)
	c.History.Add(&api.Report{Delivery: api.Delivery{Logs: []status.Ledger{s.superseded}}})
	c.Kafka, c.Progress = s.startKafka(t), func(n, _ int64) { read = n }
	if s.since > 0 {
		c.Since = timeOf(s.since)
	}
	if s.until > 0 {
		c.Until = timeOf(s.until)
	}
	result, err := Run(t.Context(), c)
	must(t, err)
	return result, read
}

func summary(r *Result) string {
	text := string(r.Outcome)
	for _, s := range r.Sites {
		text += fmt.Sprint(" ", s.Records)
		for _, f := range s.Findings {
			text += ", " + string(f.Kind)
			if f.Records > 0 {
				text += fmt.Sprintf(" %d in %d-%d", f.Records, f.First, f.Last)
			}
		}
	}
	return text
}

func TestScenarios(t *testing.T) {
	one, two := drained("a0-99"), drained("a0-49 b50-99")
	rejected := drained("a0-99", omitted(status.OmittedDeadLettered, 5, 6, 1))
	filtered := drained("a0-99", omitted(status.OmittedSkipped, 10, 40, 3))
	for name, s := range map[string]scenario{
		"all there":                {new: "a0-49 b50-120", ledger: two, want: "complete 121"},
		"gap":                      {new: "a0-9 a15-99", ledger: one, want: "faulty 95, missing 5 in 10-14"},
		"head":                     {new: "a3-99", ledger: one, want: "faulty 97, missing 3 in 0-2"},
		"tail":                     {new: "a0-89", ledger: one, want: "faulty 90, missing 10 in 90-99"},
		"tail without branches":    {new: "a0-89", ledger: drained("a0-99", noBranches), want: "faulty 90, missing 10 in 90-99"},
		"whole log, expired":       {ledger: drained("a100-99"), want: "faulty 0, missing 100 in 0-99"},
		"whole log":                {ledger: two, want: "faulty 0, missing 100 in 0-99"},
		"gap at an election":       {new: "a0-44 b55-99", ledger: two, want: "faulty 90, missing 10 in 45-54"},
		"whole unlisted branch":    {new: "a0-19 c50-99", ledger: drained("c50-99"), want: "faulty 70, missing 30 in 20-49"},
		"duplicates":               {new: "a0-50 a48-99", ledger: one, want: "faulty 100, duplicated 3 in 48-50"},
		"swap":                     {new: "a0-9 a11 a10 a12-99", ledger: one, want: "faulty 100, out of order 1 in 10-10"},
		"swap at an election":      {new: "a0-48 b50 a49 b51-99", ledger: two, want: "faulty 100, out of order 1 in 49-49"},
		"gap after the report":     {new: "a0-104 a110", ledger: one, want: "unknown 106, unknown 5 in 105-109"},
		"replay fills a gap":       {new: "a0-44 b55-99 +a40-49 +b50-60", ledger: two, want: "complete 100"},
		"replay fills a part":      {new: "a0-9 a15-99 +a11-14", ledger: one, want: "faulty 99, missing 1 in 10-10"},
		"replay to a new topic":    {old: "a0-49", new: "a50-99 +a0-49", ledger: drained("a0-99", movedAt(50)), want: "complete 100"},
		"in both topics":           {old: "a0-50", new: "a50-99", ledger: drained("a0-99", movedAt(50)), want: "faulty 100, duplicated 1 in 50-50"},
		"former topic deleted":     {new: "a52-99", ledger: drained("a0-99", movedAt(50)), want: "faulty 48, missing 2 in 50-51, unknown 50 in 0-49"},
		"live_first backlog":       {new: "a0-9 a200-209 a10-99", ledger: drained("a0-99", liveFirst), want: "complete 110"},
		"live_first gap":           {new: "a90-99 a0-79", ledger: drained("a0-99", liveFirst), want: "faulty 90, missing 10 in 80-89"},
		"live_first, retention":    {new: "a50-54 a0-49 a55-99", deleted: 5, ledger: drained("a0-99", liveFirst), want: "unknown 95, unknown 5 in 50-54"},
		"retention":                {new: "a0-99", deleted: 20, ledger: one, want: "unknown 80, unknown 20 in 0-19"},
		"gap after retention":      {new: "a0-29 a31-99", deleted: 20, since: 25, ledger: one, want: "faulty 74, missing 1 in 30-30"},
		"retention, then retry":    {new: "a0-4 a6-49 a5 a50-99", deleted: 49, ledger: rejected, want: "unknown 51, unknown 5 in 0-4, unknown 44 in 6-49"},
		"compacted":                {new: "a0-99", isCompacted: true, ledger: one, want: "unknown 100, unknown"},
		"more than was skipped":    {new: "a0-9 a21-99", ledger: drained("a0-99", omitted(status.OmittedSkipped, 10, 20, 10)), want: "faulty 89, missing 1 in 20-20, discarded 10 in 10-19"},
		"filtered":                 {new: "a0-9 a11-19 a22-99", ledger: filtered, want: "complete 97, discarded 3 in 10-21"},
		"gap among the filtered":   {new: "a0-9 a11-19 a22-29 a31-99", since: 28, ledger: filtered, want: "faulty 71, missing 1 in 10-30, discarded 3 in 10-30"},
		"lost on disk":             {new: "a0-9 a20-99", ledger: drained("a0-99", omitted(status.OmittedLost, 10, 20, 10)), want: "faulty 90, missing 10 in 10-19"},
		"dead letter vanished":     {new: "a0-4 a6-99", ledger: rejected, want: "unknown 99, unknown 1 in 5-5"},
		"dead letter deleted":      {new: "a0-4 a6-99", ledger: rejected, delivery: api.Delivery{DeletedDeadLetters: 1}, want: "complete 99, discarded 1 in 5-5"},
		"dead letter retried":      {new: "a0-4 a6-99 a5", ledger: rejected, want: "complete 100"},
		"restored":                 {new: "a0-79 b50-99", superseded: drained("a0-79"), ledger: two, want: "complete 130"},
		"restored, hidden gap":     {new: "a0-79 b55-99 +a50-54", superseded: drained("a0-79"), ledger: two, want: "faulty 125, missing 5 in 50-54"},
		"restored long ago":        {new: "a0-79 b55-99", superseded: drained("a0-79"), ledger: drained("b70-99"), want: "unknown 125, unknown"},
		"restored, hidden tail":    {new: "a0-199 b50-89", superseded: drained("a0-199"), ledger: drained("b100-99"), since: 60, want: "faulty 170, missing 10 in 90-99"},
		"clone's tail":             {new: "a0-49 b50-99 c50-59", ledger: two, clones: []status.Ledger{drained("a0-49 c50-69")}, want: "faulty 110, missing 10 in 60-69"},
		"restored, no old report":  {new: "a0-79 b50-99", ledger: two, want: "unknown 130, unknown"},
		"restored, old tail lost":  {new: "a0-74 b50-99", superseded: drained("a0-79"), ledger: two, want: "unknown 125, unknown 5 in 75-79"},
		"skip undone, then a gap":  {new: "a0-9 a11-19 a22-29 a31-99 +a10 +a20-21", ledger: filtered, want: "unknown 99, unknown 1 in 30-30"},
		"skip partly undone":       {new: "a0-9 a11-19 a22-99 +a10", ledger: filtered, want: "complete 98, discarded 2 in 20-21"},
		"backdated neighbors":      {new: "a0-59 a60@1 a70@1 a71-99", since: 50, ledger: one, want: "faulty 39, missing 9 in 61-69"},
		"postdated neighbors":      {new: "a0-9 a10@500 a20@500 a21-99", until: 50, ledger: one, want: "faulty 39, missing 9 in 11-19"},
		"postdated, then the tail": {new: "a0-9 a10@500", until: 50, ledger: one, want: "faulty 10, missing 89 in 11-99"},
		"tail sent elsewhere":      {new: "a0-49 b50-99", ledger: two, clones: []status.Ledger{drained("a0-59", otherCluster)}, want: "unknown 100, unknown 10 in 50-59"},
		"faults out of range":      {new: "a0-9 a15-20 a20-79 a85-89", since: 30, until: 70, ledger: one, want: "complete 40"},
		"gap across the start":     {new: "a0-9 a60-99", since: 50, ledger: one, want: "faulty 40, missing 50 in 10-59"},
		"reads only its range":     {new: "a0-999", since: 900, ledger: drained("a0-999"), want: "complete 100", maxRead: 110},
		"idle since":               {new: "a0-99", since: 500, ledger: one, want: "complete 0", maxRead: 1},
		"lost since":               {new: "a0-9", since: 50, ledger: one, want: "faulty 0, missing 90 in 10-99"},
		"until not reached":        {new: "a0-99", until: 1e6, ledger: one, want: "unknown 100"},
		"report is cut short":      {new: "a0-99", ledger: one, delivery: api.Delivery{MoreLogs: 1}, want: "unknown 100, unknown"},
		"only a stale ledger":      {new: "a0-99", until: 200, ledger: drained("a0-99", func(l *status.Ledger) { l.Stale = true }), want: "unknown 100"},
		"hostile log name":         {ledger: drained("a0", func(l *status.Ledger) { l.Log = "x; reboot" }), want: "unknown"},
		"unreported log":           {new: "a0-99", ledger: status.Ledger{Log: "other/0/5f0c2a91d3e4", Destinations: one.Destinations}, want: "unknown 100, unknown"},
		"sent without ids":         {new: "a0-9", ledger: drained("a0-99", func(l *status.Ledger) { l.Destinations[0].WithoutIDs = true }), want: "unknown 10, unknown 90 in 10-99"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			result, read := s.run(t)
			if got := summary(result); got != s.want {
				t.Errorf("got %q, want %q", got, s.want)
			}
			if s.maxRead > 0 && read > s.maxRead {
				t.Errorf("%d records were read, want at most %d", read, s.maxRead)
			}
		})
	}
}

func TestGapHasTimesAndCommand(t *testing.T) {
	result, _ := (&scenario{new: "a0-44 b55-99", ledger: drained("a0-49 b50-99")}).run(t)
	s := result.Sites[0]
	want := Finding{Kind: Missing, Log: testLog, First: 45, Last: 54, Records: 10, Since: timeOf(44).UTC(), Until: timeOf(55).UTC(),
		Command: "cistern drain replay --records " + testLog + ":45-54"}
	if !slices.Equal(s.Findings, []Finding{want}) || !s.UpTo.Equal(want.Since) {
		t.Errorf("got %+v, complete up to %s; want %+v, complete up to its start", s.Findings, s.UpTo, want)
	}
}

// TestCountsAreExactWithBoundedMemory plants far more faults than there are spans to hold them.
func TestCountsAreExactWithBoundedMemory(t *testing.T) {
	for seed := range uint64(10) {
		const records = 20_000
		rng := rand.New(rand.NewPCG(seed, 0))
		v := newVerifier(configFor(t, api.Delivery{}, drained(fmt.Sprint("a0-", records-1))))
		p := &pass{topic: v.topics["new"], highest: map[string]*int64{}}
		var missing, duplicates, swaps int64
		for at := int64(0); at < records; at += 2 {
			offsets := []int64{at, at + 1}
			switch rng.IntN(4 << seed) {
			case 0:
				offsets, missing = offsets[1:], missing+1
			case 1:
				offsets, duplicates = append(offsets, at), duplicates+1
			case 2:
				offsets, swaps = []int64{at + 1, at}, swaps+1
			}
			for _, offset := range offsets {
				v.add(p, newRecord(branchName('a'), offset))
			}
		}
		s := v.result().Sites[0]
		got, want := []int64{s.Records, s.Missing, s.Duplicates, s.OutOfOrder}, []int64{records - missing, missing, duplicates, swaps}
		if !slices.Equal(got, want) || len(s.Findings) > 3*maxSpans {
			t.Errorf("seed %d: got %v in %d findings, want %v", seed, got, len(s.Findings), want)
		}
	}
}

// Without the permission to describe a topic's settings, only its offsets show that it is compacted.
func TestCompactionShowsInOffsets(t *testing.T) {
	v := newVerifier(configFor(t, api.Delivery{}, drained("a0-2")))
	records := parseRecords("a0 a2")
	records[1].Offset = 2
	v.addFetched(&pass{topic: v.topics["new"], end: 3, highest: map[string]*int64{}}, &kgo.FetchPartition{Records: records})
	if got, want := summary(v.result()), "unknown 2, unknown, unknown 1 in 1-1"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
