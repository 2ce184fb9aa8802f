package controller

import (
	"fmt"
	"slices"
	"strings"

	"cistern/gossip/metadata"
)

// MaxPartitions limits the total number of partitions in a site. It is half the limit of a gateway's store,
// which may also hold an orphaned log for each partition.
const MaxPartitions = 2048

// Replicas returns the number of replicas that each partition of a stream should have on a site with the
// given number of gateways.
func Replicas(c metadata.StreamConfig, gateways int) int {
	wanted := c.Replicas
	switch {
	case metadata.IsTable(c.Name):
		wanted = gateways
	case wanted == 0:
		wanted = metadata.DefaultReplicas(gateways)
	}
	return max(1, min(wanted, gateways))
}

// initialReplicas returns the maximum number of replicas that a new partition starts with. Unless configured,
// it does not depend on the size of the site, which may shrink, so it also limits min_insync. Decide adds the
// rest.
func initialReplicas(c metadata.StreamConfig) int {
	if c.Replicas == 0 && !metadata.IsTable(c.Name) {
		return metadata.DefaultReplicas(0)
	}
	return Replicas(c, metadata.MaxMembers)
}

// MinInsync returns the number of gateways that must have a record on disk before it is acknowledged.
// replicas is the number of established replicas, as returned by PartitionState.Settled.
//
// The result does not depend on which gateways are alive, because a failure must not weaken the guarantee.
// Nor is it raised by the extra replicas that exist during a reassignment.
func MinInsync(c metadata.StreamConfig, replicas int) int {
	if c.MinInsync > 0 {
		return c.MinInsync
	}
	return metadata.DefaultMinInsync(min(replicas, Replicas(c, metadata.MaxMembers)))
}

// putStream creates a stream on the available gateways, or changes its configuration. If
// the number of replicas changes, Decide proposes the reassignments.
func (d *draft) putStream(p *metadata.PutStream) metadata.Result {
	c := p.Config
	if err := validateStream(c); err != nil {
		return reject(metadata.ErrInvalid, "%s", err)
	}
	if metadata.IsAdopted(c.Name) {
		return reject(metadata.ErrNotAllowed, "stream %q has orphaned records, and can't be created or altered", c.Name)
	}
	old := d.img.Streams[c.Name]
	if old != nil {
		c = c.Replacing(old.Config)
	}
	switch {
	case old == nil && p.Alter:
		return reject(metadata.ErrUnknownPartition, "there is no stream %q to alter", c.Name)
	case old == nil && len(d.img.Streams) >= metadata.MaxStreams:
		return reject(metadata.ErrNotAllowed, "the site already has %d streams, which is the maximum", len(d.img.Streams))
	case old == nil:
		old = &metadata.StreamState{ID: d.img.Index}
	case old.Config == c:
		return metadata.Result{}
	case !p.Alter:
		return reject(metadata.ErrNotAllowed, "stream %q exists with a different configuration; alter it instead", c.Name)
	case int(c.Partitions) < len(old.Partitions):
		return reject(metadata.ErrNotAllowed, "stream %q has %d partitions; their number can't be reduced to %d", c.Name, len(old.Partitions), c.Partitions)
	case c.Lane != old.Config.Lane:
		return reject(metadata.ErrNotAllowed, "stream %q belongs to lane %q and can't move to %q; create a stream with a different name in the new lane", c.Name, old.Config.Lane, c.Lane)
	}
	added := int(c.Partitions) - len(old.Partitions)
	if total := countPartitions(d.img) + added; total > MaxPartitions {
		return reject(metadata.ErrNotAllowed, "stream %q: the site would have %d partitions; at most %d are allowed", c.Name, total, MaxPartitions)
	}
	candidates := replicaCandidates(d.img)
	if len(candidates) == 0 && added > 0 {
		return reject(metadata.ErrNotAllowed, "stream %q: no gateway is available for its replicas", c.Name)
	}
	s := &metadata.StreamState{ID: old.ID, Config: c, Partitions: make([]metadata.PartitionState, len(old.Partitions), c.Partitions)}
	copy(s.Partitions, old.Partitions)
	for i := range s.Partitions {
		s.Partitions[i].ELR = nextELR(c, &old.Partitions[i], &old.Partitions[i]) // the new configuration may let the leader acknowledge again
	}
	n := max(1, min(initialReplicas(c), len(candidates)))
	pl := newPlacement(d.img, candidates, added*n)
	for i := range added {
		id := metadata.PartitionID{Stream: c.Name, Partition: int32(len(old.Partitions) + i)}
		r := pl.chooseLeader(pl.pick(id, nil, n))
		state := metadata.PartitionState{Replicas: r, ISR: r, Leader: r[0]}
		if n < initialReplicas(c) {
			// Without this, a gateway that is briefly down would lower min_insync. The partition is empty, so
			// the fenced replicas lack no records and are eligible.
			fenced := newPlacement(d.img, membersByID(d.img, func(m *metadata.Member) bool { return m.Fenced }), 0)
			state.Replicas = slices.Concat(r, fenced.pick(id, r, initialReplicas(c)-n))
			state.ELR = nextELR(c, &metadata.PartitionState{ISR: state.Replicas}, &state)
		}
		s.Partitions = append(s.Partitions, state)
	}
	d.streams()[c.Name] = s
	return metadata.Result{}
}

func validateStream(c metadata.StreamConfig) error {
	if err := c.Validate(); err != nil {
		return err
	}
	siteWide := strings.HasPrefix(c.Name, metadata.TablePrefix) || metadata.IsAdopted(c.Name) || c.Name == metadata.AuditStream
	switch {
	case metadata.IsReserved(c.Name) && !siteWide:
		return fmt.Errorf("stream %q: names that begin with %s are reserved for internal streams", c.Name, metadata.ReservedPrefix)
	case c.Acks < metadata.AcksAll || c.Acks > metadata.AcksLeader:
		return fmt.Errorf("stream %q: acks is %d; must be -1 (all), 0 or 1", c.Name, c.Acks)
	case c.WhenFull > metadata.DropOldest:
		return fmt.Errorf("stream %q: when_full is %d; must be 0 (reject) or 1 (drop_oldest)", c.Name, c.WhenFull)
	case c.MinInsync > initialReplicas(c):
		return fmt.Errorf("stream %q: min_insync is %d, but only %d replicas are guaranteed; set replicas as well", c.Name, c.MinInsync, initialReplicas(c))
	}
	return nil
}

// maxReplicas returns the maximum number of replicas for a partition of the stream.
func maxReplicas(stream string) int {
	if metadata.IsTable(stream) {
		return metadata.MaxMembers
	}
	return metadata.MaxReplicas
}

func countPartitions(img *metadata.Image) (n int) {
	for _, s := range img.Streams {
		n += len(s.Partitions)
	}
	return n
}

// deleteStream deletes a stream and its drain cursors.
func (d *draft) deleteStream(x *metadata.DeleteStream) metadata.Result {
	if d.img.Streams[x.Name] == nil {
		return reject(metadata.ErrUnknownPartition, "there is no stream %.*q", metadata.MaxStreamNameBytes, x.Name)
	}
	delete(d.streams(), x.Name)
	for id, drain := range d.old.Drains {
		if id.Stream != x.Name {
			continue
		}
		if drain.Backlog > 0 { // gateways would delete their copies
			return reject(metadata.ErrNotAllowed, "stream %q has orphaned records that are not drained", x.Name)
		}
		delete(d.drains(), id)
	}
	return metadata.Result{}
}
