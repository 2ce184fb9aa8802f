package cli

import (
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

const drainSkipHelp = `Skip discards records from a partition's backlog: those below an offset, or all
that have been acknowledged so far. The gateway will never send them upstream.
They stay on disk until retention deletes them; until then
"cistern export --from" can export them.

    $ cistern drain skip mqtt/3 --to 4711
    $ cistern drain skip mqtt/3 --to end --reason 'test data of the installation'

Skip shows the offsets and times of the records, and asks for confirmation.

Skip can also delete all records in this gateway's dead-letter queue:

    $ cistern drain skip cistern.dlq --to end
`

func newDrainSkip() *cobra.Command {
	var to string
	o := api.SkipOrder{}
	c := gatewayCommand(&cobra.Command{
		Use:   "skip STREAM/PARTITION --to OFFSET|end",
		Short: "discard records from the backlog",
		Long:  drainSkipHelp,
		Args:  arguments(1, 1, "one STREAM/PARTITION"),
	}, func(c *cobra.Command, client *api.Client, args []string) error {
		if strings.TrimSuffix(args[0], "/0") == metadata.DLQStream {
			if to != "end" {
				return usageError("add --to end", "dead-lettered records can only be deleted all at once")
			}
			return skipDeadLettered(c, client, o)
		}
		id, err := parsePartition(args[0])
		if err != nil {
			return err
		}
		o.Stream, o.Partition = id.Stream, id.Partition
		if o.To, err = parseSkipTo(to); err != nil {
			return err
		}
		return skip(c, client, id, o)
	})
	c.Flags().StringVar(&to, "to", "", "skip the records below this `OFFSET`, or end")
	c.Flags().StringVar(&o.Reason, "reason", "by the operator", "a `TEXT` for the log")
	return withYes(c)
}

func parseSkipTo(s string) (int64, error) {
	if s == "end" {
		return api.SkipToEnd, nil
	}
	n, err := parseOffset(s)
	if err != nil {
		return 0, usageError("--to 4711 skips the records below offset 4711, --to end all acknowledged records", "--to is %q; it must be an offset or end", s)
	}
	return n, nil
}

// skip shows the records that would be discarded, asks for confirmation, and skips exactly these.
func skip(c *cobra.Command, client *api.Client, id metadata.PartitionID, o api.SkipOrder) error {
	preview := o
	preview.DryRun = true
	a, err := api.SkipDrain.Send(c.Context(), client, preview)
	if err != nil {
		return err
	}
	if a.Records <= 0 {
		return withHint(fmt.Errorf("there is nothing to skip in %s: the drain is at offset %d", id, a.First), "`cistern drain --wide` shows the next offset of each partition")
	}
	writeLine(c.ErrOrStderr(), "%s: %s will never be sent upstream by this gateway. They stay on disk until retention deletes them.", id, describeRange(&a))
	if err := confirm(c, id.String()); err != nil {
		return err
	}
	o.To = a.Next // skip no more than was shown
	done, err := api.SkipDrain.Send(c.Context(), client, o)
	if err != nil {
		return err
	}
	return printf(c, "skipped %s of %s; the drain continues at offset %d\n", human.Plural(done.Records, "record"), id, done.Next)
}

// skipDeadLettered is skip for the dead-letter queue.
func skipDeadLettered(c *cobra.Command, client *api.Client, o api.SkipOrder) error {
	o.Stream, o.DryRun = metadata.DLQStream, true
	a, err := api.SkipDrain.Send(c.Context(), client, o)
	if err != nil {
		return err
	}
	if a.Records > 0 {
		writeLine(c.ErrOrStderr(), "%s will be deleted and never sent upstream.", human.Plural(a.Records, "dead-lettered record"))
		if err := confirm(c, o.Stream); err != nil {
			return err
		}
		o.To, o.DryRun = a.Next, false // delete no more than was shown
		if a, err = api.SkipDrain.Send(c.Context(), client, o); err != nil {
			return err
		}
	}
	return writeLine(c.OutOrStdout(), "deleted %s", human.Plural(a.Records, "dead-lettered record"))
}

// describeRange describes a range of records: their number, offsets and times.
func describeRange(a *api.SkipResponse) string {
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
