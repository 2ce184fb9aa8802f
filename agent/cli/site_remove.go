package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/gossip/base/fault"
)

const siteRemoveHelp = `Remove takes gateways that are not coming back out of the site. The others
replace their replicas immediately. Acknowledged records that no other gateway
has remain on the removed gateway's disk. So does the site key, which works
until it is rotated: see "cistern site key".

    $ cistern site remove gateway-2

In a two-node site, removing the primary promotes the standby. Run the command
on the standby. It says what may be missing, and asks first. If the old primary
returns, it becomes the standby, and its records are still drained.

If a larger site has no majority without them, it has to be recovered first.
Never do that if they are only unreachable: there would be two sites.

1. Stop the remaining gateways. Run the command with --dry-run on each. Choose
   the one with the highest term and, of those, the highest log entry.
2. Run the command there, and nowhere else. It lists the losses and asks first.
3. Run it without a NAME on the other remaining gateways.
4. Start all, and run the command of step 2 again.

Without a NAME, the gateway on this host leaves its site. Stop it first. At its
next start it joins whichever site it finds, even one it was removed from.

    $ cistern site remove

No records are lost. In the same site the gateway continues with its replicas.
In another site, or after being removed, its old records become orphaned logs.
That site replicates and drains them; "cistern status" counts their backlog.
`

func newSiteRemove() *cobra.Command {
	var r removal
	c := withYes(&cobra.Command{
		Use:   "remove [NAME...]",
		Short: "remove gateways from the site, or promote a standby",
		Long:  siteRemoveHelp,
		RunE: func(c *cobra.Command, args []string) error {
			r.names = slices.Compact(slices.Sorted(slices.Values(args)))
			return r.gateway.explainService(r.run(c))
		},
	})
	r.gateway.addClientFlags(c)
	c.Flags().BoolVar(&r.dryRun, "dry-run", false, "show the effect, and change nothing")
	return c
}

// removal holds the arguments and flags of `cistern site remove`.
type removal struct {
	gateway gatewayFlags
	names   []string
	dryRun  bool
}

// removeCommand returns the command line that removes these gateways, for hints.
func removeCommand(names []string) string {
	return "`cistern site remove " + strings.Join(names, " ") + "`"
}

// removalNotice is printed before the confirmation prompt on a running gateway.
const removalNotice = "%s may only be restarting. A removed gateway does not rejoin automatically: it accepts no devices, and " +
	"records that only it has are not drained until `cistern site remove` is run on it."

// siteKeyNotice is printed after each kind of removal, because none of them revokes anything.
const siteKeyNotice = "A removed gateway's site key works until it is rotated: whoever has its disk can join the site and read its records. " +
	"To rotate the key, see `cistern site key --help`."

// run asks the running gateway to remove the others. Only a stopped gateway can leave or recover its site.
func (r *removal) run(c *cobra.Command) error {
	if len(r.names) == 0 {
		if !r.gateway.remote.isEmpty() {
			return usageError("specify the gateway to remove", "without a NAME the command is for a stopped gateway on this host")
		}
		s, err := r.stoppedMember()
		if err != nil {
			return err
		}
		return r.leaveSite(c, s)
	}
	client, err := r.gateway.client()
	if err != nil {
		return err
	}
	d, err := siteStatus(c.Context(), client)
	if errors.Is(err, api.ErrNotRunning) {
		return r.runStopped(c, err)
	}
	if err != nil {
		return err
	}
	if slices.Contains(r.names, d.Site.Primary()) {
		return r.promoteRunning(c, client, d)
	}
	if err := r.check(d.Site); err != nil {
		return err
	}
	writeLine(c.OutOrStdout(), removalNotice, strings.Join(r.names, " and "))
	if r.dryRun {
		return nil
	}
	if err := confirm(c, strings.Join(r.names, " ")); err != nil {
		return err
	}
	for i, name := range r.names {
		if err := api.RemoveMember.Send(c.Context(), client, api.MemberRequest{Name: name}); err != nil {
			return afterChanges(i, err)
		}
		writeLine(c.OutOrStdout(), "%s is removed; other gateways replace its replicas", name)
	}
	return writeLine(c.OutOrStdout(), siteKeyNotice)
}

// check returns an error if the running site can't remove all of the gateways.
func (r *removal) check(s *api.Site) error {
	for _, name := range r.names {
		m, err := findMember(s, name)
		if err != nil {
			return err
		}
		if m.State == api.MemberAlive {
			return withHint(fmt.Errorf("%s is alive and would join again", name), "stop it first; if its disk was stolen, change the site key first, see `cistern site key --help`")
		}
	}
	if reason := s.NoMajority(); reason != "" {
		offline := s.Names(func(m *api.Member) bool { return m.State != api.MemberAlive })
		return withHint(fault.Unavailable.Errorf("the site has no majority (%s)", reason), "bring gateways back. If they are permanently gone: stop this gateway, and run "+
			removeCommand(offline)+" on it. If others remain, first read `cistern site remove --help`")
	}
	return nil
}

// runStopped changes the metadata of the stopped gateway on this host. Without such a gateway it returns notRunning.
func (r *removal) runStopped(c *cobra.Command, notRunning error) error {
	s, err := r.stoppedMember()
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return notRunning
	case err != nil:
		return err
	case !slices.Contains(r.names, s.Config.Gateway.Name):
		return r.recoverSite(c, s)
	case len(r.names) > 1:
		return usageError("run the command on a gateway that remains", "%s is this gateway", s.Config.Gateway.Name)
	}
	return r.leaveSite(c, s)
}
