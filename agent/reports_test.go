package agent

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/agent/health/digest"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest/ingesttest"
)

// reportReader reads the reports that arrive upstream.
type reportReader struct {
	t      *testing.T
	client *kgo.Client
	latest map[string]*api.Report // nil after a tombstone
	keys   map[string]string      // of the records in latest
	hasIDs bool                   // whether the keys of latest include the IDs
}

func (r *reportReader) keyOf(recordKey string) string {
	if r.hasIDs {
		return recordKey
	}
	key, _, _ := strings.Cut(recordKey, "@")
	return key
}

func readReports(t *testing.T, upstream *kfake.Cluster) *reportReader {
	t.Helper()
	client := newClient(t, upstream.ListenAddrs()[0], kgo.ConsumeTopics(metadata.StatusStream), kgo.FetchMaxWait(100*time.Millisecond),
		kgo.MetadataMinAge(100*time.Millisecond), kgo.MetadataMaxAge(time.Second), kgo.UnknownTopicRetries(-1))
	return &reportReader{t: t, client: client, latest: map[string]*api.Report{}, keys: map[string]string{}}
}

// await reads reports until the condition holds.
func (r *reportReader) await(condition string, holds func(latest map[string]*api.Report) bool) {
	r.t.Helper()
	ctx := await.Context(r.t)
	for !holds(r.latest) {
		if ctx.Err() != nil {
			text, _ := json.Marshal(r.latest)
			r.t.Fatalf("no %s; the latest reports are %s", condition, text)
		}
		r.client.PollFetches(ctx).EachRecord(func(record *kgo.Record) {
			key := r.keyOf(string(record.Key))
			if record.Value == nil && r.keys[key] != "" && r.keys[key] != string(record.Key) {
				return // the tombstone of a previous key
			}
			r.latest[key], r.keys[key] = nil, string(record.Key)
			if record.Value == nil {
				return
			}
			report := new(api.Report)
			if err := json.Unmarshal(record.Value, report); err != nil || report.Key() != string(record.Key) {
				r.t.Fatalf("%s=%s: %v", record.Key, record.Value, err)
			}
			r.latest[key] = report
		})
	}
}

// Reports reach the upstream ahead of a backlog, even while the uplink schedule blocks records or the disk is
// full. The last report says that the gateway is stopping.
func TestReportsBypassBacklog(t *testing.T) {
	upstream := newUpstream(t, 1)
	a := newAgent(t, fmt.Sprintf("[gateway]\nname = 'g'\n[storage]\nmax_bytes = '16MiB'\n[uplink]\nschedule = ['00:00-00:01']\nkafka.brokers = [%q]", upstream.ListenAddrs()[0]))
	noon := time.Date(2026, 12, 1, 12, 0, 0, 0, time.Local)
	a.today = func() time.Time { return noon }
	end := run(t, a)
	reader := readReports(t, upstream)
	reader.await("first report", func(latest map[string]*api.Report) bool { return latest["default/g"] != nil })
	stored := int64(0)
	for value := make([]byte, 500_000); ; stored++ {
		rand.Read(value)
		if ingesttest.Append(t.Context(), a.ingest, metadata.PartitionID{Stream: "mqtt"}, batch.Record{Value: value}) != nil {
			break
		}
	}
	a.reporter.SetWebUIError("a new warning makes a report due")
	a.reporter.Poll()
	reader.await("report with the backlog", func(latest map[string]*api.Report) bool {
		r := latest["default/g"]
		return r.Backlog.Records == stored && slices.ContainsFunc(r.Warnings, func(w api.ActiveWarning) bool { return w.Code == api.DiskFull })
	})
	if got := reader.latest["default/g"].NextSeconds; got != 120 {
		t.Errorf("the next report is announced within %d s, want 120", got)
	}
	end()
	reader.await("last report", func(latest map[string]*api.Report) bool { return latest["default/g"].NextSeconds == 0 })
}

// Lingering records are no backlog to people, but are to a script that waits for the drain. A stop sends them.
func TestLingeringRecords(t *testing.T) {
	upstream := newUpstream(t, 1)
	a := newAgent(t, fmt.Sprintf("[gateway]\nname = 'g'\n[uplink]\nlinger = '10m'\nkafka.brokers = [%q]", upstream.ListenAddrs()[0]))
	end := run(t, a)
	a.awaitMQTT(t)
	publish := func() {
		a.append(t, metadata.PartitionID{Stream: "mqtt"}, batch.Record{Timestamp: time.Now().UnixMilli()})
	}
	publish()
	await.True(t, func() bool { d := a.Status(); return d.Uplink.Records == 1 && d.BacklogTotal().Records == 0 }, "the first record")
	publish()
	publish()
	d := a.Status()
	if counted, shown := d.BacklogTotal(), digest.NewReport(d, time.Minute).Backlog; counted.Records != 2 || shown.Records != 0 {
		t.Errorf("got the backlog %+v, and %+v in a report; want 2 records and none", counted, shown)
	}
	if last := digest.NewReport(d, 0).Backlog; last.Records != 2 {
		t.Errorf("got the backlog %+v in a last report, want 2 records", last)
	}
	end()
	consume(t, upstream.ListenAddrs()[0], 3)
	readReports(t, upstream).await("last report without a backlog", func(latest map[string]*api.Report) bool {
		r := latest["default/g"]
		return r != nil && r.NextSeconds == 0 && r.Backlog.Records == 0
	})
}
