package cli

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/fleet"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
	"cistern/gossip/base/sys"
	"cistern/gossip/metadata"
)

const statusHelp = `Status shows the state of the site, from any of its gateways. The first line is
the health summary: the worst problem and its effect on messages. It is followed
by the message pipeline and each problem with a suggested fix. Notes, the
gateways and this gateway's connections are added if they fit in 24 lines.

    $ cistern status
    $ cistern status --node gateway-2

--wide shows all of that, and this gateway's partitions, disk and process. The
columns count records:

    BACKLOG   acknowledged, but not yet sent upstream
    DLQ       rejected by the upstream, or damaged; they are in the dead-letter
              queue, the stream cistern.dlq
    DROPPED   deleted from the backlog to free space for newer records
    LOST      lost from the backlog by the disk, and not stored by another
              gateway; a + means that there may be more

OLDEST is the age of the oldest record in the backlog. In a site, a STATE such
as "at gateway-2" names the leader of a partition that has no replica here.

BUFFER is the longest outage that a gateway's disk could buffer at the usual
rate of records, or, while the backlog grows, the time until the disk is full.

The offsets are START (log start offset), HW (high watermark, below which
all records are acknowledged), END (log end offset), and NEXT, the offset of the
next record to send upstream.

--json prints everything for scripts. Fields may be added, but never renamed:

    $ cistern status --json | jq -e .summary.healthy
`

func newStatus() *cobra.Command {
	return viewCommand(&cobra.Command{
		Use:   "status",
		Short: "show the health of the site, and how to fix problems",
		Long:  statusHelp,
		Args:  arguments(0, 0, "no arguments"),
	}, func(d *api.Document, v *fleet.View) (any, error) {
		d.Summary = v.Summary
		return statusJSON{d, v.Problems, v.Gateways}, nil
	}, showStatus)
}

// statusJSON is the JSON of `cistern status`: the document of one gateway, with the summary, problems and
// gateways of its site.
type statusJSON struct {
	*api.Document
	Problems []fleet.Problem `json:"problems"`
	Gateways []fleet.Gateway `json:"gateways"`
}

// viewCommand returns c as a command that prints the view of a site, and the document of one of its gateways.
// The function choose returns the part that is printed as JSON.
func viewCommand(c *cobra.Command, choose func(*api.Document, *fleet.View) (any, error), show func(b *strings.Builder, p colors, d *api.Document, v *fleet.View, wide bool)) *cobra.Command {
	var wide bool
	wideFlag(c, &wide)
	return readCommand(withJSON(c), func(c *cobra.Command, client *api.Client, _ []string) error {
		d, err := client.Status(c.Context())
		if err != nil {
			return err
		}
		v := siteView(c.Context(), client, d)
		part, err := choose(d, &v)
		if err != nil {
			return err
		}
		return printResult(c, part, func(b *strings.Builder, p colors, _ any) {
			v.AdaptCommands(shellOf(c, d))
			show(b, p, d, &v, wide)
		})
	})
}

// shellOf returns the shell in which c was typed, so that suggested commands reach the site as c did. d is the status
// that c has read.
func shellOf(c *cobra.Command, d *api.Document) fleet.Shell {
	repeat := func(names ...string) (flags string) {
		for _, name := range names {
			if f := c.Flags().Lookup(name); f.Changed {
				flags += " --" + name + " " + sys.ShellQuote(f.Value.String())
			}
		}
		return flags
	}
	s := fleet.Shell{Sudo: os.Geteuid() == 0 && os.Getenv("SUDO_USER") != "", Flags: map[string]string{}}
	common := repeat("config", "overlay", "data", "key-file", "operator-key")
	s.Flags[fleet.AnyGateway] = repeat("gateway") + common
	if !c.Flags().Changed("node") { // otherwise d has only passed through the gateway that the flags reach
		s.Flags[d.Gateway.Name] = s.Flags[fleet.AnyGateway]
	}
	if d.Site == nil {
		return s
	}
	isRemote := c.Flags().Lookup("gateway").Value.String() != "" // see gatewayFlags.client
	s.LacksOperatorKey = !isRemote && !d.Site.NoOperators
	for _, m := range d.Site.Members {
		if _, isKnown := s.Flags[m.Name]; isRemote && !isKnown && m.Address != "" {
			s.Flags[m.Name] = " --gateway " + sys.ShellQuote(m.Address) + common
		}
	}
	return s
}

// othersTimeout is the time limit for the status of the other gateways of a site.
const othersTimeout = 5 * time.Second

// siteView asks the other gateways of d's site for their status, through the gateway of the client.
func siteView(ctx context.Context, client *api.Client, d *api.Document) fleet.View {
	ctx, cancel := context.WithTimeout(ctx, othersTimeout)
	defer cancel()
	through := api.GatewaysFunc(func(name string) (*api.Client, error) { return client.ForGateway(name), nil })
	names := d.Site.Names(func(m *api.Member) bool { return !m.Self && m.State == api.MemberAlive })
	var others []*api.Document
	for _, r := range api.Ask(through, names, func(c *api.Client) (*api.Document, error) { return c.Status(ctx) }) {
		if r.Err == nil && r.Response != nil && r.Response.Gateway.Name == r.Gateway {
			others = append(others, r.Response)
		}
	}
	for _, gateway := range append(others, d) {
		addTimeExamples(gateway)
	}
	return fleet.SiteView(d, others)
}

// addTimeExamples adds payloads to the note about unusable times. The gateway leaves them out, because its warnings
// also go to Kafka.
func addTimeExamples(d *api.Document) {
	i := slices.IndexFunc(d.Health, func(w api.ActiveWarning) bool { return w.Code == api.DeviceTimeIgnored })
	for _, t := range d.IgnoredTimes {
		if i >= 0 && t.Example != nil {
			example := strings.ReplaceAll(t.Example.String(), "`", `\u0060`) // or a device could pass its text off as a command
			d.Health[i].Detail += " Example: " + example
		}
	}
}

// screenHeight is the number of lines that the default status tries to fit in.
const screenHeight = 24

// showStatus prints the view of a site. Without wide, it adds to the problems only what fits on the screen.
func showStatus(b *strings.Builder, p colors, d *api.Document, v *fleet.View, wide bool) {
	var gateways, connections strings.Builder
	if len(v.Gateways) > 1 {
		gateways.WriteByte('\n')
		showGateways(&gateways, v, wide)
	}
	if wide {
		showSummary(b, p, v, everything)
		b.WriteString(gateways.String())
		showInternals(b, p, d, v)
		return
	}
	var t pairs
	connectionLines(&t, d)
	t.write(&connections, p)
	both := gateways.String() + "\n" + connections.String()
	footer := human.Printable(fmt.Sprintf("%s of site %s; --wide shows more", d.Gateway.Name, d.Gateway.Site))
	for _, layout := range []struct {
		level verbosity
		rest  string
	}{{wholeNotes, both}, {noteTitles, both}, {noteTitles, gateways.String()}, {noteTitles, ""}, {noNotes, gateways.String()}, {noNotes, ""}, {firstDetails, ""}} {
		b.Reset()
		showSummary(b, p, v, layout.level)
		fmt.Fprintf(b, "%s\n%s\n", layout.rest, p.dim(footer))
		if strings.Count(b.String(), "\n") <= screenHeight {
			return
		}
	}
}

// connectionLines adds where a gateway's messages come from, and where they go.
func connectionLines(t *pairs, d *api.Document) {
	t.add("mqtt", mqttLine(&d.MQTT))
	if d.Site != nil && d.Site.VirtualIP != nil {
		t.add("virtual IP", virtualIPLine(d.Site.VirtualIP))
	}
	for _, b := range d.Bridges {
		t.add("bridge", bridgeLine(&b))
	}
	t.add("uplink", uplinkLine(&d.Uplink))
	for _, s := range d.Streams {
		if s.Undeclared && s.Backlog.Records > 0 {
			t.add("retiring", retiringLine(&s, d.Uplink.Kind))
		}
	}
	switch down := d.Downlink; {
	case down == nil:
	case !down.RequestsOnly:
		t.add("commands", commandsLine(down))
	case down.Reading:
		t.add("commands", "none are allowed for devices; the site can be managed through Kafka")
	}
	if d.Gateway.WebUI != "" {
		t.add("web UI", human.Printable(d.Gateway.WebUI))
	}
}

// showInternals prints the partitions and the resources of a gateway.
func showInternals(b *strings.Builder, p colors, d *api.Document, v *fleet.View) {
	g := d.Gateway
	b.WriteByte('\n')
	writeLine(b, "%s of site %s, cistern %s, up %s", p.bold(g.Name), g.Site, g.Version, human.Seconds(g.UptimeSeconds))
	b.WriteByte('\n')
	reason := func(_ *api.Document, p *partitionJSON) string { return human.Printable(p.Reason) }
	showPartitions(b, d, devicePartitions(d), true, reason, "START", "HW", "END", "NEXT", "BACKLOG", "SIZE", "OLDEST", "DLQ", "DROPPED", "LOST", "STATE")
	b.WriteByte('\n')
	var t pairs
	if d.Site != nil {
		t.add("site", quorumLine(d.Site))
		if u := d.UnackedTotal(); u.Records > 0 {
			t.add("unacked", unackedLine(u))
		}
	}
	t.add("backlog", backlogLine(d.BacklogTotal().Shown()))
	if line := orphanedLine(d); line != "" {
		t.add("orphaned", line)
	}
	connectionLines(&t, d)
	if d.Uplink.Bottleneck != "" {
		t.add("limit", human.Printable(d.Uplink.Bottleneck))
	}
	pacing := d.Uplink.Pacing
	usesLocalTime := pacing != nil && (len(pacing.Schedule) > 0 || pacing.DailyBytes > 0)
	if usesLocalTime && g.TimeZone != "" {
		t.add("time zone", human.Printable(g.TimeZone))
	}
	storage := d.Storage
	if i := slices.IndexFunc(v.Gateways, func(o fleet.Gateway) bool { return o.Name == g.Name }); i >= 0 {
		storage.Forecast = v.Gateways[i].Buffer.Forecast // the view knows if the site rejects messages
	}
	t.add("buffer", bufferLine(&storage))
	t.add("disk", storageLine(&d.Storage))
	if s := &d.Storage; s.PackedFiles > 0 {
		t.add("packed", fmt.Sprintf("%s in %s; %s repacked since start", human.Bytes(s.PackedBytes), human.Plural(s.PackedFiles, "file"), human.Plural(s.RepackedSegments, "segment")))
	}
	t.add("budget", budgetLine(&d.Storage))
	if d.Kafka != nil {
		t.add("kafka", fmt.Sprintf("%s; %s", d.Kafka.Address, human.Plural(int64(d.Kafka.Clients), "connection")))
	}
	if r := d.Rejected; r != nil {
		t.add("rejected", fmt.Sprintf("%s kept, in %s of %s", human.Plural(r.Messages, "message"), human.Bytes(r.Bytes), human.Bytes(r.MaxBytes)))
	}
	if s := d.SiteConfig; s != nil && s.Revision > 0 {
		t.add("config", fmt.Sprintf("revision %d for all gateways: `cistern config show`", s.Revision))
	}
	t.add("process", fmt.Sprintf("pid %d, %s of memory (%s anonymous), %.1f s of CPU",
		d.Process.PID, human.Bytes(d.Process.RSSBytes), human.Bytes(d.Process.AnonymousBytes), d.Process.CPUSeconds))
	t.add("data", g.Data)
	boardLines(&t, d.Board)
	t.write(b, p)
}

// retiringLine explains a stream that only its backlog keeps from being retired.
func retiringLine(s *api.Stream, upstream string) string {
	line := fmt.Sprintf("stream %s is in no config, but still has %s to send", s.Name, human.Plural(s.Backlog.Records, "record"))
	if upstream == config.UpstreamMQTT {
		return line
	}
	options := fmt.Sprintf("stream.%s.topic=TOPIC", s.Name)
	// That declares the stream again, so it has to repeat the options that can't change.
	if n := len(s.Partitions); n > 1 {
		options += fmt.Sprintf(" stream.%s.partitions=%d", s.Name, n)
	}
	if s.Lane != metadata.DefaultLane {
		options += fmt.Sprintf(" stream.%s.lane=%s", s.Name, s.Lane)
	}
	return fmt.Sprintf("%s. To redirect its backlog: `cistern config set %s`", line, options)
}

func unackedLine(u api.Unacked) string {
	line := fmt.Sprintf("%s, oldest %s", human.Plural(u.Records, "record"), human.Seconds(u.OldestSeconds))
	if u.Reason != "" {
		line += ": " + human.Printable(u.Reason)
	}
	return line
}

func backlogLine(b api.Backlog) string {
	if b.Records == 0 {
		return "none"
	}
	return fmt.Sprintf("%s, %s, oldest %s", b.Text(), human.Bytes(b.Bytes), human.Seconds(b.OldestSeconds))
}

// orphanedLine returns the backlog in orphaned logs, or "" if there is none.
func orphanedLine(d *api.Document) string {
	var all []string
	for _, s := range d.Streams {
		if s.Origin != "" && s.Backlog.Records > 0 {
			all = append(all, human.Plural(s.Backlog.Records, "record")+" of "+s.Origin)
		}
	}
	if len(all) == 0 {
		return ""
	}
	return strings.Join(all, ", ") + ", from before a change of site or an election; drained first"
}

func uplinkLine(u *status.Uplink) string {
	if u.State == status.UplinkNone {
		return "none configured"
	}
	line := u.State
	if !u.Since.IsZero() {
		line += " for " + human.Age(time.Since(u.Since))
	}
	line += fmt.Sprintf(", %s; %s sent, %s", strings.Join(u.Brokers, ", "), human.Plural(u.Records, "record"), human.Bytes(u.Bytes))
	if u.BytesPerMonth > 0 {
		line += fmt.Sprintf("; %s a month at this rate", human.Bytes(u.BytesPerMonth))
	}
	if u.Resent > 0 {
		line += fmt.Sprintf("; up to %s sent twice, %s out of order", human.Count(u.Resent), human.Count(u.Reordered))
	}
	if u.LastError != "" && u.State != status.UplinkDown { // if it is down, a warning has the error
		line += "; " + human.Printable(u.LastError)
	}
	return line
}

func bufferLine(s *api.Storage) string {
	if s.BacklogBytes > s.CapacityBytes { // the capacity is a cautious estimate, and shrinks with the limit
		return fmt.Sprintf("the backlog takes %s, all of its space; %s", human.Bytes(s.BacklogBytes), s.Forecast)
	}
	return fmt.Sprintf("the backlog takes %s of %s; %s", human.Bytes(s.BacklogBytes), human.Bytes(s.CapacityBytes), s.Forecast)
}

func storageLine(s *api.Storage) string {
	return fmt.Sprintf("%s of %s used, %s free on the file system; %s written in %s since start",
		human.Bytes(s.UsedBytes), human.Bytes(s.MaxBytes), human.Bytes(s.FreeBytes), human.Bytes(s.BytesWritten), human.Plural(s.Commits, "commit"))
}

func budgetLine(s *api.Storage) string {
	reason := ", " + human.Printable(s.WriteBudgetReason)
	line := fmt.Sprintf("%s of writes a day%s", human.Bytes(s.DailyWriteBudget), reason)
	switch {
	case s.DailyWriteBudget == 0:
		return "no limit on writes" + reason
	case s.WriteBudgetThrottled:
		return line + "; acknowledgments are throttled"
	case s.WriteAllowance > 0:
		return fmt.Sprintf("%s; %s of allowance left", line, human.Bytes(s.WriteAllowance))
	}
	return line
}

func mqttLine(m *api.MQTT) string {
	addresses := m.Addresses()
	if len(addresses) == 0 {
		return "no open listener"
	}
	clients := human.Plural(m.Clients, "client")
	if m.ConnectsRejected > 0 {
		clients += fmt.Sprintf(" (%s rejected)", human.Plural(m.ConnectsRejected, "connect"))
	}
	return fmt.Sprintf("%s; %s; %s, %s acknowledged, %s rejected",
		strings.Join(addresses, ", "), clients, human.Plural(m.Received, "message"), human.Count(m.Acked), human.Count(m.Rejected))
}

func commandsLine(s *status.Downlink) string {
	line := fmt.Sprintf("%s pending; %s delivered, %s expired, %s rejected, %s unknown",
		human.Count(s.Pending), human.Count(s.Delivered), human.Count(s.Expired), human.Count(s.Rejected), human.Count(s.Unknown))
	switch {
	case s.Reading:
		line += "; this gateway reads them"
	case s.Error != "":
		line += "; " + human.Printable(s.Error)
	}
	return line
}

func bridgeLine(b *api.Bridge) string {
	line := b.Name + " is connected to " + b.URL
	if !b.Connected {
		line = b.Name + " is not connected to " + b.URL
	}
	if b.Gateway != "" {
		line += " on " + b.Gateway
	}
	in := cmp.Or(b.Inbound, new(status.BridgeInbound))
	out := cmp.Or(b.Outbound, new(status.BridgeOutbound))
	for _, n := range []struct {
		count int64
		text  string
	}{
		{out.Sent, "sent"}, {out.Lag, "behind"}, {out.Unqueued, "not queued"}, {out.Denied, "denied"}, {out.Missed, "missed in gaps"},
		{in.Committed, "received"}, {in.Unmatched, "outside the rules"}, {in.LoopedBack, "came back"}, {in.Rejected, "rejected"},
		{in.DroppedQoS0, "with QoS 0 dropped"}, {in.SessionsLost, "sessions lost"},
	} {
		if n.count > 0 {
			line += fmt.Sprintf(", %s %s", human.Count(n.count), n.text)
		}
	}
	if out.NoRetain {
		line += "; the broker rejects the retain flag"
	}
	if in.LastRejected != "" {
		line += "; last rejected: " + human.Printable(in.LastRejected)
	}
	if reason := cmp.Or(b.Error, out.Limited); b.Connected && reason != "" { // otherwise the warning has it
		line += "; " + human.Printable(reason)
	}
	return line
}
