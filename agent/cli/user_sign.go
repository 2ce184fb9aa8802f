package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/config/configdata"
	"cistern/bridge/auth/userlist"
	"cistern/gossip/base/human"
)

const userSignHelp = `Sign signs the users and the site config with your operator key. Run it when the
site gets its first operators, and before you remove another operator key.

    $ cistern user sign

It shows everything that lacks your signature, and asks before it signs (--yes
skips this). The gateway sends the users with their passwords, and a stolen
one may have added its own. So run this on a gateway that you trust.

It leaves out the users that follow the gateway's password_file, because changes
of that file would no longer apply to them. It also leaves out users that can't
log in now: they were added without an operator key, for example with a stolen
disk. To sign any of these, name them:

    $ cistern user sign press-7
`

func newUserSign() *cobra.Command {
	var flags userFlags
	c := &cobra.Command{
		Use:   "sign [NAME...]",
		Short: "sign the users and the site config",
		Long:  userSignHelp,
		RunE: func(c *cobra.Command, names []string) error {
			store, err := flags.open(c.Context(), true)
			if err != nil {
				return err
			}
			signed, ignored, err := store.Sign(c.Context(), names, func(unsigned []userlist.Entry) error { return confirmUsers(c, store.Site, unsigned) })
			if err != nil {
				return flags.remote.explainUsers(err)
			}
			if len(ignored) > 0 {
				fmt.Fprintf(c.OutOrStdout(), "not signed, since they can't log in now: %s\n", human.Printable(strings.Join(ignored, ", ")))
			}
			if err := printf(c, "%s signed\n", human.Plural(signed, "user")); err != nil || len(names) > 0 {
				return err
			}
			return afterChanges(signed, signSiteConfig(c, &flags.gatewayFlags))
		},
	}
	flags.addClientFlags(c)
	return withYes(c)
}

// signSiteConfig rolls the site config out again if it lacks the operator's signature.
func signSiteConfig(c *cobra.Command, gateway *gatewayFlags) error {
	flags := rolloutFlags{gatewayFlags: *gateway, timeout: configdata.DefaultTimeout}
	change, err := flags.begin(c)
	if err != nil || !change.LacksSignature() {
		return err
	}
	change.Force = change.Site.Inherited == nil // no option changes, so the health check could only fail by chance
	if err := change.Prepare(c.Context()); err != nil {
		return err
	}
	if err := change.RollOut(c.Context(), stepPrinter(c)); err != nil {
		return err
	}
	return printf(c, "site config signed\n")
}

// confirmUsers shows users and asks whether to sign them. A stolen gateway may have added its own.
func confirmUsers(c *cobra.Command, site string, unsigned []userlist.Entry) error {
	w := c.ErrOrStderr()
	fmt.Fprintf(w, "These users of site %s lack your signature:\n", human.Printable(site))
	for _, e := range unsigned {
		state := ""
		switch {
		case e.Removed:
			state = ", which is removed"
		case e.Revision == 0:
			state = ", without any signature"
		}
		fmt.Fprintf(w, "    %s%s\n", human.Printable(e.Name), state)
	}
	return confirm(c, "sign")
}
