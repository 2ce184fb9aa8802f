package controller

import (
	"bytes"
	"fmt"

	"cistern/gossip/metadata"
)

// MaxCursorBytes is the maximum size of one partition's cursor.
const MaxCursorBytes = 8 << 10

// putDrain stores the cursor of a partition. It rejects cursors from previous drainers, which would overwrite
// the current drainer's.
func (d *draft) putDrain(x *metadata.PutDrain) metadata.Result {
	p := d.img.Partition(x.Partition)
	old := d.img.Drains[x.Partition]
	switch {
	case p == nil:
		return unknownPartition(x.Partition)
	case p.Leader == metadata.NoNode || x.LeaderEpoch != p.LeaderEpoch:
		return reject(metadata.ErrFencedLeaderEpoch, "%s is in leader epoch %d, not %d", x.Partition, p.LeaderEpoch, x.LeaderEpoch)
	case x.Epoch != old.Epoch:
		return reject(metadata.ErrFencedLeaderEpoch, "%s is in drain epoch %d, not %d", x.Partition, old.Epoch, x.Epoch)
	case len(x.Cursor) > MaxCursorBytes:
		return reject(metadata.ErrInvalid, "%s: the cursor is %d bytes; at most %d are allowed", x.Partition, len(x.Cursor), MaxCursorBytes)
	}
	equal := old.LeaderEpoch == x.LeaderEpoch && bytes.Equal(old.Cursor, x.Cursor)
	sequenced := x.LeaderEpoch == old.LeaderEpoch && x.Seq != 0
	stale := x.Seq < old.Seq || (x.Seq == old.Seq && !equal)
	if sequenced && stale {
		return reject(metadata.ErrInvalidUpdateVersion, "%s: cursor %d arrived after cursor %d", x.Partition, x.Seq, old.Seq)
	}
	if _, known := d.img.Drains[x.Partition]; !known || !equal || x.Seq != old.Seq {
		old.LeaderEpoch = x.LeaderEpoch
		old.Cursor = bytes.Clone(x.Cursor)
		old.Seq = x.Seq
		old.Backlog = x.Backlog
		d.drains()[x.Partition] = old
	}
	return metadata.Result{}
}

// putDrains stores several cursors. The result reports how many of them were rejected.
func (d *draft) putDrains(x *metadata.PutDrains) metadata.Result {
	if n := len(x.Drains); n == 0 || n > metadata.MaxDrains {
		return reject(metadata.ErrInvalid, "%d cursors; must be 1 to %d", n, metadata.MaxDrains)
	}
	rejected := 0
	first := ""
	for i := range x.Drains {
		if r := d.putDrain(&x.Drains[i]); r.Error != "" {
			if rejected++; rejected == 1 {
				first = r.Detail
			}
		}
	}
	if rejected == 0 {
		return metadata.Result{}
	}
	return metadata.Result{Detail: fmt.Sprintf("%d of %d cursors were rejected: %s", rejected, len(x.Drains), first)}
}

// assignDrain sets the drainer of a partition. The drainer must be in sync and not fenced, which guarantees
// that it has all acknowledged records.
func (d *draft) assignDrain(a *metadata.AssignDrain) metadata.Result {
	p := d.img.Partition(a.Partition)
	old := d.img.Drains[a.Partition]
	switch {
	case p == nil:
		return unknownPartition(a.Partition)
	case a.Epoch != old.Epoch:
		return reject(metadata.ErrInvalidUpdateVersion, "%s is in drain epoch %d, not %d", a.Partition, old.Epoch, a.Epoch)
	case p.Leader == metadata.NoNode:
		return reject(metadata.ErrIneligibleReplica, "%s has no leader", a.Partition)
	case a.Node != metadata.NoNode && !mayLead(d.img, p, a.Node):
		return reject(metadata.ErrIneligibleReplica, "%s: %s is fenced or not in sync", a.Partition, d.img.NameOf(a.Node))
	}
	n := a.Node
	if n == p.Leader {
		n = metadata.NoNode
	}
	d.setDrainer(a.Partition, n)
	return metadata.Result{}
}

// setDrainer sets the drainer of a partition; NoNode stands for the leader. It advances the drain epoch if
// the drainer changes, and is the only function that does so.
func (d *draft) setDrainer(id metadata.PartitionID, n metadata.NodeID) {
	x := d.img.Drains[id]
	if n = max(n, 0); x.Node == n {
		return
	}
	x.Node = n
	x.Seq = 0
	x.Epoch++
	d.drains()[id] = x
}

// resetDrainer hands draining back to the leader if the assigned drainer has become the leader, has left the
// ISR, or is fenced.
func (d *draft) resetDrainer(id metadata.PartitionID, p *metadata.PartitionState) {
	if n := d.img.Drains[id].Node; n > 0 && (n == p.Leader || !mayLead(d.img, p, n)) {
		d.setDrainer(id, metadata.NoNode)
	}
}

// releaseDrains hands all partitions that n was draining back to their leaders. It is called when n has
// restarted, and the new drain epochs fence its previous process.
func (d *draft) releaseDrains(n metadata.NodeID) {
	for id, x := range d.old.Drains {
		if x.Node == n {
			d.setDrainer(id, metadata.NoNode)
		}
	}
}
