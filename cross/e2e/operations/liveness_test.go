//go:build e2e

package operations

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"cistern/gossip/base/await"
)

// minRedundant is the smallest site that has to survive the loss of any one gateway.
const minRedundant = 3

// checkLiveness cleanly shuts down each site with three or more gateways and restarts it with one missing.
// The others must acknowledge and drain records without help from an operator. n selects the gateway that
// stays down, and whether it is the first or last to stop.
func (w *walk) checkLiveness(t *testing.T, n int) error {
	for _, site := range sites(w) {
		members := w.members(site[0])
		if len(members) < minRedundant {
			continue
		}
		if err := withTimeout(t, func(ctx context.Context) error { return w.awaitRedundancy(ctx, members) }); err != nil {
			return err
		}
		dead := members[n%len(members)]
		rest := slices.DeleteFunc(members, func(g *gateway) bool { return g == dead })
		order := append(slices.Clone(rest), dead) // the last to stop is the last in-sync replica
		if n%4 == 0 {
			slices.Reverse(order)
		}
		for _, g := range order {
			if err := g.shutDown(); err != nil {
				return err
			}
		}
		w.note("site %s is shut down, and restarted without %s", site[0], dead.Name)
		if err := withTimeout(t, func(ctx context.Context) error { return w.awaitService(ctx, rest) }); err != nil {
			return fmt.Errorf("without %s: %w\n%s", dead.Name, err, w.allStatus())
		}
	}
	return nil
}

// awaitRedundancy acts on warnings until a site has recovered from the earlier steps.
func (w *walk) awaitRedundancy(ctx context.Context, members []*gateway) error {
	defer w.trickle()()
	warnings := time.NewTicker(warningInterval)
	defer warnings.Stop()
	for {
		var errs []error
		for _, g := range members {
			errs = append(errs, g.checkRedundancy(ctx))
		}
		err := errors.Join(errs...)
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("the site does not recover: %w\n%w\n%s", context.Cause(ctx), err, w.allStatus())
		case <-warnings.C:
			for _, g := range members {
				if err := g.followWarnings(ctx); err != nil {
					return err
				}
			}
		case <-time.After(checkInterval):
		}
	}
}

// checkRedundancy returns an error unless the gateway sees a site made up of its current members, with enough
// voters and in-sync replicas.
func (g *gateway) checkRedundancy(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), await.Limit) // the last error is the one to report
	defer cancel()
	d, err := g.Status(ctx)
	if err != nil {
		return err
	}
	if d.Site == nil || !d.Site.Quorum.HasQuorum || !g.seesAll(d.Site) {
		return fmt.Errorf("%s has no majority, or does not see all gateways", g.Name)
	}
	areEnough := func(names []string) bool { return len(names) >= minRedundant && !slices.ContainsFunc(names, g.hasLeft) }
	if voters := d.Site.Quorum.Voters; !areEnough(voters) {
		return fmt.Errorf("%s knows the voters %v", g.Name, voters)
	}
	hasStream := false
	for s, p := range d.Partitions() {
		hasStream = hasStream || s.Name == stream
		if s.Origin == "" && !areEnough(p.ISR) {
			return fmt.Errorf("at %s, %s has the in-sync replicas %v", g.Name, s.ID(p), p.ISR)
		}
	}
	if !hasStream {
		return fmt.Errorf("%s does not know the stream %s", g.Name, stream)
	}
	return nil
}

// awaitService starts gateways, and waits until a new record of each one is acknowledged and upstream.
func (w *walk) awaitService(ctx context.Context, gateways []*gateway) error {
	defer w.trickle()()
	first := map[string]int64{}
	for _, g := range gateways {
		first[g.topic()] = w.ledger.Next(g.topic())
		if err := g.start(ctx); err != nil {
			return err
		}
	}
	for len(first) > 0 {
		select {
		case <-ctx.Done():
			return fmt.Errorf("no new records are acknowledged and drained for the topics %v: %w", first, context.Cause(ctx))
		case <-time.After(5 * checkInterval): // each check reads the whole topic
		}
		arrived, err := w.atUpstream(ctx)
		if err != nil && ctx.Err() == nil {
			return err
		}
		for r := range arrived {
			if from, ok := first[r.Topic]; ok && r.Seq >= from && w.ledger.IsAcked(r.Topic, r.Seq) {
				delete(first, r.Topic)
			}
		}
	}
	return nil
}
