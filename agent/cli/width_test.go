package cli

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/agent/health/digest"
	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/firmware/hardware"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// busySite returns the status of a gateway with all warnings, large numbers, and every state that a
// partition can have.
func busySite() *api.Document {
	const offset, days = 12_345_678, 3*24*3600 + 14*3600
	names := []string{"gateway-1", "gateway-2", "gateway-3", "gateway-4", "gateway-5"}
	speed := status.Throughput{Records: offset, Bytes: 7 << 30, RecordsPerSecond: 12_345, BytesPerSecond: 1_234_567}
	ago := time.Now().Add(-days * time.Second)
	d := &api.Document{
		Gateway: api.Gateway{Name: names[0], Site: "plant-7", Version: "1.12.3+45.g0123456 (0123456789ab)", Data: "/var/lib/cistern", UptimeSeconds: days},
		Storage: api.Storage{StoreStats: api.StoreStats{UsedBytes: 23 << 30, MaxBytes: 25 << 30, BytesWritten: 1 << 40, Commits: offset}, FreeBytes: 3 << 30, DailyWriteBudget: 8 << 30,
			WriteBudgetReason: "a quarter of the disk mmcblk0 (30GiB)", WriteBudgetThrottled: true},
		Uplink: status.Uplink{State: status.UplinkUp, Since: ago, Brokers: []string{"kafka-1.example.com:9092", "kafka-2.example.com:9092"}, Throughput: speed,
			Kind: "kafka", Mode: "sequence", ModeReason: "the brokers support idempotent producers",
			Pacing: &status.Pacing{Reason: "outside the hours of the schedule", Until: time.Now().Add(time.Hour), Schedule: []string{"02:00-05:00"}, BytesPerSecond: 64 << 10, Ramping: true, DailyBytes: 10 << 20}},
		MQTT: api.MQTT{Listeners: []api.Listener{{Address: "0.0.0.0:1883"}, {Address: "[::1]:1884"}}, Clients: 2000, Received: offset, Acked: offset, Rejected: 77},
		Bridges: []api.Bridge{{Name: "cloud", Gateway: names[1], URL: "mqtt://broker.example.com:1883", Inbound: &status.BridgeInbound{Committed: offset, Rejected: 5, SessionsLost: 2,
			Error: "dial tcp 10.0.0.17:1883: connect: no route to host"}}},
		Site: &api.Site{Name: "plant-7", Formed: true, Quorum: api.Quorum{Term: 7, Voters: names[:3]}},
	}
	for _, w := range api.Definitions {
		d.Health = append(d.Health, api.ActiveWarning{Warning: w.Warning, Since: ago, Detail: "mqtt/12, mqtt/13, mqtt/14, mqtt/15, mqtt/16 and 7 more: 12345678 records"})
	}
	for i, name := range names {
		d.Site.Members = append(d.Site.Members, api.Member{Name: name, Self: i == 0, ID: metadata.NodeID(i), State: api.MemberSuspect, Since: ago, Fenced: i == 1, Evacuated: i > 0, Voter: true, Leads: 1234, Replicas: 1234,
			Meta: api.Meta{Address: "10.0.0.11:7611", Zone: "hall-1", Version: d.Gateway.Version, Uplink: status.UplinkConnecting, DiskFree: 23 << 30}})
	}
	mqtt := api.Stream{Name: "mqtt", Backlog: api.Backlog{Records: offset, Bytes: 1 << 30, OldestSeconds: days}, InDLQ: 3600, Dropped: 3600, Lost: 3600}
	for i := range 12 {
		p := api.Partition{InDLQ: 3600, Partition: int32(i + 5), StartOffset: offset, HighWatermark: 2 * offset, EndOffset: 2 * offset, Dropped: 3600, Lost: 3600, LostUnknown: 1, Backlog: mqtt.Backlog}
		p.PartitionDrain = status.PartitionDrain{Cursor: offset, Target: "plant-7.telemetry/12", Throughput: speed,
			State: []string{status.DrainConnecting, status.DrainStopped, "", "", ""}[i%5], Reason: fmt.Sprintf("broker %d rejects the records: a long reason that does not fit in a table", i/6)}
		p.Replication = api.Replication{Role: []string{api.RoleLeader, api.RoleLeader, api.RoleFollower, "", api.RoleLeader}[i%5], Leader: names[i%5], Drainer: names[i%2],
			Replicas: names, ISR: names[:i%6], MinInsync: 2, UnderReplicated: true, Unclean: 1, Followers: []api.Follower{{Lag: offset}}}
		p.Flows = []status.FlowStatus{{Kind: drain.Backfill, Position: offset, Lag: offset / 2, State: status.DrainActive}, {Lag: offset / 2, State: status.DrainWaiting}}
		p.Skipped, p.Missed, p.Restamped, p.TimeIgnored, p.Abandoned = offset, offset, offset, offset, offset
		mqtt.Partitions = append(mqtt.Partitions, p)
	}
	d.Streams = []api.Stream{mqtt}
	d.Complete()
	return d
}

// busyFleet returns a site of gateways with all warnings and large numbers, and one that has never reported.
func busyFleet(d *api.Document) *fleet.View {
	report := digest.NewReport(d, time.Minute)
	report.Backlog, report.Warnings = d.Streams[0].Backlog, d.Health
	used, celsius := 100.0, 105.0
	report.DiskLifeUsed, report.Celsius = &used, &celsius
	all := []fleet.Gateway{{Site: "plant-8", Name: "gateway-1", State: fleet.Dead, SeenSeconds: -1}}
	for _, m := range d.Site.Members {
		for _, state := range []string{fleet.Alive, fleet.Unresponsive} {
			all = append(all, fleet.Gateway{Site: d.Site.Name, Name: m.Name, State: state, SeenSeconds: 12_345, Report: report})
		}
	}
	v := fleet.NewView(time.Now(), "", all)
	return &v
}

func text(show func(*strings.Builder)) func(io.Writer) error {
	return func(w io.Writer) error {
		var b strings.Builder
		show(&b)
		_, err := io.WriteString(w, b.String())
		return err
	}
}

func TestTablesFitTheScreen(t *testing.T) {
	d := busySite()
	disk := hardware.Disk{Device: "mmcblk0", Kind: hardware.EMMC, Name: "BJTD4R", Bytes: 32 << 30, BytesWritten: 1 << 40, LifeA: 90, PreEOL: hardware.PreEOLUrgent, WriteProtected: true}
	report := hardware.Report{Model: "Raspberry Pi Compute Module 4 Rev 1.1", Disks: []hardware.Disk{disk}}
	d.Board = &api.Board{Report: report, DataOn: "mmcblk0"}
	site := fleet.SiteView(d, nil)
	device := api.Device{Gateway: "a-gateway-with-a-long-name", Device: status.Device{Client: strings.Repeat("x", 36), Address: "192.168.100.100",
		Connected: true, Seen: time.Now().Add(-23*time.Hour - 30*time.Minute), Rate: 1000, QoS: []int{0, 1, 2}}}
	for name, show := range map[string]func(io.Writer) error{
		"devices":    text(func(b *strings.Builder) { showDevices(b, &api.DeviceList{Devices: []api.Device{device}}, false) }),
		"status":     text(func(b *strings.Builder) { showStatus(b, colors{}, d, &site, false) }),
		"site":       text(func(b *strings.Builder) { showSite(b, colors{}, d, &site, false) }),
		"partitions": text(func(b *strings.Builder) { showReplicas(b, colors{}, d, allPartitions(d), false) }),
		"drain":      text(func(b *strings.Builder) { showDrain(b, colors{}, d, false) }),
		"fleet":      text(func(b *strings.Builder) { showFleet(b, colors{}, busyFleet(d), false) }),
		"board":      text(func(b *strings.Builder) { showHardware(b, colors{}, &boardInfo{Report: &report}) }),
		"check": text(func(b *strings.Builder) {
			showCheck(b, colors{}, &segstore.VerifyReport{Segments: 6000, Commits: 12_345_678, Batches: 12_345_678, Records: 123_456_789, Bytes: 23 << 30,
				Partitions: map[string]segstore.PartitionReport{metadata.OrphanPrefix + "0a1b2c3d.mqtt/12": {First: 12_345_678, Next: 23_456_789, Records: 11_111_111}}})
		}),
	} {
		t.Run(name, func(t *testing.T) {
			var b bytes.Buffer
			await.NoError(t, show(&b))
			await.NoError(t, checkWidth(b.String()))
		})
	}
}

// checkWidth returns an error if a line is wider than the screen. Only examples in help texts, and single
// words and command lines, may be.
func checkWidth(text string) error {
	for line := range strings.Lines(text) {
		line = strings.TrimRight(line, "\n")
		isCommand := strings.HasPrefix(line, "    $ ") || strings.HasPrefix(line, "    sudo cistern ") || len(unbreakable.FindAllString(line, -1)) == 1
		if n := utf8.RuneCountInString(line); n > screenWidth && !isCommand {
			return fmt.Errorf("got a line of %d columns, want at most %d: %s\nin\n%s", n, screenWidth, line, text)
		}
	}
	return nil
}

func TestHelpFitsTheScreen(t *testing.T) {
	var check func(*cobra.Command)
	check = func(c *cobra.Command) {
		var b bytes.Buffer
		c.SetOut(&b)
		if err := c.Help(); err != nil {
			t.Error(err)
		}
		await.NoError(t, checkWidth(b.String()))
		for _, sub := range c.Commands() {
			check(sub)
		}
	}
	check(newRoot())
}

func TestWrapKeepsCommandsWhole(t *testing.T) {
	const command = "kafka-acls.sh --bootstrap-server 10.0.0.9:9092 --add --allow-principal User:plant-7 --operation Write --topic mqtt"
	got := wrap("mqtt/0: the server does not allow it: "+command, 40)
	if want := []string{"mqtt/0: the server does not allow it:", command}; strings.Join(got, "|") != strings.Join(want, "|") {
		t.Errorf("got %q, want %q", got, want)
	}
	got = wrap("a: "+command+"; b: this "+command, 40)
	if want := []string{"a:", command + ";", "b: this", command}; strings.Join(got, "|") != strings.Join(want, "|") {
		t.Errorf("got %q, want %q", got, want)
	}
	got = wrap("Run `cistern partitions elect --unclean` (see `cistern status`), and wait", 30)
	if want := "Run|`cistern partitions elect --unclean`|(see `cistern status`), and|wait"; strings.Join(got, "|") != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestFirstLines(t *testing.T) {
	long := strings.Repeat("x", 25)
	for _, test := range []struct {
		text          string
		height, width int
		want          string
	}{
		{"a\nb\nc\n", 4, 10, "a\nb\nc\n"},
		{"a\nb\nc\nd\n", 4, 10, "a\nb\nand 2 more lines"},
		{"a\nb\nc\nd\n", 0, 0, "a\nb\nc\nd\n"},
		{long + "\nb\nc\nd\n", 6, 10, long + "\nb\nand 2 more lines"},
		{"\x1b[31m12345678\x1b[0m\nb\nc\nd\n", 4, 10, "\x1b[31m12345678\x1b[0m\nb\nand 2 more lines"},
	} {
		if got := firstLines(test.text, test.height, test.width); !strings.HasPrefix(got, test.want) {
			t.Errorf("%q in %d lines: got %q, want %q", test.text, test.height, got, test.want)
		}
	}
}
