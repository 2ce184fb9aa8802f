package admin

import (
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/agent/api/apitest"
	"cistern/firmware/hardware"
	"cistern/gossip/base/await"
)

func TestBoardMetrics(t *testing.T) {
	d := &api.Document{Board: &api.Board{
		Report: hardware.Report{
			Temperatures: []hardware.Temperature{{Zone: "thermal_zone0", Type: "cpu-thermal", Celsius: 48.5}},
			Supply:       &hardware.PowerSupply{UnderVoltageSinceStart: true},
			Disks: []hardware.Disk{
				{Device: "mmcblk0", Kind: hardware.EMMC, CID: "150100", LifeA: 10, LifeB: 20, PreEOL: hardware.PreEOLNormal, BytesWritten: 512, WrittenTotal: 4096,
					Recent: &hardware.WriteStats{Seconds: 12 * 3600, Bytes: 1000}},
				{Device: "vda", Kind: hardware.Other},
			},
		},
		Problems: []string{"a"}, PowerFail: &api.PowerFail{Clean: true, CleanSeconds: 0.25},
	}}
	none, out := metricsOf(t, &api.Document{}), metricsOf(t, d)
	for _, want := range []string{
		`cistern_disk_written_bytes_total{device="mmcblk0",id="cid-150100",kind="eMMC"} 4096`,
		`cistern_disk_written_since_boot_bytes{device="mmcblk0",id="cid-150100",kind="eMMC"} 512`,
		`cistern_disk_written_since_boot_bytes{device="vda",id="",kind="other"} 0`,
		`cistern_disk_daily_written_bytes{device="mmcblk0",id="cid-150100",kind="eMMC"} 2000`,
		`cistern_disk_life_used_ratio{device="mmcblk0",id="cid-150100",kind="eMMC"} 0.2`,
		`cistern_disk_pre_eol{device="mmcblk0",id="cid-150100",kind="eMMC"} 1`,
		`cistern_board_temperature_celsius{zone="thermal_zone0",type="cpu-thermal"} 48.5`,
		`cistern_board_under_voltage 0`, `cistern_board_under_voltage_since_start 1`, `cistern_board_problems 1`,
		`cistern_power_fail_clean_seconds 0.25`, `cistern_power_fail_clean 1`,
	} {
		if !strings.Contains(out, "\n"+want+"\n") {
			t.Errorf("missing: %s", want)
		}
		if strings.Contains(none, "\n"+want+"\n") {
			t.Errorf("a gateway without a board has the metric %s", want)
		}
	}
	for _, unwanted := range []string{`written_bytes_total{device="vda"`, `daily_written_bytes{device="vda"`, `life_used_ratio{device="vda"`, `pre_eol{device="vda"`} {
		if strings.Contains(out, unwanted) {
			t.Errorf("vda does not report this value, but the metrics have %s", unwanted)
		}
	}
}

func metricsOf(t *testing.T, d *api.Document) string {
	t.Helper()
	var b strings.Builder
	await.NoError(t, WriteMetrics(&b, d))
	return b.String()
}

func expectMetrics(t *testing.T, metrics string, lines ...string) {
	t.Helper()
	for _, line := range lines {
		if !strings.Contains("\n"+metrics, "\n"+line+"\n") {
			t.Errorf("the metrics lack %s", line)
		}
	}
}

func TestSiteMetrics(t *testing.T) {
	d := apitest.SiteDocument()
	d.Streams[0].Unacked = &api.Unacked{Records: 30}
	expectMetrics(t, metricsOf(t, d),
		`cistern_site_members{state="alive"} 2`, `cistern_site_members{state="dead"} 1`, `cistern_site_members{state="suspect"} 0`,
		`cistern_site_quorum 1`, `cistern_site_quorum_term 7`, `cistern_site_fenced 0`, `cistern_gossip_health_score 2`,
		`cistern_isr_changes_total 3`, `cistern_elections_total 5`, `cistern_scrubbed_bytes_total 9999`, `cistern_records_repaired_total 12`, `cistern_repair_pending_ranges 0`, `cistern_batches_resent_total 9`,
		`cistern_partition_leader{stream="mqtt",partition="0"} 1`, `cistern_partition_leader{stream="mqtt",partition="1"} 0`,
		`cistern_partition_leader_epoch{stream="mqtt",partition="0"} 4`, `cistern_partition_leaderless{stream="mqtt",partition="1"} 0`,
		`cistern_partition_replicas{stream="mqtt",partition="0"} 3`, `cistern_partition_isr{stream="mqtt",partition="0"} 2`,
		`cistern_partition_under_replicated{stream="mqtt",partition="0"} 1`, `cistern_follower_lag_records{stream="mqtt",partition="0",follower="c"} 17`,
		`cistern_unacked_records{stream="mqtt"} 30`,
	)
	if out := metricsOf(t, &example().doc); strings.Contains(out, "\ncistern_partition_leader{") || strings.Contains(out, "\ncistern_site_") {
		t.Error("a standalone gateway has site metrics")
	}
}

func TestDrainMetrics(t *testing.T) {
	out := metricsOf(t, apitest.PacedDocument())
	expectMetrics(t, out,
		`cistern_drain_flow_records{stream="mqtt",partition="0",flow="backfill"} 40`,
		`cistern_drain_flow_records{stream="mqtt",partition="0",flow="live"} 10`,
		`cistern_records_discarded_total{stream="mqtt",partition="0",reason="skipped_by_operator"} 3`,
		`cistern_records_discarded_total{stream="mqtt",partition="0",reason="missed_by_drain"} 2`,
		`cistern_drain_paused{stream="mqtt",partition="0"} 0`,
		`cistern_drain_assigned{stream="mqtt",partition="1"} 0`,
		`cistern_uplink_mode{kind="kafka",mode="sequence"} 1`,
		`cistern_uplink_today_bytes 10`,
		`cistern_uplink_daily_budget_bytes 1000`,
		`cistern_uplink_open 1`,
	)
	if strings.Contains(out, `cistern_drain_paused{stream="mqtt",partition="1"}`) {
		t.Error("the metrics have cistern_drain_paused for a partition that this gateway does not drain")
	}
}
