package controller

import (
	"cmp"
	"slices"

	"cistern/gossip/metadata"
)

// recordDiskLoss records a possible loss when the site continues without the logs that m registered.
func (d *draft) recordDiskLoss(m *metadata.Member) {
	if !m.Fenced || d.img.IsOrphaned(m.Logs()) { // the disk still works, and its gateway drains it
		return
	}
	if m.Unreplicated > 0 {
		d.addUncertainLoss(metadata.Loss{Cause: metadata.LossReplaced, Gateway: m.Name, Records: m.Unreplicated, Missing: metadata.MissingDisk{Logs: m.Logs()}})
	}
}

func (d *draft) putUnreplicated(x *metadata.PutUnreplicated) metadata.Result {
	m, ok := d.img.Members[x.Node]
	switch {
	case !ok:
		return unknownMember(x.Node)
	case m.Incarnation != x.Incarnation:
		return reject(metadata.ErrStaleIncarnation, "%s is in incarnation %d, not %d", m.Name, m.Incarnation, x.Incarnation)
	}
	m.Unreplicated = max(0, x.Records)
	d.members()[m.ID] = m
	return metadata.Result{}
}

// recordUncleanElection records a possible loss. p is the state of the partition before its unclean election.
func (d *draft) recordUncleanElection(id metadata.PartitionID, p *metadata.PartitionState) {
	loss := metadata.Loss{Cause: metadata.LossUncleanElection, Stream: metadata.Origin(id.Stream), Records: d.old.Drains[id].Backlog}
	loss.Missing.Logs = d.old.CompleteLogs(p)
	if last := slices.Concat(p.ISR, p.LastISR); len(last) > 0 {
		loss.Gateway = d.old.NameOf(last[0])
	}
	if metadata.IsAdopted(id.Stream) && loss.Records == 0 { // everything was drained
		return
	}
	d.addUncertainLoss(loss)
}

// addUncertainLoss adds a loss, merging its record count into an earlier loss of the same kind. The sum is
// unknown if either count is, and one disk can't disprove the loss of two.
func (d *draft) addUncertainLoss(loss metadata.Loss) {
	if i := indexOfLoss(d.img.Losses, loss); i >= 0 {
		if earlier := d.img.Losses[i].Records; earlier > 0 && loss.Records > 0 {
			loss.Records += earlier
		} else {
			loss.Records = 0
		}
		if d.img.Losses[i].Missing != loss.Missing {
			loss = loss.WithoutDisk()
		}
	}
	d.addLoss(loss)
}

func indexOfLoss(all []metadata.Loss, l metadata.Loss) int {
	return slices.IndexFunc(all, func(other metadata.Loss) bool {
		other.Records = l.Records
		return other.WithoutDisk() == l.WithoutDisk()
	})
}

// addLoss adds a loss, or replaces the entry of the same kind.
func (d *draft) addLoss(l metadata.Loss) {
	i := indexOfLoss(d.img.Losses, l)
	if i < 0 {
		d.img.Losses = metadata.AppendLoss(d.img.Losses, l)
		return
	}
	d.img.Losses = slices.Clone(d.img.Losses)
	d.img.Losses[i] = l
}

// putLoss stores a loss that a gateway discovered on its disk or by comparing its raft log.
func (d *draft) putLoss(l *metadata.Loss) metadata.Result {
	if err := cmp.Or(checkText("gateway", l.Gateway, MaxNameBytes, true), checkText("store ID", l.Store, MaxNameBytes, true)); err != nil {
		return reject(metadata.ErrInvalid, "%s", err)
	}
	onDisk := l.Cause == metadata.LossDamaged || l.Cause == metadata.LossDropped
	reportable := onDisk || l.Cause == metadata.LossRolledBack
	if !reportable || l.Stream != "" || l.Records < 0 {
		return reject(metadata.ErrInvalid, "a gateway can't report this loss")
	}
	d.addLoss(*l)
	return metadata.Result{}
}

func (d *draft) dismissLosses(x *metadata.DismissLosses) metadata.Result {
	d.img.Losses = slices.DeleteFunc(slices.Clone(d.img.Losses), func(l metadata.Loss) bool {
		return slices.Contains(x.Losses, l) || slices.Contains(x.Losses, l.WithoutDisk())
	})
	if len(d.img.Losses) == 0 {
		d.img.Losses = nil
	}
	return metadata.Result{}
}
