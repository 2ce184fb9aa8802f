package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/agent/verify"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

const verifyHelp = `Verify checks that Kafka has every record that the sites have drained, once and
in order. It connects like "cistern fleet", reads the status reports and the
topics that they name, and needs no connection to a site.

    $ cistern verify --brokers kafka.example.com:9092
    $ cistern verify --config fleet.toml --site plant-7 --since 24h

It lists each gap with the command that fills it. A TIME is an age (90m, 7d), a
local date and time, or an RFC 3339 time. Without --since, it reads everything.

The exit status is 0 if the records are complete, 4 if some are missing,
duplicated or out of order, and 8 if that is unknown or a site has not reached
--until yet.
`

// verifyCommand holds the flags of `cistern verify`.
type verifyCommand struct {
	upstream upstreamFlags
	times    selectionFlags
	topic    string
	sites    siteFlag
}

func newVerify() *cobra.Command {
	var f verifyCommand
	c := &cobra.Command{
		Use:   "verify",
		Short: "check that Kafka has every record, once and in order",
		Long:  verifyHelp,
		Args:  arguments(0, 0, "no arguments"),
		RunE:  func(c *cobra.Command, _ []string) error { return f.run(c) },
	}
	f.upstream.add(c)
	f.times.addTimesTo(c)
	c.Flags().StringVar(&f.topic, "topic", metadata.StatusStream, "the status `TOPIC`")
	f.sites.add(c)
	c.Flags().Bool("json", false, "print everything as JSON")
	f.sites.takeArguments(c)
	return c
}

func (v *verifyCommand) run(c *cobra.Command) error {
	var times api.ReplayRequest
	if err := v.times.parse(&times, time.Now()); err != nil {
		return err
	}
	sites, err := v.sites.find()
	if err != nil {
		return err
	}
	client, site, err := v.upstream.reportsOf(sites, "verify")
	if err != nil {
		return err
	}
	reports := fleet.NewReader(client, v.topic, "") // of all sites, since a log may have moved to another one
	defer reports.Close()
	history := verify.History{}
	if err := reports.LoadAll(c.Context(), history.Add); err != nil {
		return err
	}
	view := reports.View(c.Context(), "")
	switch {
	case len(view.Sites) == 0:
		return fmt.Errorf("topic %q has no status reports, which name the topics to check", v.topic)
	case site != "" && !slices.ContainsFunc(view.Sites, func(s fleet.Site) bool { return cmp.Or(s.SharedName, s.Name) == site }):
		return noSuchSite(site)
	}
	if err := v.times.parse(&times, view.Time); err != nil { // again, since ages must not count from a clock that is behind Kafka's
		return err
	}
	bar := newProgressBar(c.ErrOrStderr())
	result, err := verify.Run(c.Context(), verify.Config{Kafka: client, Fleet: &view, History: history, Site: site, Since: times.Since, Until: times.Until,
		Progress: func(read, total int64) { bar.showRecords(read, total, time.Now()) }})
	bar.clear()
	if err != nil {
		return err
	}
	return cmp.Or(printResult(c, result, showVerified), outcomeErrors[result.Outcome])
}

var outcomeErrors = map[verify.Outcome]error{
	verify.Faulty:   &exitError{err: errors.New("records are missing, duplicated or out of order"), code: exitDamaged},
	verify.Unproven: &exitError{err: errors.New("no fault was found, but the time range is not known to be complete"), code: exitUnknown},
}

// maxFindings is the number of findings that are listed for each site.
const maxFindings = 20

func showVerified(b *strings.Builder, p colors, r *verify.Result) {
	name := func(s *verify.Site) string { return cmp.Or(human.Printable(s.Name), "(no site)") }
	t := table{left: []int{5}}
	t.row("SITE", "RECORDS", "MISSING", "DUPLICATES", "OUT OF ORDER", "COMPLETE UP TO")
	for _, s := range r.Sites {
		t.row(name(s), human.Count(s.Records), human.Count(s.Missing), human.Count(s.Duplicates), human.Count(s.OutOfOrder), completeText(s.Completeness, r.Time))
	}
	t.write(b)
	for _, s := range r.Sites {
		if len(s.Findings) == 0 && s.Replayed == 0 {
			continue
		}
		fmt.Fprintf(b, "\n%s\n", p.bold(name(s)))
		for i := range min(len(s.Findings), maxFindings) {
			showFinding(b, &s.Findings[i], r.Time)
		}
		if more := len(s.Findings) - maxFindings; more > 0 {
			writeLine(b, "and %s more: --json lists all", human.Count(more))
		}
		if s.Replayed > 0 {
			writeLine(b, "replayed: %s, not counted as duplicates", human.Plural(s.Replayed, "record"))
		}
	}
	for _, reason := range r.Unread {
		b.WriteByte('\n')
		writeLine(b, "unknown: %s; see `cistern fleet`", reason)
	}
}

func showFinding(b *strings.Builder, f *verify.Finding, now time.Time) {
	if f.Warning != "" {
		writeLine(b, "%s: %s: %s", f.Kind, f.Warning, human.Printable(f.Reason))
		return
	}
	subject := f.Log
	if f.Records > 0 {
		subject = fmt.Sprintf("%s of %s, %s", human.Plural(f.Records, "record"), f.Log, offsetsText(f))
	}
	switch since, until := timeOfDay(f.Since, now), timeOfDay(f.Until, now); {
	case !f.Since.IsZero() && !f.Until.IsZero():
		subject += ", between " + since + " and " + until
	case !f.Since.IsZero():
		subject += ", after " + since
	case !f.Until.IsZero():
		subject += ", before " + until
	}
	parts := slices.DeleteFunc([]string{string(f.Kind), subject, f.Reason}, func(part string) bool { return part == "" })
	writeLine(b, "%s", human.Printable(strings.Join(parts, ": ")))
	if f.Command != "" {
		fmt.Fprintf(b, "    $ %s\n", f.Command)
	}
}

func offsetsText(f *verify.Finding) string {
	switch {
	case f.First == f.Last:
		return fmt.Sprintf("offset %d", f.First)
	case f.Records <= f.Last-f.First:
		return fmt.Sprintf("among offsets %d to %d", f.First, f.Last)
	}
	return fmt.Sprintf("offsets %d to %d", f.First, f.Last)
}
