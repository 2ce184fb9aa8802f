package main

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"cistern/gossip/human"
	"cistern/segstore"
)

const checkHelp = `Check reads every record of a store, and lists missing and damaged ones. It
changes nothing. Stop the gateway first: it writes to its newest segment as long
as it runs.

    $ cistern check
    $ cistern check /var/lib/cistern --json

START is the first offset that should be stored, END the offset of the next
record. MISSING counts the records between them that flash has lost. Some of
these may already be at the centre: ` + "`cistern status`" + ` counts the ones that are
lost for good. Losses that the gateway has already reported are listed as well.

If there is damage, the exit status is 4. The other records are intact. On a
site, the gateway fetches missing records from another gateway; check lists them
as mended, and no longer counts them as damage. Otherwise the drain skips them.
A folder that was copied while its gateway ran can show damage that the original
does not have.
`

func newCheck() *cobra.Command {
	c := localCommand(&cobra.Command{
		Use:   "check [DIR]",
		Short: "read every record of a store, and list missing ones",
		Long:  checkHelp,
		Args:  arguments(0, 1, "one DIR at most"),
	}, func(c *cobra.Command, gateway *gatewayFlags, args []string) error {
		n, _, err := gateway.openStore(args)
		if err != nil {
			return err
		}
		r, err := n.Verify(showProgress(c.ErrOrStderr()))
		if errors.Is(err, segstore.ErrInUse) {
			return withHint(errors.New("a gateway is running on this store"), "stop it first; `cistern status` and `cistern dump` also work while it runs")
		}
		if err != nil {
			return err
		}
		if err := printResult(c, &r, showCheck); err != nil {
			return err
		}
		if len(r.Problems) > 0 {
			return &exitError{errors.New("the store is damaged"), "", exitDamaged}
		}
		return nil
	})
	c.Flags().Bool("json", false, "print the result as JSON")
	return c
}

// openStore opens a store for reading: the folder in args, or else the one that the flags name.
func (f *gatewayFlags) openStore(args []string) (*segstore.Inspector, string, error) {
	dir := ""
	if len(args) > 0 {
		dir = args[0]
	} else {
		c, err := f.loadExisting()
		if err != nil {
			return nil, "", err
		}
		dir = c.Gateway.Data
	}
	n, err := segstore.Inspect(dir)
	if err != nil {
		return nil, "", withHint(err, "name the gateway's data folder, or its configuration with --config")
	}
	return n, dir, nil
}

func showCheck(b *strings.Builder, p colors, r *segstore.VerifyReport) {
	var t table
	t.row("PARTITION", "START", "END", "RECORDS", "MISSING")
	for _, name := range slices.Sorted(maps.Keys(r.Partitions)) {
		p := r.Partitions[name]
		t.row(partitionTitle(name), human.Count(p.First), human.Count(p.Next), human.Count(p.Records), human.Count(p.Missing))
	}
	if len(r.Partitions) > 0 {
		t.write(b)
		b.WriteByte('\n')
	}
	found := "no damage"
	switch {
	case len(r.Problems) > 0:
		found = p.red("damage found")
	case len(r.Mended) > 0:
		found = "all damage is mended"
	}
	writeLine(b, "%s, %s, %s, %s, %s: %s", human.Plural(r.Segments, "segment"), human.Plural(r.Commits, "commit"),
		human.Plural(r.Batches, "batch"), human.Plural(r.Records, "record"), human.Bytes(r.Bytes), found)
	for _, problem := range r.Problems {
		writeLine(b, "%s", problem)
	}
	if len(r.Mended) > 0 {
		b.WriteString("mended, from another gateway:\n")
	}
	for _, mended := range r.Mended {
		writeLine(b, "%s", mended)
	}
	if len(r.Lost) > 0 {
		b.WriteString("lost earlier, and reported by the gateway:\n")
	}
	for _, l := range r.Lost {
		more := ""
		if l.Unknown > 0 {
			more = fmt.Sprintf(", and up to %s after them", human.Bytes(l.Unknown))
		}
		writeLine(b, "%s: %s from offset %d on%s", partitionTitle(fmt.Sprintf("%s/%d", l.Stream, l.Partition)), human.Plural(l.Records, "record"), l.First, more)
	}
}
