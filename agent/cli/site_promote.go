package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/site/setup"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
)

// writePromotionPlan says what a promotion may lose. behind lists the partitions whose ISR lacked the standby
// when it last heard from the primary.
func writePromotionPlan(w io.Writer, primary, standby string, behind []metadata.PartitionID) {
	writeLine(w, "%s is the primary. Removing it promotes the standby, %s.", primary, standby)
	writeLine(w, "Make sure that %s is off. If it is only cut off, both accept messages and deliver commands until they meet again.", primary)
	fmt.Fprintln(w)
	writeLine(w, "What may be missing: the records that %s acknowledged without %s and has not drained, and its changes to users, sessions, retained messages and the site config from that time. Repeat such changes afterward.", primary, standby)
	if len(behind) == 0 {
		writeLine(w, "%s was in sync when it last heard from %s. If it was running and connected until %s failed, nothing should be missing, but it can't prove that.", standby, primary, primary)
	} else {
		var names []string
		for _, id := range behind {
			names = append(names, id.String())
		}
		writeLine(w, "%s was NOT in sync, so expect it to lack records of %s.", standby, human.Names(names))
	}
	fmt.Fprintln(w)
	writeLine(w, "Keep the disk of %s. If it starts in this network again, it becomes the standby, and its records are drained.", primary)
}

// promotionTimeout is how long a standby may take to restart as the primary.
const promotionTimeout = 2 * time.Minute

// promoteRunning promotes the standby whose status is d, and waits until it has restarted.
func (r *removal) promoteRunning(c *cobra.Command, client *api.Client, d *api.Document) error {
	primary := d.Site.Primary()
	standby := d.Gateway.Name
	if err := d.Site.CheckPromotion(primary); err != nil {
		return withHint(err, "stop it, and run this command on the standby once `cistern site` there shows that it is down")
	}
	var behind []metadata.PartitionID
	for s, p := range d.Partitions() {
		if !slices.Contains(p.ISR, standby) {
			behind = append(behind, s.ID(p))
		}
	}
	writePromotionPlan(c.OutOrStdout(), primary, standby, behind)
	if r.dryRun {
		return nil
	}
	if err := confirm(c, primary); err != nil {
		return err
	}
	// On a slow disk, the restart can cut off the response. The status then shows the outcome.
	if err := api.Promote.Send(c.Context(), client, api.MemberRequest{Name: primary}); err != nil && !errors.Is(err, api.ErrHungUp) {
		return err
	}
	if err := awaitPromoted(c.Context(), client, d.Site.ID); err != nil {
		return withHint(fault.OutcomeUnknown.Errorf("%s has not restarted as the primary yet: %w", standby, err), "see `cistern status` and its log")
	}
	writeLine(c.OutOrStdout(), siteKeyNotice)
	if d.SiteConfig != nil {
		return writeLine(c.OutOrStdout(), "%s is the primary now. Before you add a standby, review the site config with `cistern config edit`, and save it.", standby)
	}
	return writeLine(c.OutOrStdout(), "%s is the primary now. To add a standby, run `cistern site invite`.", standby)
}

// awaitPromoted waits until the gateway has registered with the site that replaces the one with this ID.
func awaitPromoted(ctx context.Context, client *api.Client, previous string) error {
	ctx, cancel := context.WithTimeout(ctx, promotionTimeout)
	defer cancel()
	for retry.Sleep(ctx, 200*time.Millisecond) == nil {
		d, err := siteStatus(ctx, client)
		if err != nil {
			continue // it is restarting
		}
		isRegistered := d.Site.Quorum.HasQuorum && d.Site.WaitsFor == ""
		if isRegistered && quorum.Supersedes(d.Site.ID, previous) {
			return nil
		}
	}
	return ctx.Err()
}

// promoteStopped promotes a standby that is not running.
func (r *removal) promoteStopped(c *cobra.Command, s *setup.Stopped, self quorum.Server) error {
	primary := s.Voters()[0]
	writePromotionPlan(c.OutOrStdout(), primary, self.Name, s.Lost([]string{self.Name}))
	if r.dryRun {
		return nil
	}
	if err := confirm(c, primary); err != nil {
		return err
	}
	auditOffline(c, s.Config.Gateway.Data, "site.promote", api.MemberRequest{Name: primary})
	if _, err := s.Recover(self); err != nil {
		return err
	}
	writeLine(c.OutOrStdout(), siteKeyNotice)
	return writeLine(c.OutOrStdout(), "%s is the primary now. Start it.", self.Name)
}
