package main

import (
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/status"
	"cistern/agent/update"
)

const updateStatusHelp = `Status shows the installed version, and the result of the last update.

    $ cistern update status --gateway 10.0.0.11 --key-file site.key
    $ cistern update status --json | jq .last
`

func newUpdateStatus() *cobra.Command {
	return queryCommand(&cobra.Command{
		Use:   "status",
		Short: "show the installed version, and the last update",
		Long:  updateStatusHelp,
		Args:  arguments(0, 0, "no arguments"),
	}, status.GetUpdateState, showUpdateState)
}

func showUpdateState(b *strings.Builder, p colors, s *status.UpdateState) {
	last := "none"
	switch u := s.Last; u.Result {
	case "":
	case update.Trying:
		last = "version " + u.Version + ": on trial; " + trialLine(s)
	default:
		last = strings.TrimSuffix(fmt.Sprintf("version %s: %s: %s", u.Version, u.Result, u.Why), ": ") + " (" + u.At.Local().Format(time.DateTime) + ")"
	}
	var t pairs
	fmt.Fprintf(b, "%s has version %s for %s\n", printable(s.Gateway), printable(s.Version), printable(s.Architecture))
	t.add("update", printable(last))
	t.write(b, p)
}

func trialLine(s *status.UpdateState) string {
	if len(s.Missing) > 0 {
		return "waiting for: " + printable(strings.Join(s.Missing, "; "))
	}
	return "all conditions are met"
}
