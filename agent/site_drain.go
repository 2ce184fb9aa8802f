package agent

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"time"

	"cistern/agent/config"
	"cistern/bridge/drain"
	"cistern/gossip/metadata"
	"cistern/gossip/retry"
	"cistern/segstore"
)

// drainEpochs are the epochs in which the site has assigned a partition's drain to this gateway. If one of them changes,
// another gateway may have drained in between.
type drainEpochs struct{ leader, epoch int32 } // leader epoch and drain epoch

// handOverPause is the pause before a gateway begins a drain that it gets from a living gateway. By then the former one
// has stopped, and its last batches were answered or have timed out.
const handOverPause = drain.StopGrace

// run drains the partitions that the site assigns to this gateway, until ctx ends.
func (c *cursors) run(ctx context.Context) error {
	changed, cancel := c.site.quorum.Watch()
	defer cancel()
	tick := retry.NewTicker(siteInterval)
	defer tick.Stop()
	defer c.ending.Wait()
	for {
		c.noteLeader(time.Now())
		c.follow(c.site.quorum.Image(), c.site.assignedDrains(), time.Now())
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-c.ended:
		case <-tick.C:
			c.writeDue(ctx)
		}
	}
}

// cutOffAfter is the time without a raft leader after which another gateway may drain this one's partitions.
// Elections take less.
const cutOffAfter = 5 * time.Second

// noteLeader notes the time if this gateway knows the raft leader.
func (c *cursors) noteLeader(now time.Time) {
	if leader, _ := c.site.quorum.Leader(); leader != "" {
		c.mu.Lock()
		c.leaderAt = now
		c.mu.Unlock()
	}
}

// isCutOff reports whether this gateway has had no raft leader for cutOffAfter.
func (c *cursors) isCutOff() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Since(c.leaderAt) > cutOffAfter
}

// follow ends the drains that are no longer assigned to this gateway, and begins the assigned ones. It does not wait for
// them.
func (c *cursors) follow(image *metadata.Image, assigned map[metadata.PartitionID]drainEpochs, now time.Time) {
	var begun []*segstore.Log
	c.mu.Lock()
	for p, d := range c.drains {
		if epochs, isOurs := assigned[p]; (!isOurs || epochs != d.drainEpochs) && !d.isEnding {
			c.stop(p, d)
		}
	}
	for p, epochs := range assigned {
		d, log := c.drains[p], c.site.a.store.Log(p)
		if d == nil {
			d = &draining{drainEpochs: epochs, from: now}
			if isHandedOver(image.Drains[p], epochs) {
				d.from = now.Add(handOverPause)
			}
			c.drains[p] = d
		}
		if log != nil && !d.isBegun && !now.Before(d.from) {
			d.isBegun, d.seq, d.isFirst = true, image.Drains[p].Seq, isOfEarlierEra(image.Drains[p], epochs.leader)
			begun = append(begun, log)
		}
	}
	c.mu.Unlock()
	for _, log := range begun {
		c.begin(log, drain.Term{Epoch: assigned[log.Partition()].leader, Seed: logSeed(image, log.Partition())})
	}
}

// isHandedOver reports whether a partition has just got another drainer within a leader epoch. Then the former drainer is
// alive.
func isHandedOver(x metadata.Drain, now drainEpochs) bool {
	return x.Epoch > 0 && x.Seq == 0 && len(x.Cursor) > 0 && x.LeaderEpoch == now.leader
}

// stop ends a drain. Its last cursor has the drain's epochs, so the site refuses it if another gateway has begun. The
// caller holds c.mu.
func (c *cursors) stop(p metadata.PartitionID, d *draining) {
	if !d.isBegun {
		delete(c.drains, p)
		return
	}
	d.isEnding = true
	ended := c.site.a.drain.Remove(p)
	c.ending.Go(func() {
		<-ended
		c.end(p)
		select {
		case c.ended <- struct{}{}:
		default:
		}
	})
}

// begin begins a drain at the site's cursor. That may be lower than the drained offset here, if the former drainer has found
// that the centre lost records.
func (c *cursors) begin(log *segstore.Log, term drain.Term) {
	p := log.Partition()
	if at, err := drain.DrainedOffset(c.Get(drainKey(p)), log); err == nil {
		c.site.replicas.SetCursor(log, at)
	}
	if err := c.site.a.addDrain(log, term); err != nil {
		c.site.a.log.Error("partition is not drained", "partition", p, "error", err)
	}
}

// logSeed returns the number from which the drain computes the producer ids for a partition of a site. All replicas can
// compute it, also after they have left the site.
func logSeed(image *metadata.Image, p metadata.PartitionID) int64 {
	s := image.Streams[p.Stream]
	if s == nil {
		return 0
	}
	sum := sha256.Sum256(fmt.Append(nil, image.Site, " ", image.Salt, " ", s.ID, " ", p.Partition))
	return int64(binary.BigEndian.Uint64(sum[:]) >> 1)
}

// assignedDrains returns the partitions that this gateway has to drain: it leads them, or the site has assigned them to it.
// The replica here has to be in the same leader epoch. Only then all records below its high watermark are confirmed.
func (s *site) assignedDrains() map[metadata.PartitionID]drainEpochs {
	image, assigned := s.quorum.Image(), map[metadata.PartitionID]drainEpochs{}
	self, _ := s.replicas.Self()
	canDrainForOthers := s.canDrainForOthers()
	for name, st := range image.Streams {
		if !s.settingsHere(st.Config).Drains() {
			continue
		}
		for n := range st.Partitions {
			p := metadata.PartitionID{Stream: name, Partition: int32(n)}
			by, leader, epoch := image.Drainer(p)
			if by != self || by == metadata.NoNode || !canDrainForOthers && image.Partition(p).Leader != self {
				continue
			}
			if at, ok := s.replicas.Drains(p); ok && at == leader {
				assigned[p] = drainEpochs{leader, epoch}
			}
		}
	}
	return assigned
}

// canDrainForOthers reports whether this gateway may drain partitions that others lead. Without a raft leader, the site may
// have assigned them to another gateway.
//
// With a strict order that does no harm, since the centre takes each record once. With live_first, the next drainer uses
// another producer id for new records. So a follower without a raft leader has to stop. The next drainer begins only
// seconds later.
func (s *site) canDrainForOthers() bool {
	if s.a.config.Uplink.Order != config.OrderLiveFirst {
		return true
	}
	leader, self := s.quorum.Leader()
	return self || leader != ""
}

// updateDrained sets the drained offset of each log from the site's cursors, if neither a drain here nor another replica
// provides it.
func (s *site) updateDrained(before, image *metadata.Image) {
	for p, x := range image.Drains {
		log := s.a.store.Log(p)
		if log == nil || image.Partition(p) == nil || len(x.Cursor) == 0 || bytes.Equal(before.Drains[p].Cursor, x.Cursor) {
			continue
		}
		if at, err := drain.DrainedOffset(x.Cursor, log); err == nil && !s.a.drainsHere(p) {
			s.replicas.SetCursor(log, at)
		}
	}
}
