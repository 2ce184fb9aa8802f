package cli

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
)

const siteEvacuateHelp = `Evacuate moves the leadership of all partitions away from a gateway, so that no
device has to wait when it is stopped. The gateway keeps its replicas, and still
accepts records from devices. It stays evacuated until --undo, also after a
restart.

    $ cistern site evacuate gateway-2
    $ cistern site evacuate gateway-2 --undo

The leadership of a partition can only move to a replica that is in sync. The
command waits 15 seconds for that, and exits with 1 if some could not move.
`

const (
	evacuateWait = 15 * time.Second // for leaderships to move
	evacuatePoll = 100 * time.Millisecond
)

func newSiteEvacuate() *cobra.Command {
	var undo bool
	c := gatewayCommand(&cobra.Command{
		Use:   "evacuate NAME",
		Short: "move all leaderships away from a gateway",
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
		if err := api.Evacuate.Send(c.Context(), client, api.MemberOrder{Name: args[0], On: !undo}); err != nil {
			return err
		}
		if undo {
			return printf(c, "%s may lead again\n", args[0])
		}
		if err := waitEvacuated(c.Context(), client, args[0], ledBy(args[0])); err != nil {
			return err
		}
		return printf(c, "%s leads no partition now and can be stopped\n", args[0])
	})
	c.Flags().BoolVar(&undo, "undo", false, "let it lead again")
	return c
}

// ledBy returns a function that counts the partitions that a gateway leads.
func ledBy(name string) func(*api.Document) int {
	return func(d *api.Document) int {
		if d.Site == nil || d.Site.Member(name) == nil {
			return 0
		}
		return d.Site.Member(name).Leads
	}
}

// leadsForOthers counts the partitions that a gateway leads and that another one could lead. It
// leaves out those without another replica in sync.
func leadsForOthers(d *api.Document, name string) (n int) {
	if d.Site == nil {
		return 0
	}
	for _, p := range d.Partitions() {
		if p.Leader == name && slices.ContainsFunc(p.ISR, func(other string) bool {
			m := d.Site.Member(other)
			return other != name && m != nil && !m.Fenced && !m.Evacuated
		}) {
			n++
		}
	}
	return n
}

// waitEvacuated waits until count returns 0: the number of partitions that the gateway still has to
// hand over.
func waitEvacuated(called context.Context, client *api.Client, name string, count func(*api.Document) int) error {
	ctx, cancel := context.WithTimeout(called, evacuateWait)
	defer cancel()
	for leads := 0; ; {
		d, err := client.Status(ctx)
		switch {
		case ctx.Err() == nil && err != nil:
			return err
		case err == nil:
			if leads = count(d); leads == 0 {
				return nil
			}
		}
		if retry.Sleep(ctx, evacuatePoll) == nil {
			continue
		}
		if called.Err() != nil {
			return withHint(fmt.Errorf("%s still leads %s", name, human.Plural(leads, "partition")), "the gateway stays evacuated; --undo lets it lead again")
		}
		return withHint(fmt.Errorf("%s still leads %s without another replica in sync", name, human.Plural(leads, "partition")),
			"they move as soon as another replica is in sync; `cistern partitions` shows them")
	}
}
