package main

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/status"
	"cistern/gossip/human"
	"cistern/gossip/metadata"
)

const drainPauseHelp = `Pause stops the drain of all partitions, of a stream, or of one partition. On a
site it does so at all gateways. They still accept and store new records. The
drain stays paused until "drain resume", also after a restart, or if another
gateway takes it over.

    $ cistern drain pause
    $ cistern drain pause mqtt
    $ cistern drain pause mqtt/3

The centre may still confirm records that were sent just before. Reports of the
gateways go on, so that the centre knows of the pause.
`

const drainResumeHelp = `Resume continues the paused drain of all partitions, of a stream, or of one
partition.

    $ cistern drain resume
    $ cistern drain resume mqtt/3
`

const drainSkipHelp = `Skip gives up undrained records of a partition: those below an offset, or all
that are confirmed now. The gateway will never send them to the centre. They
stay on flash until retention deletes them; until then "cistern export --from"
can export them.

    $ cistern drain skip mqtt/3 --to 4711
    $ cistern drain skip mqtt/3 --to end --why 'test data of the installation'

Skip shows the offsets and times of the records, and asks for confirmation.

Skip also deletes all records in this gateway's quarantine:

    $ cistern drain skip cistern.quarantine --to end
`

const drainRetryHelp = `Retry sends quarantined records again. These are records that the centre
refused. First remove the reason at the centre: "cistern status" names it. Retry
sends all quarantined records, those of a stream, or those of one partition.

    $ cistern drain retry
    $ cistern drain retry mqtt
    $ cistern drain retry mqtt/3

They are sent beside new records, in their order, each once, with their original
times. Records that the centre refuses again return to the quarantine. "cistern
status" shows how many are left. Retry continues after a restart until all were
sent.

On a site each gateway keeps the records that were refused when it drained, and
all of them send these again.
`

func newDrainRetry() *cobra.Command {
	return gatewayCommand(&cobra.Command{
		Use:   "retry [STREAM[/PARTITION]]",
		Short: "send records again that the centre refused",
		Long:  drainRetryHelp,
		Args:  arguments(0, 1, "one STREAM or STREAM/PARTITION at most"),
	}, func(c *cobra.Command, client *status.Client, args []string) error {
		stream, partition, err := parseSelection(args)
		if err != nil {
			return err
		}
		a, err := status.RetryDrain.Send(c.Context(), client, status.RetryOrder{Stream: stream, Partition: partition})
		if err != nil {
			return err
		}
		for _, r := range a.Done {
			writeLine(c.OutOrStdout(), "sending again: %s of %s", human.Plural(r.Records, "record"), r.Partition)
		}
		switch {
		case len(a.Elsewhere) > 0:
			return withHint(errors.New("not all quarantined records are sent again; these gateways did not take the order: "+strings.Join(a.Elsewhere, ", ")), orderAgain)
		case len(a.Done) == 0:
			writeLine(c.OutOrStdout(), "there are no quarantined records")
		}
		return nil
	})
}

func newDrainPause() *cobra.Command { return pauseCommand("pause", drainPauseHelp, true) }

func newDrainResume() *cobra.Command { return pauseCommand("resume", drainResumeHelp, false) }

func pauseCommand(name, help string, on bool) *cobra.Command {
	return gatewayCommand(&cobra.Command{
		Use:   name + " [STREAM[/PARTITION]]",
		Short: name + " the drain of all partitions, of a stream, or of one",
		Long:  help,
		Args:  arguments(0, 1, "one STREAM or STREAM/PARTITION at most"),
	}, func(c *cobra.Command, client *status.Client, args []string) error {
		stream, partition, err := parseSelection(args)
		if err != nil {
			return err
		}
		a, err := status.PauseDrain.Send(c.Context(), client, status.PauseOrder{Stream: stream, Partition: partition, On: on})
		if err != nil {
			return err
		}
		if len(a.Done) > 0 {
			if _, err := fmt.Fprintf(c.OutOrStdout(), "%sd: %s\n", name, strings.Join(a.Done, ", ")); err != nil {
				return err
			}
		}
		return checkFailed(a.Elsewhere, name)
	})
}

// parseSelection parses the argument [STREAM[/PARTITION]]. Without it all partitions are selected.
func parseSelection(args []string) (stream string, partition int32, err error) {
	if len(args) == 0 {
		return "", status.AllPartitions, nil
	}
	if strings.Contains(args[0], "/") {
		id, err := parsePartition(args[0])
		return id.Stream, id.Partition, err
	}
	if err := metadata.ValidateStreamName(args[0]); err != nil {
		return "", 0, usageError("`cistern drain` lists partitions", "%w", err)
	}
	return args[0], status.AllPartitions, nil
}

// orderAgain is the hint if some gateways did not take an order.
const orderAgain = "when they are in touch again, repeat the command"

// checkFailed returns an error that names the partitions that could not be paused or resumed, or nil
// without any.
func checkFailed(failed []status.DrainedAt, command string) error {
	if len(failed) == 0 {
		return nil
	}
	var reasons human.Groups
	for _, f := range failed {
		reason := "drained by " + cmp.Or(f.Gateway, "no gateway now")
		if f.Error != "" {
			reason += ": " + f.Error
		}
		reasons.Add(f.Partition, reason)
	}
	var all []string
	for reason, partitions := range reasons.All() {
		all = append(all, fmt.Sprintf("%s (%s)", strings.Join(partitions, ", "), reason))
	}
	return withHint(errors.New("not "+command+"d: "+strings.Join(all, "; ")), orderAgain)
}

func newDrainSkip() *cobra.Command {
	var to string
	var yes bool
	o := status.SkipOrder{}
	c := gatewayCommand(&cobra.Command{
		Use:   "skip STREAM/PARTITION --to OFFSET|end",
		Short: "give up undrained records",
		Long:  drainSkipHelp,
		Args:  arguments(1, 1, "one STREAM/PARTITION"),
	}, func(c *cobra.Command, client *status.Client, args []string) error {
		if strings.TrimSuffix(args[0], "/0") == metadata.QuarantineStream {
			if to != "end" {
				return usageError("add --to end", "quarantined records can only be deleted all at once")
			}
			return skipQuarantined(c, client, o, yes)
		}
		id, err := parsePartition(args[0])
		if err != nil {
			return err
		}
		o.Stream, o.Partition = id.Stream, id.Partition
		if o.To, err = parseSkipTo(to); err != nil {
			return err
		}
		return skip(c, client, id, o, yes)
	})
	c.Flags().StringVar(&to, "to", "", "skip the records below this `OFFSET`, or end")
	c.Flags().StringVar(&o.Why, "why", "by the operator", "a `TEXT` for the log")
	yesFlag(c, &yes)
	return c
}

func parseSkipTo(s string) (int64, error) {
	if s == "end" {
		return status.SkipToEnd, nil
	}
	n, err := parseOffset(s)
	if err != nil {
		return 0, usageError("--to 4711 skips the records below offset 4711, --to end all confirmed records", "--to is %q; allowed are offsets, and end", s)
	}
	return n, nil
}

// parseOffset parses an offset. Commas are allowed, as in the tables: 12,345.
func parseOffset(s string) (int64, error) {
	n, err := strconv.ParseUint(strings.ReplaceAll(s, ",", ""), 10, 63)
	return int64(n), err
}

// skip shows the records that would be given up, asks for confirmation, and skips exactly these.
func skip(c *cobra.Command, client *status.Client, id metadata.PartitionID, o status.SkipOrder, yes bool) error {
	preview := o
	preview.Try = true
	a, err := status.SkipDrain.Send(c.Context(), client, preview)
	if err != nil {
		return err
	}
	if a.Records <= 0 {
		return withHint(fmt.Errorf("there is nothing to skip in %s: the drain is at offset %d", id, a.First), "`cistern drain --wide` shows the next offset of each partition")
	}
	writeLine(c.ErrOrStderr(), "%s: %s will never reach the centre from this gateway. They stay on flash until retention deletes them.", id, describeRange(&a))
	if err := confirm(c, id.String(), yes); err != nil {
		return err
	}
	o.To = a.Next // not more than was shown
	done, err := status.SkipDrain.Send(c.Context(), client, o)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(c.OutOrStdout(), "skipped %s of %s; the drain continues at offset %d\n", human.Plural(done.Records, "record"), id, done.Next)
	return err
}

// skipQuarantined is skip for the quarantine.
func skipQuarantined(c *cobra.Command, client *status.Client, o status.SkipOrder, yes bool) error {
	o.Stream, o.Try = metadata.QuarantineStream, true
	a, err := status.SkipDrain.Send(c.Context(), client, o)
	if err != nil {
		return err
	}
	if a.Records > 0 {
		writeLine(c.ErrOrStderr(), "%s will be deleted, and never reach the centre.", human.Plural(a.Records, "quarantined record"))
		if err := confirm(c, o.Stream, yes); err != nil {
			return err
		}
		o.To, o.Try = a.Next, false // not more than was shown
		if a, err = status.SkipDrain.Send(c.Context(), client, o); err != nil {
			return err
		}
	}
	return writeLine(c.OutOrStdout(), "deleted %s", human.Plural(a.Records, "quarantined record"))
}

// describeRange describes a range of records: their number, offsets and times.
func describeRange(a *status.SkipAnswer) string {
	s := fmt.Sprintf("%s, offsets %d to %d", human.Plural(a.Records, "record"), a.First, a.Next-1)
	if !a.FirstTime.IsZero() {
		s += ", from " + formatTime(a.FirstTime)
	}
	if !a.LastTime.IsZero() {
		s += " to " + formatTime(a.LastTime)
	}
	return s
}

func formatTime(t time.Time) string { return t.Local().Format("2006-01-02 15:04:05") }
