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
	"cistern/agent/fleet"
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
	a.health.Set(api.DataInContainer, "a new warning makes a report due")
	a.reporter.Poll()
	reader.await("report with the backlog", func(latest map[string]*api.Report) bool {
		r := latest["default/g"]
		return r.Backlog.Records == stored && slices.ContainsFunc(r.Warnings, func(w api.ActiveWarning) bool { return w.Code == api.DiskFull })
	})
	if got := reader.latest["default/g"].NextSeconds; got != 60 {
		t.Errorf("the next report is announced within %d s, want 60", got)
	}
	end()
	reader.await("last report", func(latest map[string]*api.Report) bool { return latest["default/g"].NextSeconds == 0 })
}

// A gateway with an uplink also sends the reports of site members that have none. When a gateway is removed
// from the site, its report is deleted upstream. Each gateway's view shows the state of both.
func TestReportsOfSite(t *testing.T) {
	upstream := newUpstream(t, 1)
	configs := twoNodeConfigs(t)
	configs[0].Uplink.Kafka.Brokers = upstream.ListenAddrs()
	configs[0].Status.Report, configs[1].Status.Report = 100*time.Millisecond, 100*time.Millisecond
	g0 := New(configs[0], "test", testLog(t))
	run(t, g0)
	g1 := &restartedGateway{t: t}
	g1.runWith(configs[1])
	g1.g0 = electFirst(t, g0)
	g1.awaitRegistration(0, 2)
	reader := readReports(t, upstream)
	reader.await("reports of both gateways", func(latest map[string]*api.Report) bool {
		return latest["default/g0"] != nil && latest["default/g1"] != nil && latest["default/g1"].Leads == 2
	})
	for _, g := range []*Agent{g0, g1.Agent} {
		await.True(t, func() bool {
			v, err := g.reporter.Reports.View(t.Context(), "")
			return err == nil && len(v.Gateways) == 2 && v.Gateway == g.config.Gateway.Name && !slices.ContainsFunc(v.Gateways, func(one fleet.Gateway) bool {
				return one.State != fleet.Alive || one.Report == nil
			})
		}, "the state of both gateways in the view of %s", g.config.Gateway.Name)
	}
	g1.g0.removeG1(t)
	reader.await("tombstone of g1", func(latest map[string]*api.Report) bool { return latest["default/g1"] == nil })
	await.True(t, func() bool { v, _ := g0.reporter.Reports.View(t.Context(), ""); return len(v.Gateways) == 1 }, "g1 to leave the view")
}
