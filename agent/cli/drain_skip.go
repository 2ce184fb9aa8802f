package cli

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

const drainSkipHelp = `Skip discards records from the backlog. It shows them, and asks for
confirmation. They stay on disk until retention deletes them; until then
"cistern drain replay" can still send them.

Select records by MQTT topic and time, as for replay, in all streams of the site
or in one. The other records, and all that arrive later, are drained as usual.
This also works while the uplink is down or the drain is paused.

    $ cistern drain skip --topic 'test/#'
    $ cistern drain skip mqtt --topic 'line1/+/raw' --since 2h --until 30m

Or skip all records of a partition, below an offset or up to its current end:

    $ cistern drain skip mqtt/3 --to 4711
    $ cistern drain skip mqtt/3 --to end --reason 'test data of the installation'

Skip can also delete all rejected messages that the site keeps, or all of its
dead letters. Those can't be replayed afterward:

    $ cistern drain skip cistern.rejected --to end
    $ cistern drain skip cistern.dlq --to end
`

func newDrainSkip() *cobra.Command {
	var to string
	var selection selectionFlags
	req := api.SkipRequest{}
	c := gatewayCommand(&cobra.Command{
		Use:   "skip [STREAM[/PARTITION]]",
		Short: "discard records from the backlog",
		Long:  drainSkipHelp,
		Args:  arguments(0, 1, "one STREAM or STREAM/PARTITION at most"),
	}, func(c *cobra.Command, client *api.Client, args []string) error {
		for _, name := range []string{"since", "until"} {
			if flag := c.Flag(name); flag.Changed && flag.Value.String() == "" { // an unset shell variable must not widen a skip
				return usageError(timeHint, "--%s is empty", name)
			}
		}
		if len(selection.topics) > 0 || selection.since != "" || selection.until != "" {
			q, err := backlogQuery(&selection, args, to, gatewayTime(c.Context(), client, selection.since, selection.until))
			if err != nil {
				return err
			}
			return skipMatching(c, client, q, req.Reason)
		}
		if len(args) == 0 || len(selection.streams) > 0 {
			return usageError("use --topic, --since or --until, or STREAM/PARTITION with --to", "no records are selected")
		}
		if stream := strings.TrimSuffix(args[0], "/0"); keptNouns[stream] != "" {
			if to != "end" {
				return usageError("add --to end", "%ss can only be deleted all at once", keptNouns[stream])
			}
			req.Stream = stream
			return skipKept(c, client, req)
		}
		id, err := parsePartition(args[0])
		if err != nil {
			return err
		}
		req.Stream = id.Stream
		req.Partition = id.Partition
		if req.To, err = parseSkipTo(to); err != nil {
			return err
		}
		return skip(c, client, id, req)
	})
	c.Flags().StringVar(&to, "to", "", "skip the records below this `OFFSET`, or end")
	c.Flags().StringVar(&req.Reason, "reason", "by the operator", "a `TEXT` for the log")
	selection.addTo(c)
	return withYes(c)
}

// backlogQuery returns the query for a skip by topic or time.
func backlogQuery(f *selectionFlags, args []string, to string, now time.Time) (q api.BacklogQuery, err error) {
	if to != "" && to != "end" {
		return q, usageError("limit the range with --until", "--to can't be combined with --topic, --since or --until")
	}
	var r api.ReplayRequest
	if err := f.parse(&r, now); err != nil {
		return q, err
	}
	streams := slices.Concat(args, f.streams)
	if len(streams) > 1 {
		return q, usageError("remove --stream", "the stream is given twice")
	}
	q = api.BacklogQuery{Topic: r.Topic, Since: r.Since, Until: r.Until}
	q.Stream, q.Partition, err = parseSelection(streams)
	return q, err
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
func skip(c *cobra.Command, client *api.Client, id metadata.PartitionID, req api.SkipRequest) error {
	preview := req
	preview.DryRun = true
	resp, err := api.SkipDrain.Send(c.Context(), client, preview)
	if err != nil {
		return err
	}
	if resp.Records <= 0 {
		return withHint(fmt.Errorf("there is nothing to skip in %s: the drain is at offset %d", id, resp.First), "`cistern drain --wide` shows the next offset of each partition")
	}
	writeLine(c.ErrOrStderr(), "%s: %s will never be sent upstream by this gateway. They stay on disk until retention deletes them.", id, describeRange(&resp))
	if err := confirm(c, id.String()); err != nil {
		return err
	}
	req.To = resp.Next // skip no more than was shown
	done, err := api.SkipDrain.Send(c.Context(), client, req)
	if err != nil {
		return err
	}
	return printf(c, "skipped %s of %s; the drain continues at offset %d\n", human.Plural(done.Records, "record"), id, done.Next)
}

// keptNouns names the records of the streams that wait for an operator.
var keptNouns = map[string]string{metadata.DLQStream: "dead-lettered record", metadata.RejectedStream: "rejected message"}

// skipKept is skip for those streams.
func skipKept(c *cobra.Command, client *api.Client, req api.SkipRequest) error {
	noun := keptNouns[req.Stream]
	req.To = api.SkipToEnd
	req.DryRun = true
	resp, err := api.SkipDrain.Send(c.Context(), client, req)
	if err != nil {
		return err
	}
	if resp.Records > 0 {
		writeLine(c.ErrOrStderr(), "%s will be deleted and never sent upstream.", human.Plural(resp.Records, noun))
		if err := confirm(c, req.Stream); err != nil {
			return err
		}
		req.To = resp.Next // delete no more than was shown
		req.DryRun = false
		if resp, err = api.SkipDrain.Send(c.Context(), client, req); err != nil {
			return err
		}
	}
	return writeLine(c.OutOrStdout(), "deleted %s", human.Plural(resp.Records, noun))
}

// describeRange describes a range of records: their number, offsets and times.
func describeRange(resp *api.SkipResponse) string {
	s := fmt.Sprintf("%s, offsets %d to %d", human.Plural(resp.Records, "record"), resp.First, resp.Next-1)
	if !resp.FirstTime.IsZero() {
		s += ", from " + formatTime(resp.FirstTime)
	}
	if !resp.LastTime.IsZero() {
		s += " to " + formatTime(resp.LastTime)
	}
	return s
}

func formatTime(t time.Time) string { return t.Local().Format("2006-01-02 15:04:05") }
