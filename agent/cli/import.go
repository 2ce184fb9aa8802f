package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"

	"github.com/spf13/cobra"

	"cistern/agent/host/privdrop"
	"cistern/bridge/export"
	"cistern/bridge/transfer"
	"cistern/gossip/base/human"
)

const importHelp = `Import stores the records of an export in the running gateway, which drains them
like records from devices. Key, value, headers and timestamp are unchanged. A
new header, cistern.imported, holds the record's origin
(site/stream/partition/offset/gateway). The streams must exist. Imported records
never reach MQTT subscribers and don't change retained messages.

    $ cistern import /media/usb/plant-7

Import verifies each file before importing it, and imports each record once. If
an import is interrupted, even by a power cut, run the same command again to
resume. In a multi-node site up to 1 MB may then be imported twice; the header
identifies these records.

Import saves its progress in the export directory. The gateway also tracks it,
for up to 2,048 exported partitions.

A device's imported records stay in order. Records from the same device that
another gateway sends may reach the upstream before them.

To send a gateway's own records upstream again, use "cistern drain replay".
`

func newImport() *cobra.Command {
	var gateway gatewayFlags
	var force bool
	c := &cobra.Command{
		Use:   "import DIR",
		Short: "store the records of an export in the gateway",
		Long:  importHelp,
		Args:  arguments(1, 1, "one DIR"),
		RunE: func(c *cobra.Command, args []string) error {
			client, clientErr := gateway.client()
			if err := privdrop.FindService(args[0]).EnterDir(args[0]); err != nil { // the import saves its progress there
				return err
			}
			m, err := readExport(args[0], force)
			if err = cmp.Or(err, clientErr); err != nil {
				return err
			}
			if _, err := client.Status(c.Context()); err != nil {
				return err
			}
			return importInto(c, args[0], m, client)
		},
	}
	gateway.addClientFlags(c)
	c.Flags().BoolVar(&force, "force", false, "even if records may reach the upstream twice")
	return c
}

func readExport(dir string, force bool) (*export.Manifest, error) {
	m, err := export.ReadManifest(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, withHint(fmt.Errorf("%s is not an export: it has no %s", dir, export.ManifestName), "`cistern export` creates one")
	case err != nil:
		return nil, err
	case m.Move == export.Pending && !force:
		return nil, withHint(fmt.Errorf("%s: the move is not complete: the exporting gateway may still drain these records", dir),
			"complete it on that gateway with `cistern export --move` and the same --out, or add --force")
	}
	for _, p := range m.Partitions {
		if err := export.CheckImportable(p.Stream); err != nil {
			return nil, err
		}
	}
	return m, nil
}

func importInto(c *cobra.Command, dir string, m *export.Manifest, to export.Importer) error {
	_, bytes := m.Size()
	show := byteMeter(c, "imported of "+human.Bytes(bytes))
	var done transfer.ImportResult
	err := export.Import(c.Context(), dir, m, to, func(t transfer.ImportResult) {
		show(t.Bytes)
		done.Records += t.Records
		done.Before += t.Before
	})
	if err != nil {
		return withHint(fmt.Errorf("after %s: %w", human.Plural(done.Records, "record"), err), "the same command continues where it stopped")
	}
	line := fmt.Sprintf("imported %s", human.Plural(done.Records, "record"))
	if done.Before > 0 {
		line += fmt.Sprintf("; %s were imported before", human.Count(done.Before))
	}
	drainedToo := m.Move == export.Copied && done.Records > 0 && !m.Partitions[0].SiteOnly
	if err := writeLine(c.OutOrStdout(), "%s", line); err != nil || !drainedToo {
		return err
	}
	return writeLine(c.OutOrStdout(), "The exporting gateway drains them as well, unless they were moved (export --move).")
}
