package main

import (
	"github.com/spf13/cobra"

	"cistern/agent"
	"cistern/agent/config"
)

const siteForgetHelp = `Forget removes the membership of a gateway in its site. When it starts again, it
joins the next site that it finds as a new gateway. Stop the gateway first.

    $ cistern site forget --config cistern.toml

After "site recover" run this command on all other gateways of the site. Run it
also on a removed gateway that is to join again.

No record is lost. If the gateway joins the same site again, it continues with
its replicas. If it joins another site, or was removed, it keeps its old records
apart and drains them itself; "cistern status" counts them until they are at the
centre. This needs an [uplink]. Without one, "cistern status" names the commands
that bring these records into the new site.
`

func newSiteForget() *cobra.Command {
	return withYes(localCommand(&cobra.Command{
		Use:   "forget",
		Short: "remove this gateway's membership in its site",
		Long:  siteForgetHelp,
		Args:  arguments(0, 0, "no arguments"),
	}, func(c *cobra.Command, gateway *gatewayFlags, _ []string) error {
		s, err := gateway.stoppedMember()
		if err != nil {
			return err
		}
		writeLine(c.OutOrStdout(), "%s will leave the site %s (id %s) and join the next one it finds. If that is another site, %s",
			s.config.Gateway.Name, s.config.Gateway.Site, orDash(s.Site), recordsNotice(&s.config))
		if err := confirm(c, s.config.Gateway.Name); err != nil {
			return err
		}
		if err := agent.ForgetSite(s.config); err != nil {
			return err
		}
		return printf(c, "Done. Start the gateway.\n")
	}))
}

// recordsNotice returns the end of a sentence about a gateway that joins another site. It names the way in which
// the gateway's old records reach the centre.
func recordsNotice(c *config.Config) string {
	if c.Uplink.Centre() == config.CentreNone {
		return "its old records are kept apart. Since the gateway has no [uplink], `cistern status` will name the commands that bring them into the site."
	}
	return "its old records are kept apart, and this gateway drains them itself."
}
