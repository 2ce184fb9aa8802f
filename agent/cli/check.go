package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
	"cistern/segstore"
)

const checkHelp = `Check looks for errors in the config of the gateway on this host. If the gateway
is stopped, it then reads all its records. Finally, it tests the upstream. It
changes nothing. With a FILE it checks only that config and its upstream; with a
DIR, only those records. With --gateway, or the --data of a running gateway,
that gateway tests its upstream.

    $ sudo cistern check
    $ cistern check cistern.toml
    $ cistern check cistern.toml --offline
    $ cistern check /var/lib/cistern --json

The config passes if a gateway could start with it on this host, combined with
its stored site config: the data directory is usable, the addresses are free,
and other users can't read the secrets. A file in /etc/cistern is checked as the
service user.

For the upstream, check tests DNS, TLS, authentication, each advertised broker,
permissions, and topic limits and retention. It reports the delivery guarantee
that this upstream provides, and suggests a fix for each failure. It writes and
creates nothing upstream, can run while the gateway does, and takes at most a
minute. If only the upstream fails, the exit status is 7: the gateway can still
start and store records. --offline makes no connections.

If a stream takes its timestamps from its payloads, check tries that on the
stream's newest records, and shows one for which it fails.

For the records, START is the first offset that should be stored and END is the
next offset. MISSING counts the records in between that the disk has lost. Some
of these may already be upstream: "cistern status" counts those that are
permanently lost. --json prints only this part.

If there is damage, the exit status is 4. The other records are intact. In a
site, the gateway fetches missing records from another gateway; check then lists
them as repaired rather than damaged. Otherwise the drain skips them. A
directory that was copied while its gateway was running can show damage that the
original does not have.
`

func newCheck() *cobra.Command {
	var offline bool
	var gateway gatewayFlags
	c := withJSON(&cobra.Command{
		Use:   "check [FILE|DIR]",
		Short: "check the config, the records and the upstream",
		Long:  checkHelp,
		Args:  arguments(0, 1, "one FILE or DIR at most"),
	})
	c.RunE = func(c *cobra.Command, args []string) error {
		asJSON, _ := c.Flags().GetBool("json")
		onlyFiles := len(args) > 0 || offline || asJSON
		if onlyFiles && gateway.remote.isSet() {
			return usageError("remove --gateway and --site, or run the command on the gateway", "a FILE, a DIR, --offline and --json are for this host")
		}
		if !onlyFiles {
			client, d, err := gatewayToAsk(c.Context(), gateway)
			if err != nil {
				return err
			}
			if client != nil {
				return checkRunning(c, client, d)
			}
		}
		if len(args) > 0 {
			if gateway.config+gateway.data != "" {
				return errNamedTwice(args[0])
			}
			if info, err := os.Stat(args[0]); err == nil && info.IsDir() {
				gateway.data = args[0]
				gateway.isDataOnly = true
			} else {
				gateway.config = args[0]
			}
		}
		return runChecks(c, &gateway, len(args) > 0 || offline, offline)
	}
	gateway.addClientFlags(c)
	c.Flags().BoolVar(&offline, "offline", false, "the file is for another host: check only the file")
	return c
}

// gatewayToAsk returns a client and the status of the gateway if only it can test its upstream: it is on another host, or
// it is running and the flags don't lead to its config. Otherwise the client is nil.
func gatewayToAsk(ctx context.Context, gateway gatewayFlags) (*api.Client, *api.Document, error) {
	var d *api.Document
	client, err := gateway.client()
	isRemote := gateway.remote.isSet() || gateway.remote.keyFile != ""
	if !isRemote && gateway.config != "" {
		return nil, nil, nil
	}
	if err == nil {
		d, err = client.Status(ctx)
	}
	if !isRemote && (err != nil || d.Uplink.State == status.UplinkNone) {
		return nil, nil, nil // runChecks reports what is wrong with its files
	}
	return client, d, err
}

// runChecks checks the config of a gateway, if it has one, then its records, and then its upstream. With onlyOne it checks
// either the records or the other two.
func runChecks(c *cobra.Command, gateway *gatewayFlags, onlyOne, offline bool) error {
	conf, err := gateway.loadExisting()
	if !offline && gateway.config != "" { // otherwise the data directory is another gateway's, or only its records are checked
		conf, err = config.WithCommitted(conf, err)
	}
	if err != nil {
		return err
	}
	asJSON, _ := c.Flags().GetBool("json")
	withConfig := gateway.config != "" && !asJSON
	switch {
	case asJSON && onlyOne && gateway.config != "":
		return usageError("remove --json, or specify a data directory", "--json is only for the check of records")
	case offline && !withConfig:
		return usageError("specify the FILE", "--offline needs a config")
	case !withConfig:
		return checkData(c, conf.Gateway.Data, false)
	}
	if err := checkConfig(c.OutOrStdout(), gateway.config, gateway.overlay, conf, offline); err != nil || offline {
		return err
	}
	var recordsErr error
	if !onlyOne {
		recordsErr = checkData(c, conf.Gateway.Data, true)
	}
	return cmp.Or(recordsErr, checkUpstream(c, conf))
}

// checkData checks the records in a data directory. withConfig is set if the directory comes from a config,
// in which case it may be missing or in use.
func checkData(c *cobra.Command, dir string, withConfig bool) error {
	n, err := segstore.Inspect(dir)
	switch {
	case withConfig && errors.Is(err, fs.ErrNotExist):
		return writeLine(c.OutOrStdout(), "There are no records yet.")
	case withConfig && err == nil && n.InUse:
		return writeLine(c.OutOrStdout(), "Not checked: the records, since the gateway is running.")
	case err != nil:
		return withHint(err, "specify a config file or the gateway's data directory")
	}
	return checkRecords(c, n)
}

// checkRecords reads all records of a store, and prints the result.
func checkRecords(c *cobra.Command, n *segstore.Inspector) error {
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
}

// errNamedTwice returns the error for a positional argument that is combined with --config or --data, which
// it replaces.
func errNamedTwice(arg string) error {
	return usageError("remove the flag, or the argument", "%s can't be combined with --config or --data", arg)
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
	files := human.Plural(r.Segments, "segment")
	if r.PackedFiles > 0 {
		files += ", " + human.Plural(r.PackedFiles, "packed file")
	}
	found := "no damage"
	switch {
	case len(r.Problems) > 0:
		found = p.red("damage found")
	case len(r.Repaired) > 0:
		found = "all damage is repaired"
	}
	writeLine(b, "%s, %s, %s, %s, %s: %s", files, human.Plural(r.Commits, "commit"),
		human.Plural(r.Batches, "batch"), human.Plural(r.Records, "record"), human.Bytes(r.Bytes), found)
	for _, problem := range r.Problems {
		writeLine(b, "%s", problem)
	}
	if len(r.Repaired) > 0 {
		b.WriteString("repaired:\n")
	}
	for _, repaired := range r.Repaired {
		writeLine(b, "%s", repaired)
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
