//go:build e2e && verify

package kafka

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/bridge/kafka"
	"cistern/gossip/base/await"
)

// `cistern fleet` reads the reports of gateways from a compacted topic. Compaction leaves gaps between the
// offsets, and batches without records.
func TestReportsInCompactedTopic(t *testing.T) {
	t.Parallel()
	b := sharedBroker(t)
	topic := newTopic(t, b, "status", "cleanup.policy=compact", "message.timestamp.type=LogAppendTime", "segment.ms=1000", "min.cleanable.dirty.ratio=0.01")
	client, err := kgo.NewClient(kgo.SeedBrokers(b.Addr()), kgo.DefaultProduceTopic(topic))
	must(t, err)
	defer client.Close()
	sent := int64(0)
	produce := func(gateway string) {
		r := api.Report{Version: api.ReportVersion, Site: "plant", Gateway: gateway, NextSeconds: 60, Backlog: api.Backlog{Records: sent}}
		value, err := json.Marshal(r)
		must(t, err)
		record := &kgo.Record{Key: []byte(r.Key()), Value: value, Timestamp: time.Now().Add(-time.Hour)} // a wrong clock
		must(t, client.ProduceSync(await.Context(t), record).FirstErr())
		sent++
	}
	produce("silent")
	await.True(t, func() bool {
		produce("busy")
		return int64(len(readRecords(t, b, topic))) < sent
	}, "compaction")

	r := fleet.NewReader(kafka.Config{Brokers: []string{b.Addr()}}, topic, "")
	defer r.Close()
	for range 2 { // the second time, the reader follows the topic
		must(t, r.Load(await.Context(t)))
		v := r.View(t.Context(), "")
		got := ""
		for _, g := range v.Gateways {
			got += fmt.Sprintf("%s %s %d\n", g.Name, g.State, g.Report.Backlog.Records)
		}
		if want := fmt.Sprintf("busy alive %d\nsilent alive 0\n", sent-1); got != want || len(v.Problems) > 0 {
			t.Errorf("got\n%sand problems %+v, want\n%s", got, v.Problems, want)
		}
		produce("busy")
	}
}
