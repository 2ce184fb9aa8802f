package main

import (
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/status"
)

const siteInviteHelp = `Invite prints the command with which new gateways join the site. Run it at any
gateway of the site, or on your own machine with your operator's key:

    $ sudo cistern site invite
    $ cistern site invite --gateway 10.0.0.11 --key-file site.key

The code in that command fetches the site's key, this gateway's cistern.toml and
the files that it names, also those with passwords. So keep it secret. It works
for any number of gateways, until it expires or this gateway restarts. After
that it is worthless.
`

// inviteValid is the default of --valid.
const inviteValid = time.Hour

func newSiteInvite() *cobra.Command {
	var valid time.Duration
	c := gatewayCommand(&cobra.Command{
		Use:   "invite",
		Short: "print the command with which a new gateway joins",
		Long:  siteInviteHelp,
		Args:  arguments(0, 0, "no arguments"),
	}, func(c *cobra.Command, client *status.Client, _ []string) error {
		return printInvitation(c, client, valid)
	})
	c.Flags().DurationVar(&valid, "valid", inviteValid, "the `TIME` until the code expires")
	return c
}

func printInvitation(c *cobra.Command, client *status.Client, valid time.Duration) error {
	invitation, err := status.Invite.Send(c.Context(), client, status.Invitation{Valid: valid})
	if err != nil {
		return err
	}
	duration := strings.Replace(strings.Replace(valid.String(), "m0s", "m", 1), "h0m", "h", 1)
	return printf(c, "On each new gateway, install the package and run:\n\n    sudo cistern site join %s\n\n"+
		"Keep the code secret. It expires in %s, or when this gateway restarts.\n", invitation.Code, duration)
}
