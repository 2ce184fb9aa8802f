package main

import (
	"context"
	"time"

	"cistern/agent/admin/sitedir"
	"cistern/agent/rollout/dispatch"
	"cistern/gossip/base/human"
)

// settleTimeout limits the wait for Kafka, which this computer may not reach.
const settleTimeout = 20 * time.Second

// settleChanges takes the changes that the site has rolled back out of its directory, before they go onto the card. That may
// have happened long after the command that sent them.
func (c *command) settleChanges() error {
	if len(sitedir.Waiting(c.site.dir)) == 0 {
		return nil
	}
	dir, err := sitedir.Open(c.site.dir)
	if err != nil {
		return err
	}
	site := &dispatch.Site{Config: dir.Config, Dir: dir}
	if len(dir.Config.Uplink.Kafka.Brokers) > 0 {
		ctx, cancel := context.WithTimeout(context.Background(), settleTimeout)
		defer cancel()
		dispatch.Follow(ctx, []*dispatch.Site{site})()
	}
	for _, o := range site.Undone {
		c.printf("%s: %s\n", dir.Name(), human.Printable(sitedir.Describe(o)))
	}
	for _, sent := range sitedir.Waiting(c.site.dir) {
		c.printf("This card gets the change %s, although the site is not known to have committed it.\n", sent.Label)
	}
	return site.DirErr
}
