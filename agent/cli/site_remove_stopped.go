package cli

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/site/setup"
	"cistern/gossip/quorum"
)

// stoppedMember reads the metadata of the gateway that the flags name.
func (r *removal) stoppedMember() (*setup.Stopped, error) {
	c, err := r.gateway.loadStopped()
	if err != nil {
		return nil, err
	}
	s, err := setup.InspectStopped(c)
	return s, r.explainStopped(err)
}

// explainStopped adds a hint to an error about a stopped gateway.
func (r *removal) explainStopped(err error) error {
	switch {
	case errors.Is(err, setup.ErrRunning) && len(r.names) == 0:
		return withHint(err, "specify the gateway to remove. If this one is to leave its site, stop it first")
	case errors.Is(err, setup.ErrRunning):
		return &exitError{err, "it is starting or stopping: try again in a moment", exitTryAgain}
	case errors.Is(err, setup.ErrMajorityRemains):
		return &exitError{err, "start the gateway, and run the command again. If more gateways are permanently gone, or have lost their data, name them all", exitNotRunning}
	}
	return err
}

// leaveSite makes the gateway forget its site.
func (r *removal) leaveSite(c *cobra.Command, s *setup.Stopped) error {
	name := s.Config.Gateway.Name
	writeLine(c.OutOrStdout(), "%s will leave the site %s (id %s) and join the next one it finds. If that is another site, %s",
		name, s.Config.Gateway.Site, orDash(s.Site), recordsNotice)
	if r.dryRun {
		return nil
	}
	if err := confirm(c, name); err != nil {
		return err
	}
	auditOffline(c, s.Config.Gateway.Data, "site.leave", nil)
	if err := s.Leave(); err != nil {
		return err
	}
	writeLine(c.OutOrStdout(), siteKeyNotice)
	return writeLine(c.OutOrStdout(), "Done. Start the gateway. If it does not return to this site, run %s on a gateway there.", removeCommand([]string{name}))
}

// recordsNotice ends a sentence about a gateway that joins another site.
const recordsNotice = "its old records become orphaned logs, which the site replicates and drains."

// recoverSite makes the gateway the only voter of a site that has no majority without the named gateways.
func (r *removal) recoverSite(c *cobra.Command, s *setup.Stopped) error {
	self, err := s.PlanRecovery(r.names)
	if err != nil {
		return r.explainStopped(err)
	}
	if s.IsStandby(self.Name) {
		return r.promoteStopped(c, s, self)
	}
	fmt.Fprint(c.OutOrStdout(), recoveryPlan(s, self))
	if r.dryRun {
		return nil
	}
	if err := confirm(c, s.Config.Gateway.Site); err != nil {
		return err
	}
	auditOffline(c, s.Config.Gateway.Data, "site.recover", map[string][]string{"gone": r.names})
	id, err := s.Recover(self)
	if err != nil {
		return err
	}
	writeLine(c.OutOrStdout(), siteKeyNotice)
	return writeLine(c.OutOrStdout(), "The site now has the id %s and the only voter %s. Start the gateway, and run %s again.", id, self.Name, removeCommand(r.names))
}

// recoveryPlan describes the effect of a recovery, and lists the partitions without an in-sync replica here.
func recoveryPlan(s *setup.Stopped, self quorum.Server) string {
	var b strings.Builder
	b.WriteString("The site has no majority without these gateways, so it has to be recovered.\nIf they are only unreachable, stop here: there would be two sites.\n\n")
	writeLine(&b, "%s has the metadata of the site %s (id %s) up to log entry %d of term %d.", self.Name, s.Config.Gateway.Site, orDash(s.Site), s.LogIndex, s.Term)
	writeLine(&b, "Voters so far: %s. Only voter after this: %s.", strings.Join(s.Voters(), ", "), self.Name)
	b.WriteString("Later changes to the site, which this gateway does not have, are lost.\n")
	lost := s.Lost([]string{self.Name})
	total := 0
	for _, st := range s.Image.Streams {
		total += len(st.Partitions)
	}
	fmt.Fprintf(&b, "\nPartitions in sync here, which stay available: %d of %d.\n", total-len(lost), total)
	if len(lost) > 0 {
		b.WriteString("The others wait until one of these gateways is back:\n\n")
		t := table{left: []int{1}}
		for _, id := range lost {
			t.row("    "+id.String(), strings.Join(s.InSync(id), ", "))
		}
		t.write(&b)
		b.WriteString("\nIf none of them comes back, run `cistern partitions elect --unclean` to continue\nwithout their records. If one of them is started later, with its disk and an\n[uplink], it drains these records itself.\n")
	}
	b.WriteString("\nRun `cistern site remove` without a name on the other remaining gateways, before\nyou start them.\n\n")
	return b.String()
}
