package cli

import (
	"errors"
	"slices"

	"github.com/spf13/cobra"

	"cistern/agent"
	"cistern/agent/api"
	"cistern/agent/host/privdrop"
	"cistern/bridge/export"
	"cistern/bridge/transfer"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/segstore/vfs"
)

const exportHelp = `Export writes a gateway's records to files, so that they can be transferred
manually when there is no uplink. By default it exports the backlog of all
streams.

    $ cistern export --out /media/usb/plant-7
    $ cistern export --out /media/usb/plant-7 --move

Export reads the records from the running gateway. If the gateway is stopped, it
reads the data directory, which can also be on the disk of a failed board. In
that case also pass the gateway's config, because the gateway name in it
identifies the records.

    $ cistern export --config FILE --data DIR --out /media/usb/plant-7

"cistern import" stores the records in another gateway. The files are Kafka log
segments, with the batches exactly as they are on disk. To print them:

    $ cistern dump plant-7/mqtt-0/00000000000000000000.log
    $ kafka-dump-log.sh --print-data-log --files plant-7/mqtt-0/*.log

With --move the gateway will not drain the exported records. Without --move it
still drains them when it can. In a site, --move exports only the partitions
that this gateway drains, and lists the gateways that have the others.

If a move was interrupted, run the same command again. If an export without
--move was interrupted, delete its directory.
`

// exportFlags holds the flags of `cistern export`.
type exportFlags struct {
	gateway  gatewayFlags
	out      string
	from, to string
	query    transfer.Query
}

func newExport() *cobra.Command {
	var f exportFlags
	c := &cobra.Command{
		Use:   "export --out DIR",
		Short: "write records to files for manual transfer",
		Long:  exportHelp,
		Args:  arguments(0, 0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			if err := f.check(); err != nil {
				return err
			}
			outUser := privdrop.FindService(f.out)
			source, done, err := f.source(c)
			if err != nil {
				return err
			}
			var disk vfs.FS = rootFS{}
			if outUser != nil {
				disk, err = vfs.OS, outUser.Enter()
			}
			if err == nil {
				err = f.run(c, source, disk)
			}
			if err == nil && f.query.Move {
				err = f.listOtherDrainers(c, source)
			}
			return errors.Join(err, done())
		},
	}
	f.gateway.addClientFlags(c)
	flags := c.Flags()
	flags.StringVar(&f.out, "out", "", "the `DIR` to write to")
	flags.StringVar(&f.query.Stream, "stream", "", "export only this `STREAM`")
	flags.StringVar(&f.from, "from", "backlog", "first `OFFSET`, or beginning")
	flags.StringVar(&f.to, "to", "", "stop before this `OFFSET` (default: at the end)")
	flags.BoolVar(&f.query.Move, "move", false, "don't let the gateway drain the exported records")
	return c
}

func (f *exportFlags) check() (err error) {
	q := &f.query
	switch f.from {
	case "backlog":
		q.From = export.Undrained
	case "beginning":
	default:
		if q.From, err = parseOffset(f.from); err != nil {
			return usageError("", "--from is %q; it must be backlog, beginning or an offset", f.from)
		}
	}
	if f.to != "" {
		if q.To, err = parseOffset(f.to); err != nil || q.To <= max(0, q.From) {
			return usageError("--to is the first offset that is not exported", "--to is %q; it must be an offset above --from", f.to)
		}
	}
	switch {
	case f.out == "":
		return usageError("specify an empty or new directory", "--out is missing")
	case q.Move && q.From != export.Undrained:
		return usageError("remove --from", "--move exports only the backlog; other records would reach the upstream twice")
	}
	return nil
}

// source returns the running gateway, or the data directory of a stopped one. The caller must call the
// returned function when it is done.
func (f *exportFlags) source(c *cobra.Command) (export.Source, func() error, error) {
	running, err := f.gateway.client()
	if err == nil {
		_, err = running.Status(c.Context())
	}
	if !errors.Is(err, api.ErrNotRunning) {
		return running, func() error { return nil }, err
	}
	config, err := f.gateway.loadStopped()
	if err != nil {
		return nil, nil, err
	}
	stopped, err := agent.OpenStopped(config)
	if errors.Is(err, agent.ErrSiteMember) {
		return nil, nil, withHint(err, "start the gateway in its site, which then gets all its records. If the site is permanently gone, remove [site] from the config and start the gateway: it drains its records, and can export them")
	}
	if err != nil {
		return nil, nil, withHint(err, "specify the gateway's data directory with --data, or its config with --config")
	}
	auditOffline(c, config.Gateway.Data, "export", f.query)
	return stopped, stopped.Close, nil
}

func (f *exportFlags) run(c *cobra.Command, from export.Source, disk vfs.FS) error {
	o := export.Options{Dir: f.out, Producer: "cistern " + fullVersion(), Query: f.query, Progress: byteMeter(c, "exported"), FS: disk}
	m, err := export.Export(c.Context(), from, o)
	switch {
	case errors.Is(err, export.ErrNotEmpty):
		return withHint(err, "specify an empty or new directory; if this one holds an interrupted export, delete it")
	case errors.Is(err, export.ErrNotMoved):
		return withHint(err, "run the same command again")
	case err != nil:
		return err
	case len(m.Partitions) == 0:
		return writeLine(c.OutOrStdout(), "there is nothing to export")
	}
	out := c.OutOrStdout()
	records, bytes := m.Size()
	writeLine(out, "exported %s of %s, %s, into %s", human.Plural(records, "record"), human.Plural(len(m.Partitions), "partition"), human.Bytes(bytes), f.out)
	for _, p := range m.Partitions {
		if p.InDoubt {
			writeLine(out, "note: the last drain request for %s got no response: some records from offset %d on may already be upstream", p.ID(), p.FirstOffset)
		}
		for _, d := range p.Drained {
			writeLine(out, "note: this gateway sent %s offsets %d to %d meanwhile: an import skips them", p.ID(), d.FirstOffset, d.LastOffset)
		}
		for _, l := range p.Lost {
			writeLine(out, "lost: %s offsets %d to %d: %s", p.ID(), l.FirstOffset, l.LastOffset, human.Printable(l.Cause))
		}
	}
	if first := m.Partitions[0]; first.SiteOnly || metadata.IsRejected(first.Stream) {
		return nil // they are never drained, and never exported together with other streams
	}
	if m.Move == export.Done {
		return writeLine(out, "This gateway will not drain them: import them elsewhere.")
	}
	return writeLine(out, "This gateway drains them as well. If another gateway imports them, they reach the upstream twice; --move prevents that.")
}

// listOtherDrainers lists the backlogs that a move skipped because other gateways drain them.
func (f *exportFlags) listOtherDrainers(c *cobra.Command, from export.Source) error {
	running, ok := from.(*api.Client)
	if !ok {
		return nil
	}
	d, err := running.Status(c.Context())
	if err != nil {
		return err
	}
	for _, line := range otherDrainers(d, f.query.Stream) {
		writeLine(c.OutOrStdout(), "not exported: %s; run this command there too, with another directory", line)
	}
	return nil
}

// otherDrainers describes the partitions that other gateways drain, and that may have a backlog. stream is ""
// for all streams.
func otherDrainers(d *api.Document, stream string) (lines []string) {
	for s, p := range d.Partitions() {
		selected := slices.Contains([]string{"", s.Name, s.Origin}, stream)
		drainedElsewhere := p.Drainer != "" && p.Drainer != d.Gateway.Name
		mayHaveBacklog := p.Backlog.Records > 0 || !slices.Contains(p.ISR, d.Gateway.Name)
		if selected && drainedElsewhere && mayHaveBacklog {
			lines = append(lines, partitionTitle(s.ID(p).String())+" is drained by "+p.Drainer)
		}
	}
	return lines
}
