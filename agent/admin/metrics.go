package admin

import (
	"bufio"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/agent/api"
	"cistern/agent/health/digest"
	"cistern/bridge/downlink"
	"cistern/bridge/status"
	"cistern/firmware/hardware"
	"cistern/gossip/base/invariant"
	"cistern/gossip/base/metric"
	"cistern/gossip/metadata"
)

// exposition builds the response to /metrics.
type exposition struct{ metric.Exposition }

// WriteMetrics writes the metrics of d, of sets and of the process as Prometheus text.
func WriteMetrics(w io.Writer, d *api.Document, sets ...*metrics.Set) error {
	e := new(exposition)
	e.gateway(d)
	e.uplink(&d.Uplink)
	e.bridges(d.Bridges)
	e.downlink(d.Downlink)
	for _, s := range d.Streams {
		for i := range s.Partitions {
			p := &s.Partitions[i]
			labels := []string{"stream", s.Name, "partition", strconv.Itoa(int(p.Partition))}
			e.partition(p, labels)
			if !metadata.IsTable(s.Name) {
				e.Add("cistern_drain_assigned", "1 if this gateway drains the partition.", d.Drains(p), labels...)
				e.backlog(p, labels)
			}
			if p.Cursor >= 0 {
				e.drain(&p.PartitionDrain, labels)
			}
			if d.Site != nil {
				e.replication(&p.Replication, labels)
			}
		}
		if s.Unacked != nil {
			e.unacked(s.Unacked, "stream", s.Name)
		}
	}
	if d.Site != nil {
		e.site(d.Site)
	}
	if d.Board != nil {
		e.board(d.Board)
	}
	for _, set := range sets {
		e.Counters(set)
	}
	out := bufio.NewWriter(w)
	e.Write(out)
	metrics.WritePrometheus(out, true)
	return out.Flush()
}

func (e *exposition) gateway(d *api.Document) {
	e.Add("cistern_info", "Always 1; the labels identify the gateway.", 1, "name", d.Gateway.Name, "site", d.Gateway.Site, "version", d.Gateway.Version,
		digest.KeyLabel, api.ReportKey(d.Gateway.Site, d.Gateway.Name, d.Gateway.ID))
	report := digest.NewReport(d, time.Minute)
	digest.AddBacklogMetrics(&e.Exposition, report)
	digest.AddReportMetrics(&e.Exposition, report)
	e.Add("cistern_uptime_seconds", "Time since the gateway started.", d.Gateway.UptimeSeconds)
	for _, w := range api.Definitions { // including inactive ones, so that alerts can refer to every code
		on := slices.ContainsFunc(d.Health, func(a api.ActiveWarning) bool { return a.Code == w.Code })
		e.Add("cistern_warning", "1 while the warning with this code is active.", on, "code", string(w.Code), "severity", string(w.Severity), "area", string(w.Area))
	}
	failed := map[invariant.Rule]int64{}
	for _, v := range d.Violations {
		failed[v.Rule] = v.Count
	}
	for _, rule := range invariant.Rules {
		e.Add("cistern_assertions_failed_total", "Violations of an invariant between two components of Cistern. Each is a bug.", failed[rule], "rule", string(rule))
	}
	s := &d.Storage
	e.Add("cistern_storage_used_bytes", "Disk space in use by the data directory, including spare segments and drained records that are kept while there is free space.", s.UsedBytes)
	e.Add("cistern_storage_max_bytes", "Disk space that the journal and packed files may use.", s.MaxBytes)
	e.Add("cistern_storage_free_bytes", "Free space of the file system.", s.FreeBytes)
	e.Add("cistern_storage_written_bytes_total", "Bytes the journal wrote to the device.", s.BytesWritten)
	e.Add("cistern_storage_capacity_bytes", "Disk space that a backlog can use before records may be rejected or dropped: max_bytes less reserves, or less if the file system is short of space.", s.CapacityBytes)
	e.Add("cistern_storage_backlog_bytes", "Disk space of the backlog once it is repacked, including partitions that this gateway follows.", s.BacklogBytes)
	e.Add("cistern_storage_added_bytes_total", "Disk space that new records would take as a backlog. Its rate is the disk's growth during an outage.", s.AddedBytes)
	digest.AddForecastMetrics(&e.Exposition, s.Forecast)
	e.Add("cistern_storage_packed_files", "Packed files on disk.", s.PackedFiles)
	e.Add("cistern_storage_packed_bytes", "Disk space of the packed files; part of the used bytes.", s.PackedBytes)
	e.Add("cistern_storage_repack_written_bytes_total", "Bytes written by repacking; part of the written bytes.", s.RepackWritten)
	e.Add("cistern_storage_repacked_segments_total", "Journal segments that were repacked.", s.RepackedSegments)
	e.Add("cistern_write_budget_bytes", "Bytes the journal may write in a day; 0 without a budget.", s.DailyWriteBudget)
	e.Add("cistern_write_allowance_bytes", "Bytes the journal may write before acknowledgments wait for the write budget.", s.WriteAllowance)
	e.Add("cistern_write_budget_throttled", "1 if acknowledgments waited for the write budget in the last minute.", s.WriteBudgetThrottled)
	e.Add("cistern_possible_duplicate_records", "Records that may have arrived upstream twice or out of order. Reset after a day without any.", d.PossibleDuplicates.Records())
	e.Add("cistern_mqtt_connections", "Open connections of MQTT clients.", d.MQTT.Clients)
	if d.Kafka != nil {
		e.Add("cistern_kafka_connections", "Open connections of Kafka clients.", d.Kafka.Clients)
	}
	e.Add("cistern_commits_total", "Group commits to the journal: one write and one flush each.", s.Commits)
}

func (e *exposition) uplink(u *status.Uplink) {
	e.Add("cistern_uplink_up", "1 while the uplink is connected.", u.State == status.UplinkUp)
	e.Add("cistern_uplink_round_trip_seconds", "Time that a small request to the upstream took when the uplink connected; 0 if not known.", u.RoundTripSeconds)
	e.Add("cistern_drained_records_total", "Records the upstream has acknowledged.", u.Records)
	e.Add("cistern_drained_bytes_total", "Stored bytes the upstream has acknowledged.", u.Bytes)
	e.Add("cistern_uplink_resent_records_total", "Records sent again although the upstream MQTT broker may already have had them.", u.Resent)
	e.Add("cistern_uplink_reordered_records_total", "Records that the upstream MQTT broker accepted ahead of an earlier one of their topic.", u.Reordered)
	if u.Kind != "" {
		e.Add("cistern_uplink_mode", "Always 1; the labels give the kind of upstream and the deduplication method.", 1, "kind", u.Kind, "mode", u.Mode)
	}
	if p := u.Pacing; p != nil {
		e.Add("cistern_uplink_open", "1 while schedule, daily budget and ramp-up allow records to be sent.", p.Open)
		e.Add("cistern_uplink_limit_bytes_per_second", "Current limit of the uplink's rate; 0 is no limit.", p.BytesPerSecond)
		e.Add("cistern_uplink_today_bytes", "Bytes of the uplink's IP packets today, in both directions, by local time.", p.BytesToday)
		e.Add("cistern_uplink_daily_budget_bytes", "Daily budget for the bytes of the uplink's IP packets; 0 is no limit.", p.DailyBytes)
	}
}

func (e *exposition) bridges(all []api.Bridge) {
	const messages, messagesHelp = "cistern_bridge_messages_total", "Messages that have crossed a bridge."
	const dropped, droppedHelp = "cistern_bridge_dropped_total", "Messages that a bridge has not passed on."
	for _, b := range all {
		e.Add("cistern_bridge_connected", "1 while a bridge is connected, on whichever gateway.", b.Connected, "bridge", b.Name)
		if in := b.Inbound; in != nil {
			e.Add(messages, messagesHelp, in.Committed, "bridge", b.Name, "direction", "in")
			e.Add(dropped, droppedHelp, in.Rejected, "bridge", b.Name, "reason", "rejected")
			e.Add(dropped, droppedHelp, in.DroppedQoS0, "bridge", b.Name, "reason", "qos0")
			e.Add(dropped, droppedHelp, in.Unmatched, "bridge", b.Name, "reason", "unmatched")
		}
		if out := b.Outbound; out != nil {
			e.Add(messages, messagesHelp, out.Sent, "bridge", b.Name, "direction", "out")
			e.Add(dropped, droppedHelp, out.Unqueued, "bridge", b.Name, "reason", "unqueued")
			e.Add(dropped, droppedHelp, out.Denied, "bridge", b.Name, "reason", "denied")
			e.Add(dropped, droppedHelp, out.Missed, "bridge", b.Name, "reason", "missed")
			e.Add("cistern_bridge_lag_records", "Records that a bridge has yet to pass, whether or not they match its rules.", out.Lag, "bridge", b.Name)
		}
	}
}

func (e *exposition) downlink(s *status.Downlink) {
	if s == nil {
		return
	}
	const finished, help = "cistern_commands_finished_total", "Commands from Kafka that have reached a final state. All gateways of a site report the same values."
	e.Add(finished, help, s.Delivered, "state", string(downlink.Delivered))
	e.Add(finished, help, s.Expired, "state", string(downlink.Expired))
	e.Add(finished, help, s.Rejected, "state", string(downlink.Rejected))
	e.Add(finished, help, s.Unknown, "state", string(downlink.Unknown))
	e.Add("cistern_commands_pending", "Commands that the site has stored, and that their recipient has not acknowledged yet.", s.Pending)
	e.Add("cistern_commands_reading", "1 while this gateway reads the commands from Kafka.", s.Reading)
}

// discarded adds the number of records that a partition has discarded for a reason. docs/reference/metrics.md explains
// the reasons.
func (e *exposition) discarded(reason string, records int64, labels []string) {
	const help = "Records that were discarded, by reason. Do not sum over all reasons: " +
		"missed_by_drain recounts records that were dropped_by_policy or lost_on_disk."
	e.Add("cistern_records_discarded_total", help, records, append(labels, "reason", reason)...)
}

func (e *exposition) partition(p *api.Partition, labels []string) {
	e.discarded("dropped_by_policy", p.Dropped, labels)
	e.discarded("lost_on_disk", p.Lost, labels)
	e.Add("cistern_records_dead_lettered_total", "Records put in the dead-letter queue because the upstream rejected them or they are damaged.", p.DeadLettered, labels...)
	e.Add("cistern_start_offset", "First offset that is still stored.", p.StartOffset, labels...)
	e.Add("cistern_high_watermark", "Offset below which every record is acknowledged.", p.HighWatermark, labels...)
}

func (e *exposition) backlog(p *api.Partition, labels []string) {
	e.Add("cistern_drained_offset", "Offset below which every record has reached the upstream; -1 if this gateway does not drain the partition.", p.Cursor, labels...)
	backlog := p.Backlog.Shown()
	e.Add("cistern_backlog_records", "Acknowledged records that have not been sent upstream yet, except those that merely linger.", backlog.Records, labels...)
	e.Add("cistern_backlog_bytes", "Size of the backlog's record batches. This is not its disk space: see cistern_storage_backlog_bytes.", backlog.Bytes, labels...)
	e.Add("cistern_backlog_oldest_age_seconds", "Age of the oldest record in the backlog; -1 if it is empty.", backlog.OldestSeconds, labels...)
}

// drain adds the metrics of a partition that this gateway drains.
func (e *exposition) drain(p *status.PartitionDrain, labels []string) {
	e.Add("cistern_drain_paused", "1 while the partition's drain is paused by an operator.", p.Paused, labels...)
	e.Add("cistern_drain_falling_behind", "1 while the partition's backlog keeps growing although it is being drained.", p.Behind != nil, labels...)
	e.discarded("skipped_by_operator", p.Skipped, labels)
	e.discarded("missed_by_drain", p.Missed, labels)
	e.Add("cistern_records_restamped_total", "Records whose timestamps were replaced because the Kafka topic would reject, delete or restamp them.", p.Restamped, labels...)
	e.Add("cistern_records_time_ignored_total", "Records that kept their time of arrival because the stream's option time found no usable one in the payload.", p.TimeIgnored, labels...)
	e.discarded("unclean_election", p.Abandoned, labels)
	e.Add("cistern_drain_batches_resent_total", "Batches that were sent upstream again.", p.Resent, labels...)
	if len(p.Flows) == 0 {
		return
	}
	lag := map[status.FlowKind]int64{} // summed, because there can be several backfills
	for _, f := range p.Flows {
		lag[f.Kind] += f.Lag
	}
	for _, kind := range []status.FlowKind{status.Live, status.Backfill} {
		e.Add("cistern_drain_flow_records", "Records that a flow (live, backfill) has left to send.", lag[kind], append(labels, "flow", kind.String())...)
	}
}

func (e *exposition) replication(r *api.Replication, labels []string) {
	e.Add("cistern_partition_unclean_elections_total", "Total unclean elections of the partition; each can lose records.", r.Unclean, labels...)
	e.Add("cistern_partition_leader", "1 if this gateway leads the partition.", r.Role == api.RoleLeader, labels...)
	e.Add("cistern_partition_leader_epoch", "The leader's epoch; it increases with every change of leader.", r.LeaderEpoch, labels...)
	e.Add("cistern_partition_leaderless", "1 while the partition has no leader.", r.Leader == "", labels...)
	e.Add("cistern_partition_replicas", "Replicas of the partition.", len(r.Replicas), labels...)
	e.Add("cistern_partition_isr", "In-sync replicas of the partition.", len(r.ISR), labels...)
	e.Add("cistern_partition_under_replicated", "1 while a replica of the partition is out of sync.", r.UnderReplicated, labels...)
	for _, f := range r.Followers {
		if f.Lag >= 0 {
			e.Add("cistern_follower_lag_records", "Records that a follower of this gateway does not have yet. An upper bound if it has not fetched since the last election. Absent if unknown.",
				f.Lag, append(labels, "follower", f.Name)...)
		}
	}
}

func (e *exposition) unacked(u *api.Unacked, labels ...string) {
	e.Add("cistern_unacked_records", "Records that have waited in this gateway's memory for over a second, and are not acknowledged to their devices yet.", u.Records, labels...)
}

func (e *exposition) site(s *api.Site) {
	count := map[string]int{}
	for _, m := range s.Members {
		count[m.State]++
	}
	for _, state := range []string{api.MemberAlive, api.MemberSuspect, api.MemberDead, api.MemberLeft, api.MemberUnknown} {
		e.Add("cistern_site_members", "Gateways of the site by the state that gossip reports here.", count[state], "state", state)
	}
	self := s.Self()
	e.Add("cistern_site_quorum", "1 while a majority of the site's voters is reachable.", s.Quorum.HasQuorum)
	e.Add("cistern_site_quorum_term", "Raft's term; it increases with every election of a controller.", s.Quorum.Term)
	e.Add("cistern_site_fenced", "1 while the site treats this gateway as down.", self != nil && self.Fenced)
	e.Add("cistern_gossip_health_score", "0 while this gateway responds in time; higher if it is slow.", s.HealthScore)
	e.Add("cistern_isr_changes_total", "ISR changes that this gateway requested as a leader.", s.ISRChanges)
	e.Add("cistern_elections_total", "Elections that made this gateway the leader of a partition.", s.Elections)
	e.Add("cistern_records_repaired_total", "Records lost on this gateway's disk and restored from another replica.", s.Repaired)
	e.Add("cistern_scrubbed_bytes_total", "Bytes of records that were read only to check the disk.", s.Scrubbed)
	e.Add("cistern_repair_pending_ranges", "Ranges of records lost on this gateway's disk and not yet restored.", len(s.Repairing))
	e.Add("cistern_batches_resent_total", "Batches that were sent to a leader again after an error.", s.Resent)
}

func (e *exposition) board(b *api.Board) {
	for i := range b.Disks {
		d := &b.Disks[i]
		labels := []string{"device", d.Device, "id", d.ID(), "kind", d.Kind}
		if d.ID() != "" {
			e.Add("cistern_disk_written_bytes_total", "Bytes written to the disk, as counted by gateways using this data directory, across restarts.", d.WrittenTotal, labels...)
		}
		e.Add("cistern_disk_written_since_boot_bytes", "Bytes written to the disk since the board booted.", d.BytesWritten, labels...)
		if v := d.Recent.PerDay(); v >= 0 {
			e.Add("cistern_disk_daily_written_bytes", "Bytes written to the disk per day, measured over the last one to two days of uptime.", v, labels...)
		}
		if life := d.LifeUsed(); life > 0 {
			e.Add("cistern_disk_life_used_ratio", "Fraction of an eMMC's life that is used, by its own estimate, in steps of 0.1. It is 1.1 once the rated life is exceeded.", float64(life)/100, labels...)
		}
		if level := 1 + slices.Index([]string{hardware.PreEOLNormal, hardware.PreEOLWarning, hardware.PreEOLUrgent}, d.PreEOL); level > 0 {
			e.Add("cistern_disk_pre_eol", "Spare blocks that an eMMC has used: 1 is less than 80 %, 2 is 80 % or more, 3 is 90 % or more.", level, labels...)
		}
		e.Add("cistern_disk_write_protected", "1 if the disk is write-protected.", d.WriteProtected, labels...)
	}
	for _, t := range b.Temperatures {
		e.Add("cistern_board_temperature_celsius", "Temperature of the board's sensors.", t.Celsius, "zone", t.Zone, "type", t.Type)
	}
	if s := b.Supply; s != nil {
		e.Add("cistern_board_under_voltage", "1 while the supply voltage is too low.", s.UnderVoltage)
		e.Add("cistern_board_under_voltage_since_start", "1 if the supply voltage was too low at any time since the gateway started.", s.UnderVoltageSinceStart)
	}
	e.Add("cistern_board_problems", "Number of configured board components that are not working.", len(b.Problems))
	if p := b.PowerFail; p != nil {
		e.Add("cistern_power_fail_clean_seconds", "Time from the last report of the power-fail line until all data was written.", p.CleanSeconds)
		e.Add("cistern_power_fail_clean", "1 if all data was written before the power was lost, at the last power failure.", p.Clean)
	}
}
