package controller

import (
	"cmp"
	"fmt"
	"slices"

	"cistern/gossip/metadata"
)

// ValidateImage returns an error that describes the violation if an image breaks an invariant. Tests and the
// simulator call it after every change.
func ValidateImage(img *metadata.Image) error {
	names := map[string]metadata.NodeID{}
	for n, m := range img.Members {
		switch {
		case n != m.ID || n < 1 || n >= img.NextID:
			return fmt.Errorf("member %d (%s) has node ID %d, but the next ID is %d", n, m.Name, m.ID, img.NextID)
		case m.Incarnation < 1:
			return fmt.Errorf("member %s has incarnation %d", m.Name, m.Incarnation)
		}
		if _, twice := names[m.Name]; twice {
			return fmt.Errorf("two members are called %q", m.Name)
		}
		names[m.Name] = n
	}
	if exceedsLimits(img) {
		return fmt.Errorf("%d members, %d streams, %d partitions, %d bridges: too many", len(img.Members), len(img.Streams), countPartitions(img), len(img.Bridges))
	}
	if err := cmp.Or(checkDrains(img), checkClocks(img), checkBridges(img)); err != nil {
		return err
	}
	for name, s := range img.Streams {
		if err := validateStream(s.Config); err != nil || name != s.Config.Name || len(s.Partitions) != int(s.Config.Partitions) {
			return fmt.Errorf("stream %q is %q with %d partitions: %w", name, s.Config.Name, len(s.Partitions), err)
		}
	}
	var err error
	forEachPartition(img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		if e := checkPartition(img, id, p); e != nil && err == nil {
			err = fmt.Errorf("%s %+v: %w", id, *p, e)
		}
	})
	return err
}

// exceedsLimits reports whether an image has too many members, streams, partitions or bridges.
func exceedsLimits(img *metadata.Image) bool {
	switch {
	case len(img.Members) > metadata.MaxMembers,
		len(img.Streams) > metadata.MaxStreams,
		countPartitions(img) > MaxPartitions,
		len(img.Bridges) > MaxBridges:
		return true
	}
	return false
}

// isValidDrainer reports whether n may be stored as the assigned drainer of p. 0 stands for the leader.
func isValidDrainer(img *metadata.Image, p *metadata.PartitionState, n metadata.NodeID) bool {
	if n == 0 {
		return true
	}
	return n > 0 && n != p.Leader && mayLead(img, p, n)
}

func checkDrains(img *metadata.Image) error {
	for id, x := range img.Drains {
		p := img.Partition(id)
		switch {
		case p == nil || x.LeaderEpoch > p.LeaderEpoch || len(x.Cursor) > MaxCursorBytes:
			return fmt.Errorf("drain of %s: no such partition or epoch (%d), or the cursor is too large", id, x.LeaderEpoch)
		case !isValidDrainer(img, p, x.Node) || x.Epoch < 0:
			return fmt.Errorf("%s has drainer %d (epoch %d), which is its leader, fenced or not in sync", id, x.Node, x.Epoch)
		}
	}
	return nil
}

func checkClocks(img *metadata.Image) error {
	indexes := map[uint64]bool{}
	for boot, c := range img.Clocks {
		badIndex := c.Index > img.Index || indexes[c.Index]
		if _, chained := img.Clocks[c.Base]; chained {
			return fmt.Errorf("the base of clock %q has a clock of its own", boot)
		}
		if len(img.Clocks) > metadata.MaxClocks || boot == "" || badIndex {
			return fmt.Errorf("invalid clock, or too many (%d): %q, created at %d", len(img.Clocks), boot, c.Index)
		}
		indexes[c.Index] = true
	}
	return nil
}

func checkBridges(img *metadata.Image) error {
	for s, n := range img.Bridges {
		if _, ok := img.Members[n]; !ok {
			return fmt.Errorf("bridge %q is read by %d, which is not a member", s, n)
		}
	}
	return nil
}

// hasValidLastISR reports whether LastISR is set exactly when the ISR is empty, and contains only replicas.
// LastLogs may be set only along with it.
func hasValidLastISR(p *metadata.PartitionState) bool {
	if len(p.LastISR) == 0 {
		return len(p.ISR) > 0 && p.LastLogs.Store == ""
	}
	return len(p.ISR) == 0 && len(without(p.LastISR, p.Replicas...)) == 0
}

func checkPartition(img *metadata.Image, id metadata.PartitionID, p *metadata.PartitionState) error {
	for _, n := range p.Replicas {
		if _, ok := img.Members[n]; !ok {
			return fmt.Errorf("replica %d is not a member", n)
		}
	}
	for _, n := range p.ISR {
		if img.Members[n].Fenced && len(p.ISR) > 1 {
			return fmt.Errorf("%d is fenced, but not the last member of the ISR", n)
		}
	}
	candidate := successor(img, p, metadata.NoNode)
	switch {
	case len(p.Replicas) == 0 || hasDuplicates(p.Replicas):
		return fmt.Errorf("no replicas, or duplicates")
	case len(without(p.ISR, p.Replicas...)) > 0 || hasDuplicates(p.ISR):
		return fmt.Errorf("the ISR has duplicates, or members that are not replicas")
	case !hasValidLastISR(p):
		return fmt.Errorf("LastISR is not a replica, or does not match the ISR")
	case !slices.Equal(p.ELR, nextELR(img.Streams[id.Stream].Config, p, p)):
		return fmt.Errorf("the ELR has members that are in sync or are not replicas, or the partition can acknowledge records without them")
	case p.Leader != metadata.NoNode && !mayLead(img, p, p.Leader):
		return fmt.Errorf("the leader is fenced or not in sync")
	case p.Leader == metadata.NoNode && candidate != metadata.NoNode:
		return fmt.Errorf("there is no leader, although %d may lead", candidate)
	case len(without(p.Adding, p.Replicas...)) > 0 || len(without(p.Removing, p.Replicas...)) > 0 || len(intersect(p.Adding, p.Removing)) > 0:
		return fmt.Errorf("the added and removed replicas overlap, or are not replicas")
	case len(finalReplicas(p)) == 0 || len(finalReplicas(p)) > maxReplicas(id.Stream) || p.Settled() < 1:
		return fmt.Errorf("too few or too many replicas after the reassignment")
	}
	return nil
}

// ValidateStep returns an error if no single change could lead from one image to the other. For example,
// epochs, incarnations and IDs never decrease.
func ValidateStep(before, after *metadata.Image) error {
	if after.NextID < before.NextID || (before.Site != "" && after.Site != before.Site) {
		return fmt.Errorf("the next node ID decreased from %d to %d, or the site %q became %q", before.NextID, after.NextID, before.Site, after.Site)
	}
	for n, b := range before.Members {
		if a, ok := after.Members[n]; ok && (a.Incarnation < b.Incarnation || a.Name != b.Name) {
			return fmt.Errorf("member %s in incarnation %d became %s in %d", b.Name, b.Incarnation, a.Name, a.Incarnation)
		}
	}
	for name, b := range before.Streams {
		a := after.Streams[name]
		if a == nil || a.ID != b.ID {
			continue
		}
		if len(a.Partitions) < len(b.Partitions) {
			return fmt.Errorf("stream %q lost partitions", name)
		}
		for i := range b.Partitions {
			if err := checkEpochs(&b.Partitions[i], &a.Partitions[i], after.Generation > before.Generation); err != nil {
				return fmt.Errorf("%s/%d: %+v became %+v: %w", name, i, b.Partitions[i], a.Partitions[i], err)
			}
			if err := checkDrainer(before, after, metadata.PartitionID{Stream: name, Partition: int32(i)}); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkDrainer returns an error if two gateways drain a partition in the same epochs.
func checkDrainer(before, after *metadata.Image, id metadata.PartitionID) error {
	was, leaderEpoch, epoch := before.Drainer(id)
	is, nextLeaderEpoch, next := after.Drainer(id)
	switch {
	case next < epoch || next > epoch+1:
		return fmt.Errorf("%s: the drain epoch went from %d to %d", id, epoch, next)
	case was != is && leaderEpoch == nextLeaderEpoch && epoch == next:
		return fmt.Errorf("%s: the drainer changed from %d to %d in the same epochs %d and %d", id, was, is, leaderEpoch, epoch)
	}
	return nil
}

func checkEpochs(b, a *metadata.PartitionState, newGeneration bool) error {
	leaderDelta := a.LeaderEpoch - b.LeaderEpoch
	partitionDelta := a.PartitionEpoch - b.PartitionEpoch
	step := int32(1)
	if newGeneration {
		step = min(max(partitionDelta, metadata.EpochGap), metadata.EpochGap+metadata.EpochSpread-1)
	}
	validDelta := func(delta int32) bool { return delta == 0 || delta == step }
	changed := !equalState(b, a) || leaderDelta != 0
	hadLeader := b.Leader != metadata.NoNode
	newSoleLeader := leaderDelta != 0 && len(a.ISR) == 1
	replacedISR := len(a.ISR) > 0 && len(b.Removing) == 0 && !slices.ContainsFunc(a.ISR, b.InISR)
	switch {
	case !validDelta(leaderDelta) || !validDelta(partitionDelta):
		return fmt.Errorf("an epoch decreased, or increased by more than one step")
	case changed != (partitionDelta == step):
		return fmt.Errorf("the partition epoch must increase with every change, and only then")
	case len(without(a.ELR, slices.Concat(b.ISR, b.ELR)...)) > 0:
		return fmt.Errorf("a replica that was not in sync became eligible")
	case a.Leader != b.Leader && leaderDelta == 0:
		return fmt.Errorf("a new leader in the same epoch")
	case a.Unclean < b.Unclean || (a.Unclean > b.Unclean && !newSoleLeader):
		return fmt.Errorf("an unclean election must begin a leader epoch with one replica in sync")
	case a.Unclean == b.Unclean && hadLeader && replacedISR:
		return fmt.Errorf("no member of the old ISR is in the new one")
	case !hadLeader && len(without(a.ISR, b.ISR...)) > 0 && !newSoleLeader:
		return fmt.Errorf("a partition without a leader must resume in a new leader epoch, with one replica in sync")
	}
	return nil
}
