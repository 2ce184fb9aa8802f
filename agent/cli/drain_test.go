package cli

import (
	"bytes"
	"encoding/json"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
)

// draining returns the status of a gateway that drains one of two partitions. Gateway b leads the
// other, and gateway c drains it.
func draining() *api.Document {
	here := status.PartitionDrain{State: status.DrainActive, Throughput: status.Throughput{RecordsPerSecond: 100, BytesPerSecond: 10_000}}
	d := &api.Document{Site: &api.Site{}, Uplink: status.Uplink{State: status.UplinkUp, Throughput: here.Throughput},
		Streams: []api.Stream{{Name: "mqtt", Partitions: []api.Partition{
			{PartitionDrain: here, Replication: api.Replication{Role: api.RoleLeader, Leader: "a"}, Backlog: api.Backlog{Records: 9900, Bytes: 990_000, OldestSeconds: 90}},
			{Partition: 1, PartitionDrain: status.PartitionDrain{Cursor: -1}, Replication: api.Replication{Role: api.RoleFollower, Leader: "b", Drainer: "c"}, Backlog: api.Backlog{Records: 7}},
		}}}}
	d.Complete()
	return d
}

func TestDrainOutput(t *testing.T) {
	d := draining()
	v := drainView{watch: true}
	var screen, piped, lines bytes.Buffer
	await.NoError(t, v.show(&screen, d, true))
	for _, want := range []string{
		`^\x1b\[H`, `backlog  9,900 records, 967KiB; 100 records/s, 9\.8KiB/s; done in 1m\x1b\[K\r\n`,
		`mqtt/0 .* 100 +9\.8KiB +1m +draining`, `mqtt/1 .* at c`, `\x1b\[J$`,
	} {
		if !regexp.MustCompile(want).MatchString(screen.String()) {
			t.Errorf("no %q in\n%q", want, screen.String())
		}
	}
	await.NoError(t, v.show(&piped, d, false))
	if s := piped.String(); strings.ContainsRune(s, '\x1b') || strings.Count(s, "\n") != 1 || !strings.Contains(s, "backlog 9,900 records, 967KiB; 100 records/s, 9.8KiB/s; done in 1m") {
		t.Errorf("without a terminal: got %q, want one line with the backlog", s)
	}
	v.json = true
	await.NoError(t, v.show(&lines, d, false))
	var out drainJSON
	await.NoError(t, json.Unmarshal(lines.Bytes(), &out))
	if out.BacklogRecords != 9900 {
		t.Errorf("out.BacklogRecords = %v, want 9900", out.BacklogRecords)
	}
	if out.SecondsLeft == nil || *out.SecondsLeft != 99 {
		t.Errorf("got %s, want 99 s left", lines.String())
	}
	if strings.Count(lines.String(), "\n") != 1 {
		t.Errorf("got %q, want one line", lines.String())
	}
	p := out.Partitions[0]
	gotFields := map[string]any{"assigned": p.Assigned, "stream": p.Stream, "state": p.State, "backlog": p.Backlog.Records}
	wantFields := map[string]any{"assigned": true, "stream": "mqtt", "state": "draining", "backlog": int64(9900)}
	if diff := cmp.Diff(wantFields, gotFields); diff != "" {
		t.Errorf("first partition in JSON (-want +got):\n%s", diff)
	}
	if out.Partitions[1].Assigned {
		t.Error("the second partition is drained here, want only the first")
	}
}

func TestTimeLeft(t *testing.T) {
	d := draining()
	p := &d.Streams[0].Partitions[0]
	p.State = status.DrainPaused
	if got, want := drainBacklogLine(d), "9,900 records, 967KiB; 100 records/s, 9.8KiB/s"; got != want {
		t.Errorf("paused drain, with the mean rate of the last seconds: got %q, want %q", got, want)
	}
	p.State, p.Behind = status.DrainActive, &status.BacklogGrowth{}
	if got, want := drainBacklogLine(d), "9,900 records, 967KiB; 100 records/s, 9.8KiB/s"; got != want {
		t.Errorf("growing backlog: got %q, want %q", got, want)
	}
	p.Behind, d.Uplink.Throughput = nil, status.Throughput{}
	if got, want := drainBacklogLine(d), "9,900 records, 967KiB; 0 records/s"; got != want {
		t.Errorf("stalled drain: got %q, want %q", got, want)
	}
	d.Streams[0].Partitions[0].Backlog.AtMost = true
	if got, want := drainBacklogLine(d), "up to 9,900 records, 967KiB; 0 records/s"; got != want {
		t.Errorf("upper bound: got %q, want %q", got, want)
	}
	d.Streams[0].Partitions[0].Backlog.Records = 0
	if got := drainBacklogLine(d); got != "none" {
		t.Errorf("empty backlog: got %q, want none", got)
	}
	if err := checkOtherDrainers(d); err == nil || !strings.Contains(err.Error(), "mqtt/1 is drained by c") {
		t.Errorf("got %v, want an error that names gateway c", err)
	}
	d.Streams[0].Partitions = d.Streams[0].Partitions[:1]
	if err := checkOtherDrainers(d); err != nil {
		t.Errorf("without partitions of others: got %v, want nil", err)
	}
}

func TestPacingLine(t *testing.T) {
	now := time.Date(2026, 5, 4, 12, 0, 0, 0, time.Local)
	for want, p := range map[string]status.Pacing{
		"none":                                 {Open: true},
		"at most 1.0KiB/s":                     {Open: true, BytesPerSecond: 1024},
		"1.0KiB of 2.0KiB today":               {Open: true, DailyBytes: 2048, BytesToday: 1024},
		"closed: x, opens in 2h0m (Mon 14:00)": {Reason: "x", Until: now.Add(2 * time.Hour)},
		"the clock was never set: the schedule is off, and a day is any 24 hours": {Open: true, ClockUnset: true},
	} {
		if got := pacingLine(&p, now); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
