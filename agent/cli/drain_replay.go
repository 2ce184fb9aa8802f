package cli

import (
	"cmp"
	"context"
	"fmt"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
)

const drainReplayHelp = `Replay sends stored records upstream again, in order and to the same topics and
partitions. Keys, payloads, headers and timestamps are unchanged. A new header,
cistern.replayed, holds the replay's id. Nothing is sent to devices.

    $ cistern drain replay --since 6h
    $ cistern drain replay --since '2026-03-01 08:00' --until 2026-03-02
    $ cistern drain replay --since beginning --stream mqtt --topic 'line1/#'

A TIME is an age (90m, 7d), a local date and time as "cistern tail" prints it,
an RFC 3339 time, milliseconds since 1970, or "now". Records are selected by
their time of arrival. Those still in the backlog are left to the drain.

If retention has deleted part of the range, replay sends nothing and reports
what is stored. In a site it covers all partitions, whichever gateway has them.
It shares the uplink's limits with the drain, and waits while the uplink is down
or the drain is paused.

The replay runs as long as this command does. After Ctrl-C or a restart of a
gateway, the same command starts a new replay and sends the whole range again.
The exit status is 0 only if no record of the range failed.
`

// replayFlags holds the flags of `cistern drain replay`.
type replayFlags struct {
	selectionFlags
	json    bool
	request api.ReplayRequest
}

func newDrainReplay() *cobra.Command {
	var f replayFlags
	c := gatewayCommand(&cobra.Command{
		Use:     "replay --since TIME",
		Short:   "send stored records upstream again",
		Long:    drainReplayHelp,
		Args:    arguments(0, 0, "no arguments; specify a stream with --stream"),
		PreRunE: func(*cobra.Command, []string) error { return f.check(time.Now()) },
	}, f.run)
	f.addTo(c)
	c.Flags().BoolVar(&f.request.Force, "force", false, "even if a part of the range was deleted")
	c.Flags().StringVar(&f.request.Records, "records", "", "only a `RANGE` from \"cistern verify\", or "+api.PreviousCluster)
	globalBool(c, "json", &f.json)
	return c
}

const timeHint = `times look like 90m, 7d, 2026-03-01, "2026-03-01 08:00" or 2026-03-01T08:00:00Z`

func (f *replayFlags) check(now time.Time) error {
	if f.request.Records != "" {
		if f.since+f.until != "" || len(f.streams)+len(f.topics) > 0 {
			return usageError("", "--records can't be combined with --since, --until, --stream or --topic")
		}
		if _, err := record.ParseLogRange(f.request.Records); err != nil && f.request.Records != api.PreviousCluster {
			return usageError("", "--records: %w", err)
		}
		return nil
	}
	if f.since == "" && len(f.topics) == 0 {
		return usageError(timeHint+"; --since beginning replays all that is stored", "--since is missing")
	}
	return f.parse(&f.request, now)
}

// selectionFlags holds the flags with which replay and skip select records.
type selectionFlags struct {
	since, until    string
	streams, topics []string
}

func (f *selectionFlags) addTimesTo(c *cobra.Command) {
	c.Flags().StringVar(&f.since, "since", "", "the earliest `TIME`, or beginning")
	c.Flags().StringVar(&f.until, "until", "", "stop before this `TIME` (default: no limit)")
}

func (f *selectionFlags) addTo(c *cobra.Command) {
	f.addTimesTo(c)
	c.Flags().StringArrayVar(&f.streams, "stream", nil, "only this `STREAM`")
	c.Flags().StringArrayVar(&f.topics, "topic", nil, "only MQTT topics that match this `FILTER`")
}

// parse sets the stream, topic and times of r.
func (f *selectionFlags) parse(r *api.ReplayRequest, now time.Time) error {
	if len(f.streams) > 1 || len(f.topics) > 1 {
		return usageError("run the command once for each", "--stream and --topic can be given only once")
	}
	r.Stream = cmp.Or(f.streams...)
	r.Topic = cmp.Or(f.topics...)
	if len(f.topics) > 0 && !packet.ValidFilter(r.Topic) {
		return usageError("filters look like 'test/#' or 'plant/+/debug'", "--topic is %q, which is not an MQTT topic filter", r.Topic)
	}
	var ok bool
	if f.since != "" && f.since != "beginning" {
		if r.Since, ok = parseTime(f.since, now); !ok {
			return usageError(timeHint, "--since is %q, which is not a time", f.since)
		}
	}
	if f.until == "" {
		return nil
	}
	if r.Until, ok = parseTime(f.until, now); !ok {
		return usageError(timeHint, "--until is %q, which is not a time", f.until)
	}
	if !r.Until.After(r.Since) {
		return usageError("the range ends before --until", "--until (%s) is not after --since (%s)", formatTime(r.Until), formatTime(r.Since))
	}
	return nil
}

// gatewayTime returns the time before which the ages among the given TIME arguments lie. That is the gateway's, because this host's
// clock may be the wrong one whose timestamps the gateway has corrected.
func gatewayTime(ctx context.Context, client *api.Client, times ...string) time.Time {
	isAge := func(s string) bool {
		_, err := config.ParseDuration(s)
		return s == "now" || (s != "" && err == nil)
	}
	if slices.ContainsFunc(times, isAge) {
		if r, err := api.GetClock.Send(ctx, client); err == nil && !r.Now.IsZero() { // the next request reports the error
			return r.Now.Local()
		}
	}
	return time.Now()
}

// parseTime parses "now", an age before now, a date with an optional time and zone, or a Unix time in seconds
// or milliseconds. The default zone is that of now.
func parseTime(s string, now time.Time) (t time.Time, ok bool) {
	if s == "now" {
		return now, true
	}
	if n, err := strconv.ParseUint(s, 10, 63); err == nil {
		if len(s) == len("1700000000") {
			return time.Unix(int64(n), 0), true
		}
		return time.UnixMilli(int64(n)), len(s) == len("1700000000000") // other numbers are more likely offsets, or lack a unit
	}
	if age, err := config.ParseDuration(s); err == nil {
		return now.Add(-age), true
	}
	for _, layout := range []string{time.RFC3339, "2006-01-02T15:04Z07:00", "2006-01-02T15:04:05", "2006-01-02T15:04", time.DateOnly} {
		if t, err := time.ParseInLocation(layout, strings.Replace(s, " ", "T", 1), now.Location()); err == nil {
			return t, true
		}
	}
	return t, false
}

// replayResult is the output of --json.
type replayResult struct {
	api.ReplayProgress
	Complete bool   `json:"complete"`
	Error    string `json:"error,omitempty"` // the reason the replay stopped early
}

func (f *replayFlags) run(c *cobra.Command, client *api.Client, _ []string) error {
	if err := f.parse(&f.request, gatewayTime(c.Context(), client, f.since, f.until)); err != nil {
		return err
	}
	meter := replayMeter{progressBar: newProgressBar(c.ErrOrStderr())}
	ctx := c.Context()
	if !signal.Ignored(syscall.SIGHUP) { // nohup ignores it
		var stop func()
		ctx, stop = signal.NotifyContext(ctx, syscall.SIGHUP) // so that the result is printed when the session ends
		defer stop()
	}
	var result replayResult
	err := client.Replay(ctx, f.request, func(p api.ReplayProgress) {
		result.ReplayProgress = p
		meter.show(&p, time.Now())
	})
	meter.clear()
	if err != nil && ctx.Err() != nil {
		err = fault.OutcomeUnknown.Errorf("interrupted")
	}
	if result.ID == "" || (err != nil && result.Records == 0) { // nothing was sent
		return err
	}
	result.Complete = err == nil && len(result.Problems) == 0
	if err != nil {
		result.Error = err.Error()
	}
	if err := printResult(c, &result, showReplay); err != nil {
		return err
	}
	const again = "the same command starts a new replay, which also sends the records of this one again"
	switch {
	case err != nil:
		return withHint(fault.OutcomeUnknown.Errorf("the replay is incomplete: %w; more records than reported may have arrived", err), again)
	case !result.Complete:
		return withHint(fault.OutcomeUnknown.Errorf("the replay is incomplete"), again)
	}
	return nil
}

func showReplay(b *strings.Builder, _ colors, r *replayResult) {
	records := human.Plural(r.Records, "record")
	if r.Sent != r.Records {
		records = human.Count(r.Sent) + " of " + records
	}
	fmt.Fprintf(b, "replayed %s, with the header cistern.replayed=%s\n", records, r.ID)
	for _, note := range []struct {
		count int64
		text  string
	}{
		{r.Backlog, "left to the drain: %s of the range, still in the backlog"},
		{r.Undated, "not replayed: %s from before the clock was set; --since beginning includes these"},
		{r.Restamped, "new timestamps: %s, since the topic would not keep their own; the header cistern.time has the original"},
		{r.Orphaned, "from orphaned logs: %s; if several gateways kept a copy, each one is sent"},
	} {
		if note.count > 0 {
			fmt.Fprintf(b, note.text+"\n", human.Plural(note.count, "record"))
		}
	}
	if r.PossibleDuplicates {
		b.WriteString("possible duplicates: some records were sent again after a failure, and the upstream may already have had them\n")
	}
	for _, problem := range r.Problems {
		fmt.Fprintf(b, "failed: %s\n", human.Printable(problem))
	}
}

// replayMeter shows the progress of a replay.
type replayMeter struct {
	progressBar
	waitReason string // the last reason that was printed
}

func (m *replayMeter) show(p *api.ReplayProgress, now time.Time) {
	if p.WaitReason != m.waitReason && p.WaitReason != "" {
		m.clear()
		writeLine(m.out, "waiting: %s", human.Printable(p.WaitReason))
	}
	m.waitReason = p.WaitReason
	m.isWaiting = p.WaitReason != ""
	if p.Searching {
		m.draw(fmt.Sprintf("searching: %s so far", human.Plural(p.Records, "record")), 0, now)
		return
	}
	m.showRecords(p.Sent+p.Rejected+p.Missing, p.Records, now)
}
