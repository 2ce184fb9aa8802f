package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"cistern/agent/admin/audit"
	"cistern/agent/api"
	"cistern/agent/host/clock"
	"cistern/agent/host/privdrop"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

const auditHelp = `Audit prints the site's audit log, oldest record first: who changed something or
exported data, when, and with what result. A time with ? is from a clock that
was not set.

    $ cistern audit
    $ cistern audit --json --follow

The log is the stream cistern.audit. It is kept for a year, up to 16 MiB. To
drain it upstream as well:

    $ cistern config set stream.cistern.audit.drain=true
`

func newAudit() *cobra.Command {
	var asJSON bool
	q := api.TailQuery{Filter: "#", Stream: metadata.AuditStream, Beginning: true}
	c := gatewayCommand(&cobra.Command{
		Use:   "audit",
		Short: "print who changed something or exported data",
		Long:  auditHelp,
		Args:  arguments(0, 0, "no arguments"),
	}, func(c *cobra.Command, client *api.Client, _ []string) error {
		out := c.OutOrStdout()
		lastOf := map[string]string{} // the last ID of each gateway: a crash may repeat its last record
		q.OnGap = warnOfGaps(c)
		err := client.Tail(c.Context(), q, func(tailed *api.TailRecord) error {
			var r audit.Record
			if tailed.Value == nil || json.Unmarshal([]byte(*tailed.Value), &r) != nil {
				return writeLine(c.ErrOrStderr(), "The record at offset %d can't be read.", tailed.Offset)
			}
			if lastOf[r.Gateway] == r.ID {
				return nil
			}
			lastOf[r.Gateway] = r.ID
			if asJSON {
				return json.NewEncoder(out).Encode(r)
			}
			return showAuditRecord(out, &r)
		})
		if c.Context().Err() != nil {
			return nil // Ctrl-C is the normal way to stop --follow
		}
		return err
	})
	c.Flags().BoolVar(&q.Follow, "follow", false, "wait for more records at the end")
	globalBool(c, "json", &asJSON)
	return c
}

// showAuditRecord prints a record on one line.
func showAuditRecord(w io.Writer, r *audit.Record) error {
	who := r.Who
	if r.SudoUser != "" {
		who += " (sudo by " + r.SudoUser + ")"
	}
	if r.From != "" {
		who += " from " + r.From
	}
	when := formatTime(r.Time)
	if r.Clock == clock.Unset || r.Clock == clock.Unsynced {
		when += "?"
	}
	line := fmt.Sprintf("%s  %s  %s  %s  %s", when, r.Gateway, who, r.Action, r.Result)
	if r.Details != nil {
		details, _ := json.Marshal(r.Details) // it was decoded from JSON
		line += "  " + string(details)
	}
	_, err := fmt.Fprintln(w, human.Printable(line))
	return err
}

// auditOffline records an action that the command is about to perform directly on a gateway's data directory,
// bypassing the gateway. Root must already have dropped its privileges to the gateway's user. A failure is
// only a warning, because the disk may have become read-only.
func auditOffline(c *cobra.Command, data, action string, details any) {
	r := audit.Record{Who: "unix user " + privdrop.Name(os.Getuid()), SudoUser: os.Getenv("SUDO_USER"), Via: audit.ViaFiles,
		Action: action, Details: details, Result: audit.Started}
	if err := audit.Spool(data, r); err != nil {
		writeLine(c.ErrOrStderr(), "Warning: could not write to the gateway's audit log: %s", err)
	}
}

// auditDump logs that dump is printing the records of a data directory or of a file in one. Files elsewhere
// belong to no gateway and are not audited. It returns a [*segstore.FormatError] if the directory has another format.
func auditDump(c *cobra.Command, path string) error {
	dir, _ := filepath.Abs(path)
	for range 4 { // the maximum depth of a journal file
		if _, err := os.Stat(filepath.Join(dir, "lock")); err == nil {
			if err := segstore.CheckFormat(dir); err != nil {
				return err
			}
			auditOffline(c, dir, "dump", map[string]string{"path": path})
			return nil
		}
		dir = filepath.Dir(dir)
	}
	return nil
}
