package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"cistern/gossip/human"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

const dumpHelp = `Dump prints the contents of journal files. Without an argument, or with a data
folder, it lists the segments. With a segment it lists the commits and their
batches. --records adds every record.

    $ cistern dump
    $ cistern dump /var/lib/cistern
    $ cistern dump /var/lib/cistern/segments/00000002.seg --records

On a site, "mqtt/0 (parked)" marks batches that this gateway stored while mqtt/0
had no leader. They have offsets of their own. The leader may have received them
since.

A patch is a file with batches that flash lost, and that were fetched from
another gateway. Patches are listed after the segments. Dump also prints
patches, and the files of an export:

    $ cistern dump /var/lib/cistern/segments/00000000.patch
    $ cistern dump plant-7/mqtt-0/00000000000000000000.log --json

Dump changes nothing. The gateway may be running: its newest segment may then
grow while dump reads it.
`

// parkedPrefix begins the names of streams with parked batches, which wait for the leader of their
// partition.
const parkedPrefix = metadata.ReservedPrefix + "parked."

// partitionTitle returns the name of a partition for people. Logs of parked batches, and those of
// an earlier site, are marked: they have offsets of their own.
func partitionTitle(name string) string {
	if of, parked := strings.CutPrefix(name, parkedPrefix); parked {
		return of + " (parked)"
	}
	if metadata.IsForeign(name) { // written before the gateway changed its site
		return metadata.Origin(name) + " (earlier)"
	}
	return name
}

const (
	segmentSuffix  = ".seg"
	patchSuffix    = ".patch"
	batchSuffix    = ".batch"
	exportedSuffix = ".log"
)

// dumper holds the output and the flags of one dump command.
type dumper struct {
	out     *bufio.Writer
	colors  colors
	json    bool
	records bool
}

func newDump() *cobra.Command {
	var gateway gatewayFlags
	var d dumper
	c := &cobra.Command{
		Use:   "dump [SEGMENT|PATCH|DIR]",
		Short: "print the contents of journal files",
		Long:  dumpHelp,
		Args:  arguments(0, 1, "one SEGMENT, PATCH or DIR at most"),
		RunE: func(c *cobra.Command, args []string) error {
			d.out, d.colors = bufio.NewWriter(c.OutOrStdout()), newColors(c.OutOrStdout())
			if err := d.run(&gateway, args); err != nil {
				return err
			}
			return d.out.Flush()
		},
	}
	gateway.addFlags(c)
	c.Flags().BoolVar(&d.records, "records", false, "print every record")
	c.Flags().BoolVar(&d.json, "json", false, "print JSON: an array of segments, or a line per commit")
	return c
}

func (d *dumper) run(gateway *gatewayFlags, args []string) error {
	file := ""
	if len(args) > 0 {
		file = args[0]
	}
	switch filepath.Ext(file) {
	case batchSuffix, exportedSuffix:
		return d.printBatchFile(file)
	case segmentSuffix:
		return d.printSegment(file)
	case patchSuffix:
		return d.printPatch(file)
	}
	n, dir, err := gateway.openStore(args)
	if err != nil {
		return err
	}
	return d.printSegments(n, dir)
}

// printSegments prints the segments of a store.
func (d *dumper) printSegments(n *segstore.Inspector, dir string) error {
	segments := n.Segments()
	if d.json {
		return writeJSON(d.out, segments)
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n\n", filepath.Join(dir, "segments"))
	t := table{left: []int{1, 2}}
	t.row("FILE", "LANE", "STATE", "SEGMENT", "COMMITS", "SIZE")
	for _, s := range segments {
		commits := "-"
		switch s.State {
		case "sealed":
			commits = fmt.Sprintf("%d to %d", s.FirstSeq, s.LastSeq)
		case "open":
			commits = fmt.Sprintf("from %d", s.FirstSeq)
		}
		t.row(s.File, orDash(s.Lane), s.State, idCell(s.ID), commits, human.Bytes(s.Bytes))
	}
	t.write(&b)
	for _, s := range segments {
		if s.Problem != "" {
			writeLine(&b, "%s %s: %s", d.colors.red("damaged:"), s.File, s.Problem)
		}
	}
	d.listPatches(&b, n)
	if n.InUse {
		b.WriteString("\nA gateway is running on this store.\n")
	}
	_, err := io.WriteString(d.out, b.String())
	return err
}

// orDash returns s, or "-" if it is empty.
func orDash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

// idCell returns the ID of a segment, or "-" if it has none.
func idCell(n uint64) string {
	if n == 0 {
		return "-"
	}
	return fmt.Sprint(n)
}

// printSegment prints the commits of a segment file. The file has to be in its store, which names the
// partitions.
func (d *dumper) printSegment(file string) error {
	if _, err := os.Stat(file); err != nil {
		return withHint(err, "`cistern dump` lists the segments of a store")
	}
	n, err := segstore.Inspect(filepath.Dir(filepath.Dir(file)))
	if err != nil {
		return withHint(err, "a segment can only be read in its data folder: DATA/segments/NAME.seg")
	}
	for _, s := range n.Segments() {
		if s.File != filepath.Base(file) {
			continue
		}
		if s.Problem != "" {
			return fmt.Errorf("%s: %s", s.File, s.Problem)
		}
		return d.printCommits(n, s)
	}
	return fmt.Errorf("%s does not belong to the store in its folder", file)
}
