package cli

import (
	"errors"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
)

const configHelp = `Config prints a sample configuration: the 20 keys that a usual site needs, each
with its meaning and its default. With --all it prints every key.

    $ cistern config > cistern.toml

"cistern check" lists the errors of such a file.

The site config overrides that file on all gateways of a site. The other
commands show the result and change the site config, also on a standalone
gateway, and from another machine with --gateway:

    $ cistern config show
    $ cistern config set uplink.bytes_per_second=64KiB
    $ cistern config edit
`

func newConfig() *cobra.Command {
	all := false
	c := &cobra.Command{
		Use:   "config",
		Short: "print a sample configuration, or change all gateways",
		Long:  configHelp,
		Args:  subcommands,
		RunE: func(c *cobra.Command, _ []string) error {
			if all {
				return printf(c, "%s", config.Sample)
			}
			return printf(c, "%s", config.ShortSample())
		},
	}
	c.Flags().BoolVar(&all, "all", false, "print the rarely needed keys too")
	c.AddCommand(newConfigShow(), newConfigSet(), newConfigUnset(), newConfigEdit(), newConfigApply(), newConfigCancel())
	return c
}

const configCancelHelp = `Cancel ends the trial of a change of settings: the gateways return to their
former settings at once.

    $ cistern config cancel
`

func newConfigCancel() *cobra.Command {
	return gatewayCommand(&cobra.Command{
		Use:   "cancel",
		Short: "end the trial of a change, and return to the former settings",
		Long:  configCancelHelp,
		Args:  arguments(0, 0, "no arguments"),
	}, func(c *cobra.Command, client *api.Client, _ []string) error {
		site, err := api.GetSettings.Send(c.Context(), client)
		if err != nil {
			return err
		}
		if site.Proposed == nil || site.Canceled.Revision == site.Proposed.Revision {
			return errors.New("no change is on trial")
		}
		if err := api.CancelSettings.Send(c.Context(), client, configdata.Cancellation{Revision: site.Proposed.Revision}); err != nil {
			return err
		}
		return printf(c, "revision %d is cancelled: the gateways return to their former settings\n", site.Proposed.Revision)
	})
}
