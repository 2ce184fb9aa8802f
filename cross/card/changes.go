package main

import (
	"context"
	"time"

	"cistern/agent/admin/sitedir"
	"cistern/agent/rollout/dispatch"
	"cistern/gossip/base/human"
)

// readReports brings a site's directory in line with its reports, if this computer can reach Kafka.
func readReports(site *dispatch.Site) {
	const timeout = 20 * time.Second
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	dispatch.Follow(ctx, []*dispatch.Site{site})()
}

// settleChanges takes the changes that the site has rolled back out of its directory, before they go onto the card. That may
// have happened long after the command that sent them. For a card that starts the site again, it also looks for changes from elsewhere.
func (c *command) settleChanges() error {
	mayRestart := c.first && !c.site.isUnused()
	if !mayRestart && len(sitedir.Waiting(c.site.dir)) == 0 {
		return nil
	}
	dir, err := sitedir.Open(c.site.dir)
	if err != nil {
		return nil //nolint:nilerr // checkConfig reports it, and the card's overlay may even correct it
	}
	site := &dispatch.Site{Config: dir.Config, Dir: dir}
	if len(dir.Config.Uplink.Kafka.Brokers) > 0 {
		c.readReports(site)
	}
	for _, o := range site.Undone {
		c.printf("%s: %s\n", dir.Name(), human.Printable(sitedir.Describe(o)))
	}
	for _, sent := range sitedir.Waiting(c.site.dir) {
		c.printf("The site is not known to have committed the change %s. This card gets it, unless it changes the connection to Kafka.\n", sent.Label)
	}
	if change := dir.ChangeFromElsewhere(site.Report.Config); mayRestart && change != "" {
		c.printf("Warning: this card may lack a change to the site's config or its ACL: %s was not made from this directory.\n", human.Printable(change))
	}
	return site.DirErr
}

// forgetChanges is called for a card that starts the site again.
func (c *command) forgetChanges() error {
	dir, err := sitedir.Open(c.site.dir)
	if err != nil {
		return nil //nolint:nilerr // no change can have been made from such a directory
	}
	return dir.Forget()
}
