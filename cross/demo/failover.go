package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

// kill kills the gateway that leads the most partitions, then prints the new leaders and how long the devices
// had to wait.
func (d *demo) kill(ctx context.Context) error {
	before, err := d.site.View(ctx)
	if err != nil {
		return err
	}
	target := d.busiestLeader(before)
	leads := countLed(before, target)
	quorum := ""
	if before.Quorum == target.Name {
		quorum = " and the quorum"
	}
	d.screen.heading(fmt.Sprintf("Killing %s (kill -9), which leads %d of %d partitions%s", target.Name, leads, partitions, quorum))
	// Wait until some messages are in flight, since those are the ones that the kill could lose or duplicate.
	for d.ledger.Tally().InFlight() == 0 {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(100 * time.Microsecond):
		}
	}
	inFlight := d.ledger.Tally().InFlight()
	d.resetWaits()
	start := time.Now()
	target.Kill()
	d.killed = target
	d.screen.note("killed %s with %s still unacknowledged", target.Name, human.Plural(inFlight, "message"))
	after, err := d.await(ctx, "some partitions did not get a new leader", func(v *rig.View) bool { return allHaveLeaders(v, target) })
	if err != nil {
		return err
	}
	d.screen.note("every partition has a leader again after %d ms:", time.Since(start).Milliseconds())
	d.showLeaders(before, after)
	if err := d.watch(ctx, killedTime); err != nil {
		return err
	}
	d.showWaits(target)
	return nil
}

// rejoin restarts the killed gateway and waits until its replicas are in sync.
func (d *demo) rejoin(ctx context.Context) error {
	g := d.killed
	d.screen.heading(g.Name + " restarts and catches up on the records it missed")
	d.resetWaits()
	start := time.Now()
	if err := g.Start(ctx); err != nil {
		return err
	}
	d.killed = nil
	responded := time.Since(start)
	v, err := d.await(ctx, "the restarted gateway's replicas did not catch up", inSync)
	if err != nil {
		return err
	}
	d.screen.note("process %d responded after %d ms; all its replicas were in sync after %d ms",
		g.Process().PID(), responded.Milliseconds(), time.Since(start).Milliseconds())
	d.screen.note("it leads %s for now, and gets its previous ones back after 5 minutes", human.Plural(countLed(v, g), "partition"))
	if err := d.watch(ctx, rejoinTime); err != nil {
		return err
	}
	d.screen.note("longest wait for an acknowledgment: %d ms", longestWait(d.devices))
	return nil
}

// busiestLeader returns the gateway that leads the most partitions. Ties go to the quorum leader.
func (d *demo) busiestLeader(v *rig.View) *rig.Gateway {
	rank := func(g *rig.Gateway) int {
		n := 2 * countLed(v, g)
		if g.Name == v.Quorum {
			n++
		}
		return n
	}
	return slices.MaxFunc(d.site.Gateways, func(a, b *rig.Gateway) int { return rank(a) - rank(b) })
}

// countLed returns the number of partitions that g leads in the stream that the devices publish to.
func countLed(v *rig.View, g *rig.Gateway) (n int) {
	for id, p := range v.Partitions {
		if id.Stream == metadata.DefaultStream && p.Leader == g.Name {
			n++
		}
	}
	return n
}

// allHaveLeaders reports whether every partition has a leader other than killed, and that gateway knows it is the
// leader.
func allHaveLeaders(v *rig.View, killed *rig.Gateway) bool {
	for _, p := range v.Partitions {
		if p.Role != api.RoleLeader || p.Leader == killed.Name {
			return false
		}
	}
	return true
}

func inSync(v *rig.View) bool {
	for _, p := range v.Partitions {
		if p.Role != api.RoleLeader || len(p.ISR) < gateways {
			return false
		}
	}
	return true
}

// await returns the first view for which wanted returns true. If there is none within hangTimeout, it returns
// an error that starts with problem.
func (d *demo) await(ctx context.Context, timeoutMsg string, wanted func(*rig.View) bool) (*rig.View, error) {
	ctx, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	v, err := d.site.AwaitView(ctx, pollInterval, wanted, nil)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", timeoutMsg, err)
	}
	return v, nil
}

// showLeaders prints those of the devices' partitions whose leader changed.
func (d *demo) showLeaders(before, after *rig.View) {
	for n := range int32(partitions) {
		id := metadata.PartitionID{Stream: metadata.DefaultStream, Partition: n}
		old := before.Partitions[id]
		now := after.Partitions[id]
		if old.Leader != now.Leader {
			d.screen.note("  %s   %s → %s   epoch %d, in sync: %s", id, old.Leader, now.Leader, now.LeaderEpoch, strings.Join(now.ISR, ", "))
		}
	}
}

func (d *demo) resetWaits() {
	for _, x := range d.devices {
		x.ResetWait()
	}
}

// showWaits prints how long the devices had to wait for an acknowledgment.
func (d *demo) showWaits(target *rig.Gateway) {
	var onTarget, others []*device
	for _, x := range d.devices {
		if x.home == target {
			onTarget = append(onTarget, x)
		} else {
			others = append(others, x)
		}
	}
	d.screen.note("longest wait for an acknowledgment:")
	if len(others) > 0 {
		d.screen.note("  %d ms for devices on the other gateways", longestWait(others))
	}
	if len(onTarget) > 0 {
		d.screen.note("  %d ms for devices on %s, which had to reconnect to another gateway", longestWait(onTarget), target.Name)
	}
}

// longestWait returns the longest wait of any of the devices, in milliseconds.
func longestWait(devices []*device) int64 {
	var longest time.Duration
	for _, x := range devices {
		longest = max(longest, x.LongestWait())
	}
	return longest.Milliseconds()
}
