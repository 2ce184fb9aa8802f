package cli

import (
	"errors"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
)

const configHelp = `Config prints a sample config: the 20 options that a typical site needs, each
with its description and default. With --all it prints every option.

    $ cistern config > cistern.toml

"cistern check" lists the errors in such a file.

The site config overrides that local config on all gateways of a site. The
subcommands show the result and change the site config. They also work on a
standalone gateway, and from another host with --gateway:

    $ cistern config show
    $ cistern config set uplink.bytes_per_second=64KiB
    $ cistern config edit
`

func newConfig() *cobra.Command {
	all := false
	c := &cobra.Command{
		Use:   "config",
		Short: "print a sample config, or change all gateways",
		Long:  configHelp,
		Args:  subcommands,
		RunE: func(c *cobra.Command, _ []string) error {
			if all {
				return printf(c, "%s", config.Sample)
			}
			return printf(c, "%s", config.ShortSample())
		},
	}
	c.Flags().BoolVar(&all, "all", false, "include rarely needed options")
	c.AddCommand(newConfigShow(), newConfigSet(), newConfigUnset(), newConfigEdit(), newConfigApply(), newConfigCancel())
	return c
}

const configCancelHelp = `Cancel aborts the rollout of a config change. The gateways immediately roll back
to their previous config.

    $ cistern config cancel
`

func newConfigCancel() *cobra.Command {
	return gatewayCommand(&cobra.Command{
		Use:   "cancel",
		Short: "abort a rollout and roll back to the previous config",
		Long:  configCancelHelp,
		Args:  arguments(0, 0, "no arguments"),
	}, func(c *cobra.Command, client *api.Client, _ []string) error {
		site, err := api.GetSiteConfig.Send(c.Context(), client)
		if err != nil {
			return err
		}
		if site.Proposed == nil || site.Canceled.Revision == site.Proposed.Revision {
			return errors.New("no rollout is in progress")
		}
		if err := api.CancelSiteConfig.Send(c.Context(), client, configdata.Cancellation{Revision: site.Proposed.Revision}); err != nil {
			return err
		}
		return printf(c, "revision %d is canceled: the gateways roll back to their previous config\n", site.Proposed.Revision)
	})
}
