package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/api"
	"cistern/agent/rollout/rolling"
	"cistern/gossip/base/human"
)

// upgradeSite installs a package on every gateway of the client's site.
func (f *upgradeFlags) upgradeSite(c *cobra.Command, client *api.Client, file *rolling.File) error {
	dialer, err := f.dialer()
	if err != nil {
		return err
	}
	r := &rolling.Site{File: file, Progress: newProgress(c), Force: f.force}
	if err := r.Plan(c.Context(), client, dialer.Dial, rolling.PlanTimeout); err != nil {
		return explainUpgrade(err)
	}
	var plan strings.Builder
	showUpgradePlan(&plan, r)
	if err := printf(c, "%s", &plan); err != nil {
		return err
	}
	if r.Blocker != "" {
		return withHint(fmt.Errorf("the rollout can't start now: %s", r.Blocker),
			"nothing was changed; every gateway has to be alive and every replica in sync: see `cistern site` and `cistern partitions`. "+
				"--only upgrades a single gateway regardless")
	}
	if f.dryRun {
		return nil
	}
	return explainUpgrade(r.Run(c.Context()))
}

// showUpgradePlan prints the order of the rollout.
func showUpgradePlan(b *strings.Builder, r *rolling.Site) {
	lines := table{left: []int{1, 2, 3, 4}}
	lines.row("", "GATEWAY", "ZONE", "VERSION", "")
	count := 0
	for _, t := range r.Targets {
		number, note := "-", t.SkipReason
		if t.SkipReason == "" {
			count++
			number = fmt.Sprint(count)
		}
		if t.WasEvacuated {
			note = strings.TrimPrefix(note+"; stays evacuated", "; ")
		}
		lines.row(number, t.Name, orDash(human.Printable(t.Zone)), orDash(human.Printable(t.Version)), note)
	}
	lines.write(b)
}
