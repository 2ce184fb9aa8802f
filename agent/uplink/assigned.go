package uplink

import (
	"bytes"
	"context"
	"sync"
	"time"

	"cistern/agent/config"
	"cistern/bridge/drain"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica"
)

// drainEpochs are the epochs in which the site assigned a partition's drain to this gateway. If either
// changes, another gateway may have drained the partition in between.
type drainEpochs struct{ leader, epoch int32 } // leader epoch and drain epoch

// handoverDelay is how long a gateway waits before it starts a drain that it takes over from a live gateway.
// By then the previous drainer has stopped, and its last batches have been acknowledged or have timed out.
const handoverDelay = drain.StopGrace

// checkInterval is how often Run checks the assignments and the cursors while the metadata does not change.
const checkInterval = time.Second

// Run drains the partitions that the site assigns to this gateway, until ctx is canceled.
func (c *Cursors) Run(ctx context.Context) error {
	changed, cancel := c.cfg.Quorum.Watch()
	defer cancel()
	tick := retry.NewTicker(checkInterval)
	defer tick.Stop()
	defer c.stopping.Wait()
	// A write blocks while the quorum is unreachable. That is when drains are reassigned, and must stop on time.
	var writer sync.WaitGroup
	defer writer.Wait()
	writer.Go(func() { c.writePeriodically(ctx) })
	for {
		c.update()
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-c.stopped:
		case <-tick.C:
		}
	}
}

// update starts and stops drains to match the site's assignments.
func (c *Cursors) update() {
	c.observeLeader(time.Now())
	image := c.cfg.Quorum.Image() // read once, since a leader epoch must go with its own generation's seed
	c.reconcile(image, c.assignedDrains(image), time.Now())
}

// cutOffAfter is how long this gateway can be without a Raft leader before another gateway may be draining
// its partitions. It is longer than an election.
const cutOffAfter = 5 * time.Second

// observeLeader records the time if this gateway knows the Raft leader.
func (c *Cursors) observeLeader(now time.Time) {
	if leader, _ := c.cfg.Quorum.Leader(); leader != "" {
		c.mu.Lock()
		c.leaderAt = now
		c.mu.Unlock()
	}
}

// IsCutOff reports whether this gateway has had no raft leader for cutOffAfter.
func (c *Cursors) IsCutOff() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Since(c.leaderAt) > cutOffAfter
}

// reconcile stops the drains that are no longer assigned to this gateway, and starts the newly assigned ones. It
// does not wait for them.
func (c *Cursors) reconcile(image *metadata.Image, assigned map[metadata.PartitionID]drainEpochs, now time.Time) {
	var started []*segstore.Log
	c.mu.Lock()
	for p, d := range c.drains {
		if epochs, isOurs := assigned[p]; (!isOurs || epochs != d.drainEpochs) && !d.stopping {
			c.stop(p, d)
		}
	}
	for p, epochs := range assigned {
		d := c.drains[p]
		log := c.cfg.Store.Log(p)
		if d == nil {
			d = &activeDrain{drainEpochs: epochs, from: now}
			if isHandedOver(image.Drains[p], epochs) {
				d.from = now.Add(handoverDelay)
			}
			c.drains[p] = d
		}
		if log != nil && !d.started && !now.Before(d.from) {
			d.started = true
			d.seq = image.Drains[p].Seq
			d.first = isFromEarlierGeneration(image.Drains[p], epochs.leader)
			if metadata.IsAdopted(p.Stream) {
				d.adopted = log
			}
			started = append(started, log)
		}
	}
	c.mu.Unlock()
	for _, log := range started {
		session := drain.ProducerSession{Epoch: assigned[log.Partition()].leader}
		switch p := log.Partition(); {
		case metadata.IsAdopted(p.Stream): // its records keep the producer IDs of their origin
			session.Epoch = drain.EpochOrphaned
		case !c.isLocal(p): // not for local logs, where copies of a disk would share the seed
			session.Seed = logSeed(image, p)
		}
		c.startDrain(log, session)
	}
}

// isHandedOver reports whether a partition has just been given a new drainer within the same leader epoch,
// which means that the previous drainer is alive.
func isHandedOver(x metadata.Drain, now drainEpochs) bool {
	justReassigned := x.Epoch > 0 && x.Seq == 0
	return justReassigned && len(x.Cursor) > 0 && x.LeaderEpoch == now.leader
}

// stop stops a drain. Its last cursor carries the drain's epochs, so the site rejects it if another gateway
// has already started. The caller must hold c.mu.
func (c *Cursors) stop(p metadata.PartitionID, d *activeDrain) {
	if !d.started {
		delete(c.drains, p)
		return
	}
	d.stopping = true
	ended := c.drainer.Remove(p)
	c.stopping.Go(func() {
		<-ended
		c.forget(p)
		chans.Wake(c.stopped)
	})
}

// startDrain starts a drain at the site's cursor. The cursor may be below the local released offset if the
// previous drainer found that the upstream lost records.
func (c *Cursors) startDrain(log *segstore.Log, session drain.ProducerSession) {
	p := log.Partition()
	if at, err := drain.DrainedOffset(c.Get(drain.StateKey(p)), log); err == nil {
		c.cfg.Replicas.SetCursor(log, at)
	}
	if err := c.drainer.Add(log, session); err != nil {
		c.cfg.Logger.Error("partition is not drained", incident.Panic.Attr(), "partition", p, "error", err)
	}
}

// assignedDrains returns the partitions that this gateway has to drain, because it leads them or the site has
// assigned them to it. The local replica must be in the same leader epoch, because only then are all records
// below its high watermark acknowledged.
func (c *Cursors) assignedDrains(image *metadata.Image) map[metadata.PartitionID]drainEpochs {
	assigned := map[metadata.PartitionID]drainEpochs{}
	self, _ := c.cfg.Replicas.Self()
	canDrainForOthers := c.canDrainForOthers()
	for name, st := range image.Streams {
		if !c.cfg.Site.EffectiveConfig(st.Config).Drains() {
			continue
		}
		for n := range st.Partitions {
			p := metadata.PartitionID{Stream: name, Partition: int32(n)}
			by, leader, epoch := image.Drainer(p)
			if by != self || by == metadata.NoNode {
				continue
			}
			if !canDrainForOthers && image.Partition(p).Leader != self {
				continue
			}
			if at, ok := c.cfg.Replicas.Drains(p); ok && at == leader {
				assigned[p] = drainEpochs{leader, epoch}
			}
		}
	}
	return assigned
}

// canDrainForOthers reports whether this gateway may drain partitions that other gateways lead. If it has no
// Raft leader, the site may have reassigned them without its knowledge.
//
// With strict ordering that is harmless, because the upstream deduplicates the records. With live_first, the
// next drainer uses a different producer ID for new records, so a follower without a Raft leader has to stop.
// The next drainer does not start until seconds later.
func (c *Cursors) canDrainForOthers() bool {
	if c.cfg.File.Uplink.Order != config.OrderLiveFirst {
		return true
	}
	leader, self := c.cfg.Quorum.Leader()
	return self || leader != ""
}

// UpdateReleased sets each log's released offset from the site's cursors, unless a local drain or another
// replica provides it.
func (c *Cursors) UpdateReleased(before, image *metadata.Image) {
	for p, x := range image.Drains {
		log := c.cfg.Store.Log(p)
		hasNewCursor := len(x.Cursor) > 0 && !bytes.Equal(before.Drains[p].Cursor, x.Cursor)
		if log == nil || image.Partition(p) == nil || !hasNewCursor {
			continue
		}
		if replica.PredatesUncleanElection(log, image.Partition(p)) { // the cursor may refer to different records at the same offsets
			continue
		}
		if at, err := drain.DrainedOffset(x.Cursor, log); err == nil && !c.isStarted(p) {
			c.cfg.Replicas.SetCursor(log, at)
		}
	}
}

func (c *Cursors) isStarted(p metadata.PartitionID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.drains[p] != nil && c.drains[p].started
}

// isDraining reports whether any local drain of the stream has not stopped yet.
func (c *Cursors) isDraining(stream string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for p := range c.drains {
		if p.Stream == stream {
			return true
		}
	}
	return false
}
