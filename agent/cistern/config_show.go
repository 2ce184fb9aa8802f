package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/settings"
	"cistern/agent/status"
	"cistern/gossip/human"
)

const configShowHelp = `Show prints the site's settings as TOML, and as comments their revision and the
gateways that don't use them yet. Keys of the gateways' own files are not
included.

    $ cistern config show
    $ cistern config show --json
`

func newConfigShow() *cobra.Command {
	return queryCommand(&cobra.Command{
		Use:   "show",
		Short: "print the settings of all gateways",
		Long:  configShowHelp,
		Args:  arguments(0, 0, "no arguments"),
	}, status.GetSettings, showSettings)
}

// showSettings prints the settings as TOML, with comments.
func showSettings(b *strings.Builder, _ colors, site *settings.Site) {
	if site.Confirmed == nil {
		b.WriteString("# There are no settings yet. `cistern config set KEY=VALUE` adds some.\n")
	} else {
		fmt.Fprintf(b, "# revision %d\n", site.Confirmed.Revision)
	}
	for _, name := range slices.Sorted(maps.Keys(site.Reports)) {
		r := site.Reports[name]
		if site.Confirmed == nil && r.Revision == 0 || site.Confirmed != nil && r.Revision == site.Confirmed.Revision && r.Phase == settings.Running {
			continue
		}
		fmt.Fprintf(b, "# %s %s\n", name, describeReport(r))
	}
	if site.Confirmed != nil {
		b.WriteString("\n" + site.Confirmed.Text)
	}
}

func describeReport(r settings.Report) string {
	text := map[settings.Phase]string{
		settings.Ready: "can use revision %d", settings.Starting: "starts with revision %d",
		settings.Running: "runs revision %d", settings.Refused: "does not use revision %d",
	}[r.Phase]
	if r.Revision == 0 {
		return "runs without settings of the site"
	}
	text = fmt.Sprintf(text, r.Revision)
	if r.Reason != "" {
		text += ": " + printable(human.OneLine(r.Reason))
	}
	return text
}

// describeOutcome returns the state of a change through the centre.
func describeOutcome(o settings.Outcome) string {
	text := fmt.Sprintf("revision %d is %s", o.Revision, printable(o.State))
	if o.Reason != "" {
		text += ": " + printable(human.OneLine(o.Reason))
	}
	return text
}
