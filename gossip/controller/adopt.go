package controller

import (
	"bytes"

	"cistern/gossip/metadata"
)

// CanAdopt reports whether a site has capacity to adopt a stream with the given number of partitions.
// The last quarter of its stream and partition limits is reserved for tables and configured streams.
func CanAdopt(img *metadata.Image, partitions int32) bool {
	return len(img.Streams) < metadata.MaxStreams*3/4 && countPartitions(img)+int(partitions) <= MaxPartitions*3/4
}

// adopt turns a gateway's orphaned logs into a stream of the site. The stream starts with one replica, and
// Decide adds the others.
func (d *draft) adopt(a *metadata.Adopt) metadata.Result {
	c := a.Config
	if err := validateStream(c); err != nil {
		return reject(metadata.ErrInvalid, "%s", err)
	}
	m, isMember := d.img.Members[a.Node]
	switch {
	case !metadata.IsAdopted(c.Name) || a.LeaderEpoch < 0:
		return reject(metadata.ErrInvalid, "stream %q in leader epoch %d can't be adopted", c.Name, a.LeaderEpoch)
	case len(a.Cursors) != int(c.Partitions) || len(a.Backlogs) != int(c.Partitions):
		return reject(metadata.ErrInvalid, "stream %q has %d partitions, but %d cursors and %d backlogs", c.Name, c.Partitions, len(a.Cursors), len(a.Backlogs))
	case d.img.Streams[c.Name] != nil:
		return metadata.Result{}
	case !isMember:
		return unknownMember(a.Node)
	case m.Incarnation != a.Incarnation || m.Fenced:
		return reject(metadata.ErrStaleIncarnation, "%s is fenced, or not in incarnation %d", m.Name, a.Incarnation)
	case !CanAdopt(d.img, c.Partitions):
		return reject(metadata.ErrNotAllowed, "stream %q: the site has too many streams or partitions", c.Name)
	}
	s := &metadata.StreamState{ID: d.img.Index, Config: c}
	for i, cursor := range a.Cursors {
		if len(cursor) > MaxCursorBytes {
			return reject(metadata.ErrInvalid, "%s/%d: the cursor is %d bytes; at most %d are allowed", c.Name, i, len(cursor), MaxCursorBytes)
		}
		owner := []metadata.NodeID{a.Node}
		s.Partitions = append(s.Partitions, metadata.PartitionState{Replicas: owner, ISR: owner, Leader: a.Node, LeaderEpoch: a.LeaderEpoch})
		id := metadata.PartitionID{Stream: c.Name, Partition: int32(i)}
		d.drains()[id] = metadata.Drain{LeaderEpoch: a.LeaderEpoch, Cursor: bytes.Clone(cursor), Backlog: a.Backlogs[i]}
		m.Unreplicated = max(0, m.Unreplicated-a.Backlogs[i])
	}
	d.members()[m.ID] = m
	d.streams()[c.Name] = s
	return metadata.Result{}
}
