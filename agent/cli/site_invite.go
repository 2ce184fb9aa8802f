package cli

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/site/invite"
)

const siteInviteHelp = `Invite prints the command that new gateways run to join the site. Run it on any
gateway of the site, or on your workstation with your operator key:

    $ sudo cistern site invite
    $ cistern site invite --gateway 10.0.0.11 --key-file site.key

The code in that command gives access to the site key, this gateway's
cistern.toml and the files it refers to, including passwords, so keep it secret.
It works for any number of gateways until it expires or this gateway restarts.
The TLS key of an SD card is never copied.
`

// defaultInviteTTL is the default of --ttl.
const defaultInviteTTL = time.Hour

func newSiteInvite() *cobra.Command {
	var ttl time.Duration
	c := gatewayCommand(&cobra.Command{
		Use:   "invite",
		Short: "print the command with which a new gateway joins",
		Long:  siteInviteHelp,
		Args:  arguments(0, 0, "no arguments"),
	}, func(c *cobra.Command, client *api.Client, _ []string) error {
		return printInvitation(c, client, ttl)
	})
	c.Flags().DurationVar(&ttl, "ttl", defaultInviteTTL, "the `TIME` until the code expires")
	return c
}

// printInvitation opens an invitation, and prints its code.
func printInvitation(c *cobra.Command, client *api.Client, ttl time.Duration) error {
	d, err := client.Status(c.Context())
	if err != nil {
		return err
	}
	if d.SiteConfig != nil && d.SiteConfig.Inherited {
		return withHint(errors.New("new gateways would admit no clients, because this gateway's site config predates the site"),
			"run `cistern user sign --gateway ADDRESS` on your workstation (without an operator: `cistern config edit`, and save); then run `cistern site invite`")
	}
	invitation, err := api.Invite.Send(c.Context(), client, api.Invitation{TTL: ttl})
	if err != nil {
		return err
	}
	code, err := invite.Parse(invitation.Code)
	if err != nil {
		return fmt.Errorf("the gateway's response: %w", err)
	}
	duration := strings.Replace(strings.Replace(ttl.String(), "m0s", "m", 1), "h0m", "h", 1)
	return printf(c, "On each new gateway, install the package and run:\n\n    sudo cistern site join %s\n\n"+
		"Keep the code secret. It expires in %s, or when this gateway restarts.\n", code.Text(), duration)
}
