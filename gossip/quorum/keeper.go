package quorum

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"cistern/gossip"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

const (
	keeperTick = time.Second
	// unseenGrace is how long after startup a member may be missing from gossip before it is considered dead.
	// Gossip takes a while to discover all members.
	unseenGrace = 10 * time.Second
	// maxStepsPerTick limits how many times per tick a change may immediately trigger the next one. Without it, two
	// rules that undo each other would wear out the flash.
	maxStepsPerTick = 16
)

// Keeper forms the site. On the raft leader it also reconciles the raft configuration and the image with the
// set of live gateways.
type Keeper struct {
	Quorum  *Quorum
	Members func() []gossip.Member // includes this gateway
	// Changed is gossip's Watch. The channel that it returns is signaled whenever the members change.
	Changed func() (<-chan struct{}, func())
	Policy  controller.Policy
	Logger  *slog.Logger

	// Used by reconcileImage only.
	leaderSince    time.Time              // when this gateway became raft leader, or zero if it is not the leader
	electingSince  time.Time              // since when a majority has been up without a leader, or zero
	unregistered   map[string]mismatch    // the members that are alive in an unregistered incarnation
	unreached      map[string]time.Time   // when each member was last reported unreachable by some gateway
	elected        map[election]time.Time // see withoutRepeatedElections
	lastChallenge  challenge
	following      following
	uplinks        uplinks
	loggedConflict string // the most recently logged conflict

	// Used by reconcileServers only.
	serversLeaderSince time.Time // like leading
	removedChecked     time.Time // when checkRemoved last sent requests
}

// Run runs the keeper until ctx is canceled. It always returns nil.
func (k *Keeper) Run(ctx context.Context) error {
	k.unregistered = map[string]mismatch{}
	k.unreached = map[string]time.Time{}
	k.elected = map[election]time.Time{}
	k.uplinks = uplinks{}
	k.Policy = cmp.Or(k.Policy, controller.DefaultPolicy())
	k.Logger = cmp.Or(k.Logger, k.Quorum.c.Logger)
	if chans.Await(ctx, k.Quorum.started) != nil {
		return nil
	}
	// reconcileServers runs in its own goroutine because it waits for gateways that may not respond, and that must
	// not delay a failover.
	var wg sync.WaitGroup
	wg.Go(func() { k.loop(ctx, k.reconcileServers) })
	k.loop(ctx, k.reconcileImage)
	wg.Wait()
	return nil
}

// loop calls step on every event and every tick. The changes that step makes are events themselves, so once
// step has done work maxStepsPerTick times, those events are ignored until the next tick.
func (k *Keeper) loop(ctx context.Context, step func(context.Context) (idle bool)) {
	quorumChanged, stop := k.Quorum.Watch()
	defer stop()
	var membersChanged <-chan struct{}
	if k.Changed != nil {
		ch, stop := k.Changed()
		defer stop()
		membersChanged = ch
	}
	tick := retry.NewTicker(keeperTick)
	defer tick.Stop()
	steps := 0
	for ctx.Err() == nil {
		events := quorumChanged
		if !step(ctx) {
			steps++
		}
		if steps >= maxStepsPerTick {
			events = nil
		}
		select {
		case <-events:
		case <-membersChanged:
		case <-tick.C:
			steps = 0
		case <-ctx.Done():
		}
	}
}

// reconcileImage proposes any changes that are due if this gateway is the raft leader. It returns true if there
// were none.
func (k *Keeper) reconcileImage(ctx context.Context) (idle bool) {
	members := k.Members()
	for _, m := range members {
		k.Quorum.SetAddress(m.Name, m.Meta.Address)
		k.Quorum.trans.heartbeats.setRare(m.Name, m.State == gossip.Alive && m.Meta.RareHeartbeats, m.RoundTrip)
		if len(unableToReach(m.Name, members)) > 0 {
			k.unreached[m.Name] = time.Now()
		}
	}
	k.watchConflict(members)
	k.uplinks.update(time.Now(), members)
	k.adaptTimeouts(members)
	k.replaceLeader(members)
	if !k.readyToLead(ctx) || k.isOnlyVoterLeaving(members) {
		return true
	}
	img := k.Quorum.Image()
	if img.Site == "" {
		return k.proposeAll(ctx, []metadata.Change{{Form: &metadata.Form{Site: newSiteID()}}})
	}
	if generation := k.Quorum.dueGeneration(); generation > 0 {
		begin := &metadata.BeginGeneration{Generation: generation, Salt: rand.Uint64(), Spread: rand.N[uint16](metadata.EpochSpread)}
		return k.proposeAll(ctx, []metadata.Change{{BeginGeneration: begin}})
	}
	changes := controller.Decide(time.Now(), img, k.liveness(k.Quorum.c.Name, img, members), k.Policy)
	return k.proposeAll(ctx, k.withoutRepeatedElections(img, changes))
}

// isOnlyVoterLeaving reports whether this raft leader is shutting down, and no other gateway votes. It must not
// fence itself: see "Two gateways" in DESIGN.md.
func (k *Keeper) isOnlyVoterLeaving(members []gossip.Member) bool {
	isLeaving := slices.ContainsFunc(members, func(m gossip.Member) bool { return m.Name == k.Quorum.c.Name && !present(m) })
	return isLeaving && len(voterNames(k.Quorum.Servers())) == 1
}

// readyToLead reports whether this gateway is the raft leader and its image includes all committed changes. Changes
// computed from a stale image would just be rejected.
func (k *Keeper) readyToLead(ctx context.Context) bool {
	q := k.Quorum
	if _, self := q.Leader(); !self {
		k.leaderSince = time.Time{}
		return false
	}
	if q.fsm.behind.Load() != nil {
		q.transferLeadership()
		return false
	}
	if q.leadsTooEarly() {
		_ = q.leadInNextGeneration(ctx) // fails only during shutdown
		return false
	}
	if k.leaderSince.IsZero() {
		if q.await(ctx, func() raft.Future { return q.raft.Barrier(diskTimeout) }) != nil {
			return false
		}
		k.leaderSince = time.Now()
		if q.raft.CurrentTerm()/termsPerGeneration > maxGeneration {
			k.Logger.Warn("this site has been restarted so many times that restoring a disk from an image can lose records; to fix this, run `cistern site remove` without a name on all gateways", "starts", maxGeneration)
		}
	}
	return ctx.Err() == nil
}

// proposeAll proposes the changes and waits for them. They are proposed together, so that they share their flushes: one
// at a time, a failover would take seconds per partition on slow disks. Each is checked when it is applied, so their order
// does not matter. The next step recomputes those that have failed.
func (k *Keeper) proposeAll(ctx context.Context, changes []metadata.Change) (idle bool) {
	errs := make([]error, len(changes))
	var wg sync.WaitGroup
	for i, c := range changes {
		wg.Go(func() { errs[i] = k.propose(ctx, c) })
	}
	wg.Wait()
	for i, c := range changes {
		if c.Elect != nil && errs[i] == nil {
			k.elected[election{c.Elect.Partition, c.Elect.Node}] = time.Now()
		}
	}
	failed := slices.IndexFunc(errs, func(err error) bool { return err != nil && !errors.Is(err, errNotLeader) })
	if failed >= 0 && ctx.Err() == nil {
		k.Logger.Warn("failed to apply a change to the site metadata", "change", changeKind(changes[failed]), "error", errs[failed])
	}
	return len(changes) == 0
}

func (k *Keeper) propose(ctx context.Context, c metadata.Change) error {
	c.At = cmp.Or(c.At, time.Now().UnixMilli())
	b, err := encodeChange(c)
	if err != nil {
		return err
	}
	r, err := k.Quorum.apply(ctx, b)
	return cmp.Or(err, r.Err())
}

// liveness returns the state of the image's members according to gossip.
func (k *Keeper) liveness(raftLeader string, img *metadata.Image, members []gossip.Member) []controller.Liveness {
	now := time.Now()
	seen := make(map[string]gossip.Member, len(members))
	for _, m := range members {
		seen[m.Name] = m
	}
	isNewLeader := now.Sub(k.leaderSince) <= unseenGrace
	var list []controller.Liveness
	for _, id := range slices.Sorted(maps.Keys(img.Members)) {
		m := img.Members[id]
		g, ok := seen[m.Name]
		if !ok { // never seen by this process
			if !isNewLeader {
				list = append(list, controller.Liveness{Name: m.Name, For: now.Sub(k.leaderSince)})
			}
			continue
		}
		if isNewLeader && isDeathUnwitnessed(g, members, voterNames(k.Quorum.Servers())) {
			continue
		}
		l := controller.Liveness{Name: m.Name, Alive: present(g), For: now.Sub(g.Since), Unreachable: g.Meta.Unreachable.List()}
		l.Disk = diskState(g)
		l.LeadsQuorum = m.Name == raftLeader
		if last, ok := k.unreached[m.Name]; ok && l.Alive { // leadership must not follow a flapping link
			l.For = min(l.For, now.Sub(last))
		}
		l.Unregistered = k.unregisteredFor(now, &m, g)
		l.Uplink, l.UplinkFor = k.uplinks.get(now, m.Name)
		list = append(list, l)
	}
	return list
}

// unregisteredFor returns how long a member has been alive in an incarnation that is not recorded in the
// image.
func (k *Keeper) unregisteredFor(now time.Time, m *metadata.Member, g gossip.Member) time.Duration {
	if !present(g) || g.Meta.Incarnation == m.Incarnation {
		delete(k.unregistered, m.Name)
		return 0
	}
	// The image has a registration before gossip does. However long that one took, it must not be fenced.
	if last, ok := k.unregistered[m.Name]; !ok || last.registered != m.Incarnation {
		k.unregistered[m.Name] = mismatch{m.Incarnation, now}
	}
	return now.Sub(k.unregistered[m.Name].since)
}

// mismatch says since when gossip has shown a member in another incarnation than the registered one.
type mismatch struct {
	registered uint64
	since      time.Time
}

// present reports whether a gateway is alive or suspect and is not about to leave.
func present(m gossip.Member) bool { return m.State.Present() && !m.Meta.Leaving }

// watchConflict raises a conflict when gossip shows two sites. They are never merged, because each has its
// own records and metadata.
func (k *Keeper) watchConflict(members []gossip.Member) {
	reason := describeConflict(k.Quorum.Site(), members)
	if reason == k.loggedConflict {
		return
	}
	k.loggedConflict = reason
	if reason == "" {
		k.Quorum.conflict.Store(nil)
		k.Logger.Info("the site conflict is resolved")
		return
	}
	k.Quorum.conflict.Store(&reason)
	k.Logger.Error("two sites have the same site key; no gateway can join until one of the sites is removed", "conflict", reason)
}

// describeConflict describes the sites that gossip shows. It returns "" if there is only one.
func describeConflict(site string, members []gossip.Member) string {
	bySite := map[string][]string{}
	for _, m := range members {
		if m.Meta.SiteID != "" && present(m) {
			bySite[m.Meta.SiteID] = append(bySite[m.Meta.SiteID], m.Name)
		}
	}
	if site != "" && len(bySite[site]) == 0 {
		bySite[site] = []string{"this gateway"}
	}
	if len(bySite) < 2 {
		return ""
	}
	var text string
	for _, id := range slices.Sorted(maps.Keys(bySite)) {
		slices.Sort(bySite[id])
		text += fmt.Sprintf("; site %s: %v", id, bySite[id])
	}
	return text[2:]
}

// changeKind returns a name for a change that the keeper proposes, for use in log messages.
func changeKind(c metadata.Change) string {
	switch {
	case c.Form != nil:
		return "form"
	case c.Fence != nil:
		return "fence"
	case c.AlterPartition != nil:
		return "alter partition"
	case c.Elect != nil:
		return "elect"
	case c.Reassign != nil:
		return "reassign"
	case c.AssignBridge != nil:
		return "assign bridge"
	case c.AssignDrain != nil:
		return "assign drain"
	case c.BeginGeneration != nil:
		return "begin generation"
	case c.Resume != nil:
		return "resume"
	}
	return "other"
}
