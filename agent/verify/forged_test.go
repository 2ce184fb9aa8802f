package verify

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/bridge/kafka"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/segstore/batch"
)

func forgedLog(i int64) string    { return fmt.Sprintf("mqtt/0/%012x", i) }
func forgedBranch(i int64) string { return record.BranchName(2, i) }

func forgedRecord(site, log, branch string, offset int64) *kgo.Record {
	return &kgo.Record{Key: []byte("k"), Timestamp: epoch, Headers: []kgo.RecordHeader{
		{Key: record.HeaderSite, Value: []byte(site)}, {Key: record.HeaderID, Value: record.AppendID(nil, log+"/"+branch, offset)}}}
}

// withForgedReports returns the config of a site that has drained a0-99, with n more reports. It bypasses their JSON,
// which would take most of the time.
func withForgedReports(t *testing.T, n int64, forge func(i int64, r *api.Report, l *status.Ledger)) Config {
	c := configFor(t, api.Delivery{}, drained("a0-99"))
	for i := range n {
		g := c.Fleet.Gateways[0]
		g.Report = &api.Report{Site: "plant", ID: "forged", Delivery: api.Delivery{Logs: []status.Ledger{drained("a0-99")}}}
		forge(i, g.Report, &g.Report.Delivery.Logs[0])
		c.Fleet.Gateways = append(c.Fleet.Gateways, g)
		c.History.Add(g.Report)
	}
	return c
}

// TestForgeriesTakeLinearTime has no clock. Each case takes under a second, but from a minute to beyond the timeout of
// go test if a step for one branch, gap or record visits all of them.
func TestForgeriesTakeLinearTime(t *testing.T) {
	const n = 50_000
	ownBranch := func(offset func(i int64) int64) func(int64) *kgo.Record {
		return func(i int64) *kgo.Record { return forgedRecord("plant", testLog, forgedBranch(i), offset(i)) }
	}
	scattered := func(i int64) int64 { return 10*n + 2*(i*7919%n) }
	for name, test := range map[string]struct {
		record func(i int64) *kgo.Record
		report func(i int64, r *api.Report, l *status.Ledger)
	}{
		"branches at one offset":     {record: ownBranch(func(int64) int64 { return 0 })},
		"branches with gaps between": {record: ownBranch(scattered)},
		"branches with huge offsets": {record: ownBranch(func(i int64) int64 { return 1<<62 - 1 - 2*i })},
		"branches with gaps inside":  {record: func(i int64) *kgo.Record { return forgedRecord("plant", testLog, forgedBranch(i/2), 200+i%2*9) }},
		"logs":                       {record: func(i int64) *kgo.Record { return forgedRecord("plant", forgedLog(i), forgedBranch(0), 0) }},
		"sites":                      {record: func(i int64) *kgo.Record { return forgedRecord(fmt.Sprint(i), forgedLog(i), forgedBranch(0), 0) }},
		"late records in many copies": {
			record: func(i int64) *kgo.Record { return newRecord(branchName('a'), scattered(i)) },
			report: func(i int64, r *api.Report, _ *status.Ledger) { r.ID = fmt.Sprint(i) },
		},
		"unlisted branches in many copies": {
			record: ownBranch(scattered),
			report: func(i int64, r *api.Report, _ *status.Ledger) { r.Site = fmt.Sprint(i) },
		},
		"one copy with many branches": {report: func(i int64, _ *api.Report, l *status.Ledger) {
			l.Branches = []status.Branch{{Name: forgedBranch(i), From: scattered(i), To: scattered(i) + 1}}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			reports := int64(0)
			if test.report != nil {
				reports = n
			}
			v := newVerifier(withForgedReports(t, reports, test.report))
			p := &pass{topic: v.topics["new"], highest: map[string]*int64{}}
			for _, r := range parseRecords("a0-9 a11-99") {
				v.add(p, r)
			}
			for i := int64(0); i < n && test.record != nil; i++ {
				v.add(p, test.record(i))
			}
			v.topicsToReadFurther()
			missing := int64(0)
			for _, s := range v.result().Sites {
				missing += s.Missing
			}
			if missing == 0 {
				t.Error("the real gap is not reported")
			}
		})
	}
}

func TestCountsDoNotOverflow(t *testing.T) {
	huge := Finding{Kind: Missing, Records: 1 << 62}
	s := Site{Findings: []Finding{huge, huge, huge, huge, {Kind: Duplicated, Records: 1}}}
	s.summarize(time.Time{}, time.Time{})
	if s.Missing != math.MaxInt64 || s.Outcome != Faulty {
		t.Errorf("got %d missing records and the outcome %s, want the largest number and faulty", s.Missing, s.Outcome)
	}
}

func TestLongNamesAreNotKept(t *testing.T) {
	long := strings.Repeat("x", 100_000)
	v := newVerifier(configFor(t, api.Delivery{}, drained("a0")))
	p := &pass{topic: v.topics["new"], highest: map[string]*int64{}}
	v.add(p, forgedRecord("plant", long+testLog, forgedBranch(0), 0))
	v.add(p, forgedRecord(long, forgedLog(0), forgedBranch(0), 0))
	if len(v.branches) != 1 {
		t.Errorf("got %d branches, want only the one with a possible ID", len(v.branches))
	}
	for _, s := range v.result().Sites {
		if len(s.Name) > api.MaxNameBytes {
			t.Errorf("a site's name has %d bytes", len(s.Name))
		}
	}
}

// Forged reports that fill the history must not hide what a later one says.
func TestFullHistoryIsNotComplete(t *testing.T) {
	defer func(before int) { maxBranches = before }(maxBranches)
	maxBranches = 2
	c := configFor(t, api.Delivery{}, drained("a0-99"))
	for _, l := range []status.Ledger{drained("b0", func(l *status.Ledger) { l.Log = forgedLog(0) }), drained("c100-199")} {
		c.History.Add(&api.Report{Delivery: api.Delivery{Logs: []status.Ledger{l}}})
	}
	v := newVerifier(c)
	p := &pass{topic: v.topics["new"], highest: map[string]*int64{}}
	for _, r := range parseRecords("a0-99") {
		v.add(p, r)
	}
	if r := v.result(); r.Outcome != Unproven || len(r.Unread) != 1 {
		t.Errorf("got the outcome %s because of %q, want unknown with a reason", r.Outcome, r.Unread)
	}
}

// All of the batches fit into one response.
func TestDecompressionIsBounded(t *testing.T) {
	const records, size = 24, batch.MaxDecodedBytes / 4
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(2, "new"))
	must(t, err)
	defer cluster.Close()
	client, err := kgo.NewClient(kgo.SeedBrokers(cluster.ListenAddrs()...), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.ZstdCompression()), kgo.ProducerBatchMaxBytes(2*batch.MaxDecodedBytes))
	must(t, err)
	defer client.Close()
	produce := func(offset int64, size int) {
		r := newRecord(branchName('a'), offset)
		r.Topic, r.Partition, r.Value = "new", int32(offset%2), make([]byte, size)
		must(t, client.ProduceSync(t.Context(), r).FirstErr())
	}
	for offset := range int64(records) {
		produce(offset, size)
	}
	c := configFor(t, api.Delivery{}, drained(fmt.Sprint("a0-", records-1)))
	c.Kafka = kafka.Config{Brokers: cluster.ListenAddrs()}
	var before, most int64
	c.Progress = func(read, _ int64) { before, most = read, max(most, read-before) }
	result, err := Run(t.Context(), c)
	must(t, err)
	if got, want := summary(result), fmt.Sprint("complete ", records); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if most > 8 { // a response may be in the middle of decoding when its allowance is renewed
		t.Errorf("%d records were decoded at once, want at most 8", most)
	}
	produce(records, batch.MaxDecodedBytes)
	if _, err := Run(t.Context(), c); !errors.Is(err, batch.ErrTooLarge) {
		t.Errorf("got %v for an oversized batch, want ErrTooLarge", err)
	}
}
