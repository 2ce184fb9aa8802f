package cli

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/admin/dump"
	"cistern/agent/api"
	"cistern/agent/host/privdrop"
	"cistern/gossip/base/human"
	"cistern/segstore"
	"cistern/segstore/packed"
	"cistern/segstore/segment"
)

const dumpHelp = `Dump prints the contents of journal files. Without an argument, or with a data
directory, it lists the segments. With a segment, it lists the commits and their
batches. --records adds every record. --json prints an array of segments, or one
line per commit.

    $ cistern dump
    $ cistern dump /var/lib/cistern
    $ cistern dump /var/lib/cistern/segments/00000002.seg --records

Packed files are listed after the segments. They hold the compressed records of
segments that were repacked. A patch is a packed file with records that this
gateway's disk lost, and that were fetched from another gateway. Dump also
prints packed files:

    $ cistern dump /var/lib/cistern/segments/00000000.pack --records

Dump changes nothing. The gateway may be running: its newest segment may then
grow while dump reads it.
`

const (
	segmentSuffix = ".seg"
	packSuffix    = ".pack"
)

// dumper holds the output and the flags of one dump command.
type dumper struct {
	out     *bufio.Writer
	colors  colors
	json    bool
	records bool
}

func newDump() *cobra.Command {
	var d dumper
	c := localCommand(&cobra.Command{
		Use:   "dump [FILE|DIR]",
		Short: "print the contents of journal files",
		Long:  dumpHelp,
		Args:  arguments(0, 1, "one FILE or DIR at most"),
	}, func(c *cobra.Command, gateway *gatewayFlags, args []string) error {
		d.out = bufio.NewWriter(c.OutOrStdout())
		d.colors = newColors(c.OutOrStdout())
		if err := d.run(c, gateway, args); err != nil {
			return err
		}
		return d.out.Flush()
	})
	c.Flags().BoolVar(&d.records, "records", false, "print every record")
	globalBool(c, "json", &d.json)
	return c
}

// openStore opens a store for reading: the directory in args, or else the one selected by the flags.
func (f *gatewayFlags) openStore(args []string) (*segstore.Inspector, string, error) {
	dir := ""
	if len(args) > 0 {
		dir = args[0]
		if err := privdrop.Find(dir).EnterDir(dir); err != nil {
			return nil, "", err
		}
	} else {
		f.isDataOnly = f.data != ""
		c, err := f.loadExisting()
		if err != nil {
			return nil, "", err
		}
		dir = c.Gateway.Data
	}
	n, err := segstore.Inspect(dir)
	if err != nil {
		return nil, "", withHint(err, "specify the gateway's data directory, or its config with --config")
	}
	return n, dir, nil
}

func (d *dumper) run(c *cobra.Command, gateway *gatewayFlags, args []string) error {
	file := ""
	if len(args) > 0 {
		file = args[0]
	}
	if file != "" && !gateway.isEmpty() {
		return errNamedTwice(file)
	}
	if filepath.Ext(file) != "" {
		if err := enterOwnerOf(file); err != nil {
			return err
		}
		if d.records {
			if err := auditDump(c, file); err != nil {
				return err
			}
		}
	}
	switch filepath.Ext(file) {
	case segmentSuffix:
		return d.printSegment(file)
	case packSuffix:
		return d.printPack(file)
	}
	n, dir, err := gateway.openStore(args)
	if err != nil {
		return err
	}
	if d.records {
		if err := auditDump(c, dir); err != nil {
			return err
		}
	}
	return d.printSegments(n, dir)
}

// enterOwnerOf drops root privileges if another user controls file. Dump also reads the other files in its
// data directory.
func enterOwnerOf(file string) error {
	if info, err := os.Stat(file); err == nil && info.IsDir() {
		return nil // see openStore
	}
	dir := filepath.Dir(file)
	if filepath.Base(dir) == "segments" {
		return privdrop.Find(filepath.Dir(dir)).EnterDir(filepath.Dir(dir))
	}
	return privdrop.FindService(file).EnterDir(dir)
}

// printSegments lists the segments and packed files of a store.
func (d *dumper) printSegments(n *segstore.Inspector, dir string) error {
	segments := n.Segments()
	if d.json {
		files := []any{}
		for _, s := range segments {
			files = append(files, s)
		}
		for _, p := range n.Packs() {
			files = append(files, p)
		}
		return writeJSON(d.out, files)
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n\n", filepath.Join(dir, "segments"))
	t := table{left: []int{1, 2}}
	t.row("FILE", "LANE", "STATE", "SEGMENT", "COMMITS", "SIZE")
	for _, s := range segments {
		commits := "-"
		switch s.State {
		case "sealed", "freed":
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
	d.listPacks(&b, n)
	if n.InUse {
		b.WriteString("\nA gateway is running on this store.\n")
	}
	_, err := io.WriteString(d.out, b.String())
	return err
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
		return withHint(err, "a segment can only be read in its data directory: DATA/segments/NAME.seg")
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
	return fmt.Errorf("%s does not belong to the store in its directory", file)
}

// printCommits prints the commits of a segment. Damage is printed where it occurs, and returned as an error
// at the end.
func (d *dumper) printCommits(n *segstore.Inspector, s segstore.SegmentSummary) error {
	var damage *segment.Damage
	err := dump.Decoder{Records: d.records}.Segment(n, s, d.printCommit, func(found *segment.Damage) {
		damage = found
		if !d.json {
			writeLine(d.out, "%s %v", d.colors.red("damaged:"), found)
		}
	})
	if err == nil && damage != nil {
		err = &exitError{damage, "", exitDamaged}
	}
	return errors.Join(err, d.out.Flush())
}

func (d *dumper) printCommit(c *dump.Commit) error {
	if d.json {
		return json.NewEncoder(d.out).Encode(c)
	}
	fmt.Fprintf(d.out, "commit %d at %d, %d bytes, %s\n", c.Commit, c.Position, c.Bytes, c.Time.Format("2006-01-02 15:04:05.000"))
	for _, f := range c.Frames {
		fmt.Fprintf(d.out, "  %-8s %6d bytes  %s\n", f.Type, f.Bytes, frameLine(&f))
		if err := d.printRecords(f.Records); err != nil {
			return err
		}
	}
	return nil
}

func (d *dumper) printRecords(records []api.TailRecord) error {
	for i := range records {
		fmt.Fprintf(d.out, "    %d  ", records[i].Offset)
		if err := showRecord(d.out, d.colors, &records[i]); err != nil {
			return err
		}
	}
	return nil
}

func frameLine(f *dump.Frame) string {
	switch {
	case f.Problem != "":
		return partitionTitle(f.Partition) + " " + f.Problem
	case f.FirstOffset != nil && f.LastOffset != nil:
		return fmt.Sprintf("%s offsets %d to %d, epoch %d, %s", partitionTitle(f.Partition), *f.FirstOffset, *f.LastOffset, *f.LeaderEpoch, f.Codec)
	}
	return partitionTitle(f.Partition)
}

// listPacks lists the packed files of a store.
func (d *dumper) listPacks(b *strings.Builder, n *segstore.Inspector) {
	found := n.Packs()
	if len(found) == 0 {
		return
	}
	t := table{left: []int{1, 2}}
	t.row("FILE", "PARTITION", "STATE", "OFFSETS", "UNPACKED", "SIZE")
	for _, p := range found {
		offsets := "-"
		raw := "-"
		if p.Blocks > 0 {
			offsets = fmt.Sprintf("%d to %d", p.First, p.Last)
			raw = human.Bytes(p.RawBytes)
		}
		t.row(p.File, orDash(partitionTitle(p.Partition)), p.State, offsets, raw, human.Bytes(p.Bytes))
	}
	b.WriteByte('\n')
	t.write(b)
	for _, p := range found {
		if p.Problem != "" {
			writeLine(b, "%s %s: %s", d.colors.red("damaged:"), p.File, p.Problem)
		}
	}
}

// printPack prints the intact batches of a packed file, and fails with the offsets of the others.
func (d *dumper) printPack(file string) error {
	if _, err := os.Stat(file); err != nil {
		return withHint(err, "`cistern dump` lists the packed files of a store")
	}
	damage, err := dump.Decoder{Records: d.records}.PackedFile(file, func(block packed.Block) {
		if !d.json {
			fmt.Fprintf(d.out, "block at %d, offsets %d to %d, %d bytes, %d unpacked\n", block.Pos, block.First, block.Next-1, block.Len, block.RawLen)
		}
	}, d.printBatch)
	if err = errors.Join(err, d.out.Flush()); err == nil && len(damage) > 0 {
		return &exitError{fmt.Errorf("%s: %w", file, errors.Join(damage...)), "`cistern check` shows whether other files have these records", exitDamaged}
	}
	return err
}

func (d *dumper) printBatch(f *dump.Frame) error {
	if d.json {
		return json.NewEncoder(d.out).Encode(f)
	}
	fmt.Fprintf(d.out, "batch, %d bytes %s\n", f.Bytes, frameLine(f))
	return d.printRecords(f.Records)
}
