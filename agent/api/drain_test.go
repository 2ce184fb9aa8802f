package api

import (
	"strings"
	"testing"

	"cistern/bridge/drain"
	"cistern/bridge/drain/pace"
)

// pacedDocument is the state of a gateway with pacing and a backlog.
func pacedDocument() *Document {
	return &Document{
		Uplink: drain.Uplink{State: "up", Kind: "kafka", Mode: "sequence", Pacing: &pace.Status{Open: true, Schedule: []string{"02:00-05:00"}, DailyBytes: 1000, BytesToday: 10}},
		Streams: []Stream{{Name: "mqtt", Backlog: Backlog{Records: 50, OldestSeconds: 3600}, Partitions: []Partition{
			{Partition: 0, PartitionStatus: drain.PartitionStatus{Cursor: 7, Skipped: 3, Missed: 2, Flows: []drain.FlowStatus{
				{Kind: drain.Backfill, Lag: 20}, {Kind: drain.Backfill, Lag: 20}, {Kind: drain.Live, Lag: 10}}}},
			{Partition: 1, PartitionStatus: drain.PartitionStatus{Cursor: -1}},
		}}},
	}
}

func TestDrainMetrics(t *testing.T) {
	out := metricsOf(t, pacedDocument())
	expectMetrics(t, out,
		`cistern_drain_flow_records{stream="mqtt",partition="0",flow="backfill"} 40`,
		`cistern_drain_flow_records{stream="mqtt",partition="0",flow="live"} 10`,
		`cistern_records_skipped_total{stream="mqtt",partition="0"} 3`,
		`cistern_records_missed_total{stream="mqtt",partition="0"} 2`,
		`cistern_drain_paused{stream="mqtt",partition="0"} 0`,
		`cistern_drain_here{stream="mqtt",partition="1"} 0`,
		`cistern_uplink_mode{kind="kafka",mode="sequence"} 1`,
		`cistern_uplink_today_bytes 10`,
		`cistern_uplink_daily_bytes 1000`,
		`cistern_uplink_open 1`,
	)
	if strings.Contains(out, `cistern_drain_paused{stream="mqtt",partition="1"}`) {
		t.Error("the metrics have cistern_drain_paused for a partition that this gateway does not drain")
	}
}

// A gateway still has a cursor after another one has taken over the drain.
func TestDrains(t *testing.T) {
	d := &Document{Gateway: Gateway{Name: "a"}, Site: &Site{}}
	for drainer, want := range map[string]bool{"a": true, "b": false, "": false} {
		p := Partition{PartitionStatus: drain.PartitionStatus{Cursor: 5}, Replication: Replication{Drainer: drainer}}
		if d.Drains(&p) != want {
			t.Errorf("drained by %q: got %t, want %t", drainer, !want, want)
		}
	}
}
