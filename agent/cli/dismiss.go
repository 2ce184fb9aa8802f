package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/gossip/base/human"
)

const dismissHelp = `Dismiss clears the warnings about data that was lost, or may have been. Those
about records persist until dismissed or disproved, even across restarts.
Dismiss lists them and asks for confirmation. It deletes no records, and a new
loss raises the warning again.

    $ cistern dismiss

It also clears the warnings about devices that are offline or silent, for when
they are retired or were stopped on purpose. They stay in "cistern devices".

In a site it applies to all gateways. One that is down keeps the warnings about
its own disk: run the command again when it is back.
`

func newDismiss() *cobra.Command {
	return withYes(gatewayCommand(&cobra.Command{
		Use:   "dismiss",
		Short: "clear the warnings about lost records or retired devices",
		Long:  dismissHelp,
		Args:  arguments(0, 0, "no arguments"),
	}, func(c *cobra.Command, client *api.Client, _ []string) error {
		r, err := api.Dismiss.Send(c.Context(), client, api.DismissRequest{DryRun: true})
		if err != nil {
			return err
		}
		if len(r.Warnings) == 0 {
			writeLine(c.OutOrStdout(), "there are no warnings to dismiss")
			return nil
		}
		for _, w := range r.Warnings {
			writeLine(c.OutOrStdout(), "%s: %s", human.Printable(w.Title), human.Printable(w.Detail))
		}
		if err := confirm(c, "dismiss"); err != nil {
			return err
		}
		if r, err = api.Dismiss.Send(c.Context(), client, api.DismissRequest{}); err != nil {
			return err
		}
		writeLine(c.OutOrStdout(), "dismissed")
		if len(r.Failed) > 0 {
			writeLine(c.OutOrStdout(), "not reached, and may warn again: %s", human.Printable(strings.Join(r.Failed, ", ")))
		}
		return nil
	}))
}
