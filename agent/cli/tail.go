package cli

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/admin/tail"
	"cistern/agent/api"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/human"
)

const tailHelp = `Tail prints the records of the running gateway as they are stored. FILTER is an
MQTT topic filter. Without it all records are printed.

    $ cistern tail 'plant/+/temp'
    $ cistern tail -n 3 --follow=false
    $ cistern tail 'alarm/#' --since 2h
    $ cistern tail --from beginning --follow=false --json > all.ndjson
    $ cistern tail 'plant/#' --since 2d --until 1d --csv > plant.csv
    $ cistern tail --stream cistern.rejected --from beginning

By default it starts with the next new record. -n starts with the last N that
match, --since with those since a time, and --from beginning with the oldest.
With none of these, --until starts with the oldest, and --follow=false prints
the last 10. With either, tail ends at the last stored record, and fails if
any may be missing. While it follows, it warns about them. TIME is an age such
as 10m or 2d, or a local time such as "2026-03-01 14:00".

Times from a clock that was not set are corrected, as they are for Kafka. If
that is impossible, the time is followed by ?, and --since and --until print
the record if it may be in their range.

The stream cistern.rejected holds the messages that the site has rejected and
keeps, each with the reason: the client has no permission to publish to its
topic, the topic has no route, or the message is too large. The stream
cistern.dlq holds the records that the upstream rejected, each with its
partition and the reason.

Records are printed in time order, except that those of one commit are grouped
by partition. All printed records are on disk and acknowledged. In a site, tail
prints the records of all gateways.

With --json each line is a record with stream, partition, offset, time, topic,
key, headers and value. A payload that is not text is in value_base64. The
value is then null, as it is for a record without a payload. time_uncertain
takes the place of the ?.

--csv is for spreadsheets. Times are in UTC, binary values begin with base64:,
and a ' is put before text that could run as a formula. The column time_note
says if a time is uncertain. If records may be missing, the last row begins
with INCOMPLETE.
`

// defaultTailRecords is the default of -n with --follow=false, as in tail(1).
const defaultTailRecords = 10

func newTail() *cobra.Command {
	var from, since, until string
	var asJSON, asCSV bool
	q := api.TailQuery{Filter: "#"}
	c := gatewayCommand(&cobra.Command{
		Use:   "tail [FILTER]",
		Short: "print records as they are stored",
		Long:  tailHelp,
		Args:  arguments(0, 1, "one FILTER at most; quote it, since # begins a comment in most shells"),
	}, func(c *cobra.Command, client *api.Client, args []string) error {
		if len(args) > 0 {
			q.Filter = args[0]
		}
		if err := checkTail(&q, from, since, until, gatewayTime(c.Context(), client, since, until)); err != nil {
			return err
		}
		if asJSON && asCSV {
			return usageError("remove one of them", "--csv can't be used with --json")
		}
		switch hasStart := q.Beginning || since != "" || c.Flags().Changed("last"); {
		case hasStart:
		case until != "":
			q.Beginning = !c.Flags().Changed("from")
		case !q.Follow:
			q.Last = defaultTailRecords
		}
		q.OnGap = warnOfGaps(c)
		if asCSV {
			return exportCSV(c, client, q)
		}
		out := c.OutOrStdout()
		p := newColors(out)
		isExplained := false
		return runTail(c.Context(), client, q, func(r *api.TailRecord) error {
			if asJSON {
				return json.NewEncoder(out).Encode(r)
			}
			if r.TimeUncertain && !isExplained {
				isExplained = true
				writeLine(c.ErrOrStderr(), "A time with ? is uncertain: the gateway's clock was not set.")
			}
			return showRecord(out, p, r)
		})
	})
	c.Flags().StringVar(&from, "from", "end", "begin at this `POSITION`: beginning or end")
	c.Flags().StringVar(&since, "since", "", "begin with the records since this `TIME`")
	c.Flags().StringVar(&until, "until", "", "end with the records up to this `TIME`")
	c.Flags().Int64VarP(&q.Last, "last", "n", 0, "begin with the last `N` records")
	c.Flags().StringVar(&q.Stream, "stream", "", "print only this `STREAM`")
	c.Flags().Int64Var(&q.Limit, "limit", 0, "stop after `N` records (0: never)")
	c.Flags().BoolVar(&q.Follow, "follow", true, "wait for more records at the end")
	c.Flags().BoolVar(&asCSV, "csv", false, "print CSV, for spreadsheets")
	globalBool(c, "json", &asJSON)
	return c
}

func checkTail(q *api.TailQuery, from, since, until string, now time.Time) error {
	q.Beginning = from == "beginning"
	if since != "" {
		var ok bool
		if q.Since, ok = parseTime(since, now); !ok {
			return usageError(timeHint, "--since is %q, which is not a time", since)
		}
	}
	if until != "" {
		var ok bool
		if q.Until, ok = parseTime(until, now); !ok {
			return usageError(timeHint, "--until is %q, which is not a time", until)
		}
		q.Follow = false
	}
	switch {
	case until != "" && q.Until.Before(q.Since):
		return usageError("ages count back from now, as in --since 2h --until 1h", "--until is %s, which is before --since", formatTime(q.Until))
	case !q.Beginning && from != "end":
		return usageError("", "--from is %q; it must be beginning or end", from)
	case q.Follow && q.Since.After(now):
		return usageError("for a time in the past, give an age such as --since 10m", "--since is %s, which is in the future", formatTime(q.Since))
	case q.Last < 0:
		return usageError("", "-n is %d; it must not be negative", q.Last)
	case q.Limit < 0:
		return usageError("", "--limit is %d; it must not be negative", q.Limit)
	case q.Beginning && q.Last > 0:
		return usageError("to print the first N records, use --limit N", "-n begins with the last records, so it can't be used with --from beginning")
	case q.Beginning && since != "":
		return usageError("remove one of them", "--since can't be used with --from beginning")
	case !packet.ValidFilter(q.Filter):
		return usageError("+ stands for one level, # for all the rest, each alone between slashes", "%q is not a topic filter", q.Filter)
	}
	return nil
}

func runTail(ctx context.Context, client *api.Client, q api.TailQuery, show tail.Emit) error {
	err := client.Tail(ctx, q, show)
	switch {
	case ctx.Err() == nil:
		return err
	case !q.Follow:
		return errors.New("interrupted before the last record")
	}
	return nil // Ctrl-C is the normal way to stop following
}

func exportCSV(c *cobra.Command, client *api.Client, q api.TailQuery) error {
	rows, err := tail.NewCSV(unwrap(c.OutOrStdout())) // it encodes control characters itself, but keeps line breaks
	if err != nil {
		return err
	}
	var skipped error
	warn := q.OnGap
	q.OnGap = func(gap api.TailGap) error {
		skipped = cmp.Or(skipped, gapError(gap))
		return warn(gap)
	}
	err = runTail(c.Context(), client, q, rows.Write)
	if cause := cmp.Or(err, skipped); cause != nil {
		_ = rows.WriteIncomplete(cause) // err may be that the output can't be written
	}
	return err
}

// warnOfGaps returns an api.TailQuery.OnGap that prints a warning.
func warnOfGaps(c *cobra.Command) func(api.TailGap) error {
	return func(gap api.TailGap) error { return writeLine(c.ErrOrStderr(), "Warning: %s", gapError(gap)) }
}

// gapError describes the records that a tail has skipped.
func gapError(gap api.TailGap) error {
	return fmt.Errorf("skipped %s of %s/%d at offset %d: %s", human.Plural(gap.To-gap.From, "record"), gap.Stream, gap.Partition, gap.From, gap.Reason)
}

// showRecord prints one record on one line.
func showRecord(w io.Writer, p colors, r *api.TailRecord) error {
	value := "(null)"
	switch {
	case r.Value != nil:
		value = human.Printable(strings.TrimRight(*r.Value, "\r\n"))
	case r.ValueBase64 != nil:
		value = "base64:" + base64.StdEncoding.EncodeToString(r.ValueBase64)
	}
	if reason := tail.RejectedReason(r); reason != "" {
		value = p.yellow("rejected: "+human.Printable(reason)) + "  " + value
	}
	topic := cmp.Or(r.Topic, "-") // records of Kafka clients may have none
	when := p.dim(r.Time.Local().Format("2006-01-02 15:04:05.000"))
	if r.TimeUncertain {
		when += p.yellow("?")
	}
	_, err := fmt.Fprintf(w, "%s  %s  %s\n", when, p.bold(human.Printable(topic)), value)
	return err
}
