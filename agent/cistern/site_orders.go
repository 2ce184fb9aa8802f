package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/status"
	"cistern/gossip/human"
	"cistern/gossip/retry"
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

const siteRemoveHelp = `Remove deletes a gateway from the site. Other gateways replace its replicas at
once, and do not wait for replace_after. Stop the gateway first. If it is
started again, it can't join before "site forget" was run there. Confirmed
records that no other gateway has stay on its flash.

    $ cistern site remove gateway-2
`

const siteApplyHelp = `Apply changes the streams of the site to those in the configuration of the
running gateway. Change the configuration of all gateways, restart them one
after the other, and run this command at one of them.
Without it the site keeps its streams as they are, so that a gateway with an old
configuration can't undo a change.

The number of partitions never changes, because that would break the order of a
device's records. Streams that are not in the configuration are not changed.

    $ cistern config check /etc/cistern/cistern.toml
    $ systemctl restart cistern
    $ cistern site apply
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
	}, func(c *cobra.Command, client *status.Client, args []string) error {
		if _, err := findMember(c.Context(), client, args[0]); err != nil {
			return err
		}
		if err := status.Evacuate.Send(c.Context(), client, status.MemberOrder{Name: args[0], On: !undo}); err != nil {
			return err
		}
		if undo {
			_, err := fmt.Fprintf(c.OutOrStdout(), "%s may lead again\n", args[0])
			return err
		}
		if err := waitEvacuated(c.Context(), client, args[0], ledBy(args[0])); err != nil {
			return err
		}
		_, err := fmt.Fprintf(c.OutOrStdout(), "%s leads no partition now and can be stopped\n", args[0])
		return err
	})
	c.Flags().BoolVar(&undo, "undo", false, "let it lead again")
	return c
}

// ledBy returns a function that counts the partitions that a gateway leads.
func ledBy(name string) func(*status.Document) int {
	return func(d *status.Document) int {
		if d.Site == nil || d.Site.Member(name) == nil {
			return 0
		}
		return d.Site.Member(name).Leads
	}
}

// leadsForOthers counts the partitions that a gateway leads and that another one could lead. It
// leaves out those without another replica in sync.
func leadsForOthers(d *status.Document, name string) (n int) {
	if d.Site == nil {
		return 0
	}
	for _, st := range d.Streams {
		for i := range st.Partitions {
			p := &st.Partitions[i]
			if p.Leader == name && slices.ContainsFunc(p.ISR, func(other string) bool {
				m := d.Site.Member(other)
				return other != name && m != nil && !m.Fenced && !m.Evacuated
			}) {
				n++
			}
		}
	}
	return n
}

// waitEvacuated waits until count returns 0: the number of partitions that the gateway still has to
// hand over.
func waitEvacuated(called context.Context, client *status.Client, name string, count func(*status.Document) int) error {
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
		_, err = fmt.Fprintf(c.OutOrStdout(), "%s is removed; other gateways replace its replicas\n", args[0])
		return err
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
	var names []string
	for _, m := range d.Site.Members {
		names = append(names, m.Name)
	}
	return nil, withHint(fmt.Errorf("the site has no gateway %q", name), "it has "+strings.Join(names, ", "))
}

func newSiteApply() *cobra.Command {
	return gatewayCommand(&cobra.Command{
		Use:   "apply",
		Short: "change the site's streams to those of the configuration",
		Long:  siteApplyHelp,
		Args:  arguments(0, 0, "no arguments"),
	}, func(c *cobra.Command, client *status.Client, _ []string) error {
		applied, err := status.ApplyStreams.Send(c.Context(), client, struct{}{})
		if err != nil {
			return err
		}
		line := "nothing to change: the site has these streams already"
		if len(applied.Streams) > 0 {
			line = "changed: " + strings.Join(applied.Streams, ", ")
		}
		_, err = fmt.Fprintln(c.OutOrStdout(), line)
		return err
	})
}
