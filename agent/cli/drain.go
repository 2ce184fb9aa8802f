package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/human"
)

const drainHelp = `Drain shows how the running gateway is sending its records upstream: the backlog
and rate of each partition, and the reason if it is stalled.

    $ cistern drain
    $ cistern drain --watch
    $ cistern drain --until-empty && poweroff

Rates are averaged over the last 30 seconds. DONE IN is how long the backlog
takes to drain at that rate, ignoring new records. --wide adds NEXT, the offset
of the next record to send, and TARGET, its destination.

--watch repeats the output every second until Ctrl-C. --until-empty does so
until the backlog is empty, and then exits with status 0, or with 1 if other
gateways drain some partitions. --json prints one line per update.

These commands control the drain:

    $ cistern drain pause mqtt/3
    $ cistern drain resume mqtt/3
    $ cistern drain skip mqtt/3 --to 4711
    $ cistern drain retry mqtt/3
    $ cistern drain replay --since 6h

In a site, each partition is drained by one gateway. If that is not the one you
query, STATE names it: "at gateway-2". Every gateway shows whether a partition
is paused.
`

// drainView holds the output flags of `cistern drain`.
type drainView struct {
	json, wide, watch, untilEmpty bool
}

func newDrain() *cobra.Command {
	var v drainView
	c := readCommand(&cobra.Command{
		Use:   "drain",
		Short: "show the drain; pause, resume, skip, retry, replay",
		Long:  drainHelp,
		Args:  subcommands,
	}, v.run)
	wideFlag(c, &v.wide)
	c.Flags().BoolVar(&v.watch, "watch", false, "repeat the output every second")
	c.Flags().BoolVar(&v.untilEmpty, "until-empty", false, "repeat until the backlog is empty, then exit")
	globalBool(c, "json", &v.json)
	c.AddCommand(pauseCommand("pause", drainPauseHelp, true), pauseCommand("resume", drainResumeHelp, false), newDrainSkip(), newDrainRetry(), newDrainReplay())
	return c
}

func (v *drainView) run(c *cobra.Command, client *api.Client, _ []string) error {
	tick := time.NewTicker(watchInterval)
	defer tick.Stop()
	out := c.OutOrStdout()
	repeats := v.watch || v.untilEmpty
	screen := repeats && !v.json && onTerminal(out)
	for {
		d, err := client.Status(c.Context())
		if c.Context().Err() != nil {
			return v.interrupted()
		}
		if err != nil {
			return err
		}
		if d.Uplink.State == "none" && d.Site == nil {
			return api.ErrNoUplink
		}
		if err := v.show(out, d, screen); err != nil {
			return err
		}
		if !v.watch && !v.untilEmpty {
			return nil
		}
		if v.untilEmpty && localBacklog(d).Records == 0 {
			return checkOtherDrainers(d)
		}
		if chans.Await(c.Context(), tick.C) != nil {
			return v.interrupted()
		}
	}
}

// interrupted returns the result after Ctrl-C: an error if the command was to wait for an empty
// backlog.
func (v *drainView) interrupted() error {
	if v.untilEmpty {
		return errors.New("interrupted before the backlog was empty")
	}
	return nil
}

func (v *drainView) show(w io.Writer, d *api.Document, screen bool) error {
	var b strings.Builder
	switch {
	case v.json:
		return json.NewEncoder(w).Encode(newDrainJSON(d))
	case screen:
		showDrain(&b, newColors(w), d, v.wide)
		return redraw(w, b.String())
	case v.watch || v.untilEmpty: // not on a terminal: one line each time
		fmt.Fprintf(&b, "%s  uplink %s  backlog %s\n", time.Now().Format(time.TimeOnly), d.Uplink.State, drainBacklogLine(d))
	default:
		showDrain(&b, newColors(w), d, v.wide)
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// drainJSON is the output of `cistern drain --json`.
type drainJSON struct {
	Time           time.Time        `json:"time"`
	Gateway        string           `json:"gateway"`
	Uplink         status.Uplink    `json:"uplink"`
	BacklogRecords int64            `json:"backlog_records"`
	BacklogBytes   int64            `json:"backlog_bytes"`
	Rate           float64          `json:"records_per_second"`
	ByteRate       float64          `json:"bytes_per_second"`
	SecondsLeft    *float64         `json:"seconds_left,omitempty"` // nil if unknown
	Partitions     []drainPartition `json:"partitions"`
}

// drainPartition has the fields of `cistern partitions --json`, and one more.
type drainPartition struct {
	partitionJSON
	Assigned bool `json:"assigned"` // this gateway drains it
}

func newDrainJSON(d *api.Document) *drainJSON {
	backlog := localBacklog(d)
	out := &drainJSON{Time: time.Now().UTC().Truncate(time.Millisecond), Gateway: d.Gateway.Name, Uplink: d.Uplink, BacklogRecords: backlog.Records, BacklogBytes: backlog.Bytes,
		Rate: d.Uplink.RecordsPerSecond, ByteRate: d.Uplink.BytesPerSecond, SecondsLeft: localSecondsLeft(d)}
	for _, p := range drainedPartitions(d) {
		out.Partitions = append(out.Partitions, drainPartition{partitionJSON: p, Assigned: p.drainedHere})
	}
	return out
}

// localBacklog returns the backlog of the partitions that this gateway drains.
func localBacklog(d *api.Document) (sum api.Backlog) {
	for _, p := range drainedPartitions(d) {
		if p.drainedHere {
			sum.Add(p.Backlog)
		}
	}
	return sum
}

// localSecondsLeft returns the seconds until this gateway has drained its backlog, or nil if that is unknown.
// The rate alone does not tell, because it is an average that stays above zero for a while after a drain
// stops.
func localSecondsLeft(d *api.Document) *float64 {
	for _, p := range drainedPartitions(d) {
		wontFinish := d.IsHalted(&p.Partition) || p.Behind != nil
		if p.drainedHere && p.Backlog.Records > 0 && wontFinish {
			return nil
		}
	}
	return api.TimeLeft(localBacklog(d).Records, d.Uplink.RecordsPerSecond)
}

// checkOtherDrainers returns an error listing the partitions that other gateways drain, or nil if there are
// none. This gateway does not know their backlog.
func checkOtherDrainers(d *api.Document) error {
	var others []string
	for _, p := range drainedPartitions(d) {
		if !p.drainedHere {
			others = append(others, api.DrainedAt{Partition: p.name(), Gateway: p.Drainer}.String())
		}
	}
	if len(others) == 0 {
		return nil
	}
	return withHint(errors.New("there is no backlog here, but "+strings.Join(others, ", ")), "run `cistern drain` there as well, or with --gateway")
}

// showDrain prints the drain status in human-readable form. Wide output adds offsets and targets.
func showDrain(b *strings.Builder, p colors, d *api.Document, wide bool) {
	var t pairs
	t.add("uplink", uplinkLine(&d.Uplink))
	if mode := modeLine(&d.Uplink); mode != "" {
		t.add("mode", mode)
	}
	for _, f := range d.Uplink.Fallbacks {
		t.add("fallback", human.Printable(f.Name+": "+f.Detail))
	}
	if d.Uplink.Pacing != nil {
		t.add("pacing", pacingLine(d.Uplink.Pacing, time.Now()))
	}
	t.add("backlog", drainBacklogLine(d))
	if others := d.BacklogTotal().Shown().Records - localBacklog(d).Shown().Records; others > 0 {
		t.add("others", human.Plural(others, "record")+" in partitions that this gateway does not drain")
	}
	if d.DLQ != nil && d.DLQ.Records > 0 {
		t.add("rejected", dlqLine(d.DLQ))
	}
	t.write(b, p)
	b.WriteByte('\n')
	columns := []string{"BACKLOG", "SIZE", "OLDEST", "RECORDS/S", "BYTES/S", "DONE IN", "STATE"}
	if wide {
		columns = append(columns, "NEXT", "TARGET")
	}
	all := drainedPartitions(d)
	for i := range all {
		all[i].StateText = drainState(d, &all[i])
	}
	showPartitions(b, d, all, wide, drainNote, columns...)
}

// dlqLine returns the number of dead-lettered records and the progress of their retries.
func dlqLine(a *api.DLQ) string {
	line := human.Plural(a.Records, "record") + " in the dead-letter queue"
	if len(a.Retries) == 0 {
		return line + "; `cistern status` shows the reason, `cistern drain retry cistern.dlq` sends them again"
	}
	var retries []string
	for _, r := range a.Retries {
		one := fmt.Sprintf("%s of %s (%s)", human.Count(r.Records), r.Partition, r.State)
		if r.Error != "" {
			one = fmt.Sprintf("%s of %s (%s: %s)", human.Count(r.Records), r.Partition, r.State, human.Printable(r.Error))
		}
		retries = append(retries, one)
	}
	return line + "; sending again: " + strings.Join(retries, ", ")
}

// drainState returns the state of a partition's drain. If another gateway drains it, that is the
// gateway's name, unless the drain is paused.
func drainState(d *api.Document, p *partitionJSON) string {
	switch {
	case d.Site == nil || p.drainedHere || p.Paused:
		return p.StateText
	case p.Drainer != "":
		return "at " + p.Drainer
	}
	return "no gateway"
}

// drainBacklogLine returns the backlog of this gateway, the rate of its drain, and the time left.
func drainBacklogLine(d *api.Document) string {
	backlog := localBacklog(d).Shown()
	u := &d.Uplink
	if lingering := localBacklog(d).Lingering; backlog.Records == 0 && lingering > 0 {
		return "none; " + human.Plural(lingering, "record") + " on the way (linger)"
	}
	if backlog.Records == 0 {
		return "none"
	}
	line := fmt.Sprintf("%s, %s; %s records/s", backlog.Text(), human.Bytes(backlog.Bytes), human.Rate(u.RecordsPerSecond))
	if u.RecordsPerSecond > 0 {
		line += fmt.Sprintf(", %s/s", human.Bytes(int64(u.BytesPerSecond)))
	}
	if seconds := localSecondsLeft(d); seconds != nil {
		line += "; done in " + human.Seconds(*seconds)
	}
	return line
}

// drainNote returns the note shown below the table for a partition: its flows, the counts of records that
// were not drained normally, and the reason for its state.
func drainNote(_ *api.Document, r *partitionJSON) string {
	if !r.drainedHere {
		return ""
	}
	var notes []string
	if len(r.Flows) > 1 {
		for _, f := range r.Flows {
			note := fmt.Sprintf("%s %s in backlog", f.Kind, human.Count(f.Lag))
			if f.Kind == drain.Backfill {
				note = fmt.Sprintf("%s from %s: %s in backlog", f.Kind, human.Count(f.Position), human.Count(f.Lag))
			}
			if f.State != "" && f.State != r.State {
				note += " (" + f.State + ")"
			}
			notes = append(notes, note)
		}
	}
	for _, n := range []struct {
		count int64
		text  string
	}{
		{r.InDLQ, "dead-lettered"}, {r.Skipped, "skipped"}, {r.Missed, "dropped or lost"}, {r.Restamped, "sent with new timestamps"},
		{r.TimeIgnored, "without a usable time"}, {r.Abandoned, "upstream, but lost here"},
	} {
		if n.count > 0 {
			notes = append(notes, human.Count(n.count)+" "+n.text)
		}
	}
	if r.Reason != "" {
		notes = append(notes, human.Printable(r.Reason))
	}
	return strings.Join(notes, "; ")
}

func modeLine(u *status.Uplink) string {
	line := u.Kind
	if u.Mode != "" {
		line += ", " + u.Mode
	}
	if u.ModeReason != "" {
		line += ": " + human.Printable(u.ModeReason)
	}
	return line
}

// pacingLine returns the limits of the uplink: schedule, rate and daily volume.
func pacingLine(p *status.Pacing, now time.Time) string {
	var parts []string
	if !p.Open {
		closed := "closed"
		if p.Reason != "" {
			closed += ": " + p.Reason
		}
		if !p.Until.IsZero() {
			closed += fmt.Sprintf(", opens in %s (%s)", human.Age(max(0, p.Until.Sub(now))), p.Until.Local().Format("Mon 15:04"))
		}
		parts = append(parts, closed)
	}
	if p.BytesPerSecond > 0 {
		limit := "at most " + human.Bytes(p.BytesPerSecond) + "/s"
		if p.Ramping {
			limit += ", rising"
		}
		parts = append(parts, limit)
	}
	if len(p.Schedule) > 0 {
		parts = append(parts, "schedule "+strings.Join(p.Schedule, ", "))
	}
	if p.DailyBytes > 0 {
		parts = append(parts, fmt.Sprintf("%s of %s today", human.Bytes(p.BytesToday), human.Bytes(p.DailyBytes)))
	}
	if p.ClockUnset {
		parts = append(parts, "the clock was never set: the schedule is off, and a day is any 24 hours")
	}
	if len(parts) == 0 {
		return "none"
	}
	return strings.Join(parts, "; ")
}
