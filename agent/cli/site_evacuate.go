package cli

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
)

const siteEvacuateHelp = `Evacuate moves the leadership of all partitions away from a gateway, so that no
device has to wait when it is stopped. The gateway keeps its replicas, and still
accepts records from devices. It stays evacuated until --undo, even after a
restart.

    $ cistern site evacuate gateway-2
    $ cistern site evacuate gateway-2 --undo

The leadership of a partition can only move to a replica that is in sync. The
command waits 15 seconds for that, and exits with 1 if some could not move.
`

func newSiteEvacuate() *cobra.Command {
	var undo bool
	c := gatewayCommand(&cobra.Command{
		Use:   "evacuate NAME",
		Short: "move partition leadership away from a gateway",
		Long:  siteEvacuateHelp,
		Args:  arguments(1, 1, "one NAME"),
	}, func(c *cobra.Command, client *api.Client, args []string) error {
		d, err := siteStatus(c.Context(), client)
		if err != nil {
			return err
		}
		if _, err := findMember(d.Site, args[0]); err != nil {
			return err
		}
		if err := api.Evacuate.Send(c.Context(), client, api.MemberRequest{Name: args[0], On: !undo}); err != nil {
			return err
		}
		if undo {
			return printf(c, "%s may lead again\n", args[0])
		}
		if err := awaitEvacuated(c.Context(), client, args[0]); err != nil {
			return err
		}
		if args[0] == d.Site.Primary() {
			return printf(c, "%s leads no partition now, but it is the primary: devices wait while it is stopped\n", args[0])
		}
		return printf(c, "%s leads no partition now and can be stopped\n", args[0])
	})
	c.Flags().BoolVar(&undo, "undo", false, "let it lead again")
	return c
}

const (
	evacuateTimeout      = 15 * time.Second
	evacuatePollInterval = 100 * time.Millisecond
)

// awaitEvacuated waits until an evacuated gateway leads no partition.
func awaitEvacuated(parent context.Context, client *api.Client, name string) error {
	ctx, cancel := context.WithTimeout(parent, evacuateTimeout)
	defer cancel()
	leads := "partitions"
	for {
		d, err := siteStatus(ctx, client)
		if err == nil {
			m := d.Site.Member(name)
			if m == nil || m.Leads == 0 {
				return nil
			}
			leads = human.Plural(m.Leads, "partition")
		} else if ctx.Err() == nil {
			return fault.OutcomeUnknown.Wrap(err)
		}
		if retry.Sleep(ctx, evacuatePollInterval) != nil {
			break
		}
	}
	if parent.Err() != nil {
		return withHint(fault.OutcomeUnknown.Errorf("%s still leads %s", name, leads), "the gateway stays evacuated; --undo lets it lead again")
	}
	return withHint(fault.OutcomeUnknown.Errorf("%s still leads %s without another replica in sync", name, leads),
		"they move as soon as another replica is in sync; `cistern partitions` shows them")
}
