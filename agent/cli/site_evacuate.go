package cli

import (
	"errors"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/rollout/rolling"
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
		if err := rolling.AwaitEvacuated(c.Context(), client, args[0]); err != nil {
			return explainEvacuation(err)
		}
		return printf(c, "%s leads no partition now and can be stopped\n", args[0])
	})
	c.Flags().BoolVar(&undo, "undo", false, "let it lead again")
	return c
}

// explainEvacuation adds a hint to an error from rolling.AwaitEvacuated.
func explainEvacuation(err error) error {
	e, ok := errors.AsType[*rolling.EvacuationError](err)
	switch {
	case !ok:
		return err
	case e.Interrupted:
		return withHint(err, "the gateway stays evacuated; --undo lets it lead again")
	}
	return withHint(err, "they move as soon as another replica is in sync; `cistern partitions` shows them")
}
