package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/status"
)

const siteRemoveHelp = `Remove deletes a gateway from the site. Other gateways replace its replicas at
once, and do not wait for replace_after. Stop the gateway first. If it is
started again, it can't join before "site forget" was run there. Confirmed
records that no other gateway has stay on its flash.

    $ cistern site remove gateway-2
`

func newSiteRemove() *cobra.Command {
	return gatewayCommand(&cobra.Command{
		Use:   "remove NAME",
		Short: "delete a gateway from the site",
		Long:  siteRemoveHelp,
		Args:  arguments(1, 1, "one NAME"),
	}, func(c *cobra.Command, client *status.Client, args []string) error {
		m, err := findMember(c.Context(), client, args[0])
		if err != nil {
			return err
		}
		if m.State == status.MemberAlive {
			return withHint(fmt.Errorf("%s is alive and would join again", m.Name), "stop it first; if its card was stolen, change the site's key first, see `cistern site key --help`")
		}
		if err := status.RemoveMember.Send(c.Context(), client, status.MemberOrder{Name: args[0]}); err != nil {
			return err
		}
		return printf(c, "%s is removed; other gateways replace its replicas\n", args[0])
	})
}

// findMember returns the gateway of that name from the status of the running gateway.
func findMember(ctx context.Context, client *status.Client, name string) (*status.Member, error) {
	d, err := client.Status(ctx)
	switch {
	case err != nil:
		return nil, err
	case d.Site == nil:
		return nil, status.ErrNoSite
	}
	if m := d.Site.Member(name); m != nil {
		return m, nil
	}
	names := d.Site.Names(func(*status.Member) bool { return true })
	return nil, withHint(fmt.Errorf("the site has no gateway %q", name), "it has "+strings.Join(names, ", "))
}
