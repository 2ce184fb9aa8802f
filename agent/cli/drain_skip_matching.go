package cli

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/bridge/status"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
)

// skipMatching shows the records of the backlog that q selects, asks for confirmation, and skips exactly these.
func skipMatching(c *cobra.Command, client *api.Client, q api.BacklogQuery, reason string) error {
	partitions, err := searchBacklog(c, client, q)
	if err != nil {
		return err
	}
	var all status.BacklogMatches
	for _, p := range partitions {
		all.Add(p.Matches)
	}
	showMatches(c.ErrOrStderr(), &all, &q)
	switch {
	case all.Matching.Records == 0 && all.Skipped > 0:
		return writeLine(c.OutOrStdout(), "there is nothing more to skip")
	case all.Matching.Records == 0:
		return withHint(errors.New("there is nothing to skip: no record in the backlog matches"),
			"`cistern tail --from beginning` shows topics and times; records that were already sent can't be skipped")
	}
	if err := confirm(c, "skip"); err != nil {
		return err
	}
	var failed []error
	for _, p := range slices.DeleteFunc(partitions, func(p api.BacklogPage) bool { return p.Matches.Matching.Records == 0 }) {
		filter := status.SkipFilter{Topic: q.Topic, Ranges: p.Matches.Ranges}
		done, err := api.SkipMatching.Send(c.Context(), client, api.SkipMatchingRequest{Partition: p.Partition, Filter: filter, Reason: reason})
		records := human.Plural(p.Matches.Matching.Records, "record")
		switch {
		case err != nil:
			failed = append(failed, fault.OutcomeUnknown.Errorf("%s of %s may not have been skipped: %w", records, p.Partition, err))
		case done.Cursor > filter.Ranges[0].From:
			writeLine(c.OutOrStdout(), "skipped fewer than %s of %s: those below offset %d were sent in the meantime", records, p.Partition, done.Cursor)
		default:
			writeLine(c.OutOrStdout(), "skipped %s of %s", records, p.Partition)
		}
	}
	if len(failed) > 0 {
		return withHint(errors.Join(failed...), "it is safe to repeat the command")
	}
	return writeLine(c.OutOrStdout(), "They count toward the backlog until the drain has passed them.")
}

// searchBacklog returns the combined pages of each partition.
func searchBacklog(c *cobra.Command, client *api.Client, q api.BacklogQuery) (partitions []api.BacklogPage, err error) {
	for {
		page, err := api.SearchBacklog.Send(c.Context(), client, q)
		if err != nil {
			return nil, err
		}
		if q.At.Offset == 0 {
			partitions = append(partitions, api.BacklogPage{Partition: page.Partition})
		}
		matches := &partitions[len(partitions)-1].Matches
		matches.Add(page.Matches)
		if len(matches.Ranges) > status.MaxSkipRanges {
			return nil, withHint(fmt.Errorf("nothing was skipped: the records of that time range lie in more than %d separate parts of %s", status.MaxSkipRanges, page.Partition),
				"their timestamps may come from different clocks: select them with --topic, or use another time range")
		}
		if page.Next == nil {
			return partitions, nil
		}
		q.At = *page.Next
		if q.At.Offset > 0 {
			writeLine(c.ErrOrStderr(), "searching %s: at offset %s", page.Partition, human.Count(q.At.Offset))
		}
	}
}

func showMatches(w io.Writer, m *status.BacklogMatches, q *api.BacklogQuery) {
	show := func(title string, group status.RecordSamples) {
		writeLine(w, "%s: %s", title, human.Plural(group.Records, "record"))
		for _, s := range group.Samples {
			fmt.Fprintf(w, "  %s  %s  %s\n", formatTime(s.Time), human.Printable(s.Topic), human.Printable(human.OneLine(s.Payload)))
		}
	}
	show("to skip, never sent upstream", m.Matching)
	show("to keep", m.Others)
	if m.Skipped > 0 {
		writeLine(w, "already skipped: %s", human.Plural(m.Skipped, "record"))
	}
	if m.Unreadable > 0 {
		writeLine(w, "unreadable, and not skipped: %s", human.Plural(m.Unreadable, "record"))
	}
	if byTime := !q.Since.IsZero() || !q.Until.IsZero(); byTime && m.Undated > 0 {
		writeLine(w, "Check the samples: the time of %s is from a clock that was not set.", human.Plural(m.Undated, "record"))
	}
}
