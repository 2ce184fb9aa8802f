package main

import (
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/status"
)

const siteApplyHelp = `Apply changes the streams of the site to those in the configuration of the
running gateway. Change the configuration of all gateways, restart them one
after the other, and run this command at one of them.
Without it the site keeps its streams as they are, so that a gateway with an old
configuration can't undo a change.

The number of partitions never changes, because that would break the order of a
device's records. Streams that are not in the configuration are not changed.

    $ cistern check /etc/cistern/cistern.toml
    $ systemctl restart cistern
    $ cistern site apply
`

func newSiteApply() *cobra.Command {
	return gatewayCommand(&cobra.Command{
		Use:   "apply",
		Short: "change the site's streams to those of the configuration",
		Long:  siteApplyHelp,
		Args:  arguments(0, 0, "no arguments"),
	}, func(c *cobra.Command, client *status.Client, _ []string) error {
		applied, err := status.ApplyStreams.Send(c.Context(), client, struct{}{})
		if err != nil {
			return err
		}
		line := "nothing to change: the site has these streams already"
		if len(applied.Streams) > 0 {
			line = "changed: " + strings.Join(applied.Streams, ", ")
		}
		return printf(c, "%s\n", line)
	})
}
