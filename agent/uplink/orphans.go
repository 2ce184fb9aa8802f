package uplink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"cistern/bridge/drain"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica"
)

// Orphans manages a gateway's orphaned streams: logs from before it joined its site, and logs that the site
// continued without.
//
//	orphaned ──rename──▶ awaiting adoption ──metadata.Adopt──▶ adopted ──drained and expired──▶ deleted
//
// A site adopts each orphaned stream that has a backlog. From then on the stream is replicated and drained
// like any other, but ahead of the newer records of its original stream. Until then, and on a standalone
// gateway, only this gateway drains it.
type Orphans struct {
	cfg      Config
	cursors  *Cursors
	own      ownDrain
	rejected map[string]bool           // orphaned streams that the site would not adopt; only Update uses it
	drained  map[string]*drainedStream // adopted streams without a backlog; only Update uses it

	mu       sync.Mutex
	offering string          // the stream that offer is handing over, and that therefore has no drain
	image    *metadata.Image // the image from which pending was computed
	pending  []string        // adopted streams with a backlog
	timers   stallTimers
}

func newOrphans(cfg Config, cursors *Cursors, own ownDrain) *Orphans {
	return &Orphans{cfg: cfg, cursors: cursors, own: own, rejected: map[string]bool{}, drained: map[string]*drainedStream{}, timers: stallTimers{}}
}

// Run calls Update repeatedly until ctx is canceled.
func (o *Orphans) Run(ctx context.Context) error {
	applied, cancel := o.cfg.Replicas.Watch()
	defer cancel()
	tick := retry.NewTicker(checkInterval)
	defer tick.Stop()
	for lastError := ""; ; {
		if err := o.Update(ctx); err != nil && ctx.Err() == nil && err.Error() != lastError {
			lastError = err.Error()
			o.cfg.Logger.Warn("orphaned records can't be replicated or drained yet; trying again", "error", err)
		}
		o.updateTimers()
		select {
		case <-ctx.Done():
			return nil
		case <-applied:
		case <-tick.C:
		}
	}
}

// Update takes the next step for each orphaned stream. It must not be called concurrently.
func (o *Orphans) Update(ctx context.Context) error {
	var errs []error
	for _, c := range o.cfg.Store.Streams() {
		switch {
		case metadata.IsAdopted(c.Name):
			errs = append(errs, o.updateAdopted(ctx, c))
		case metadata.IsOrphan(c.Name):
			errs = append(errs, o.updateLocal(ctx, c))
		}
	}
	if _, isMember := o.siteImage(); isMember {
		errs = append(errs, o.deleteFinished(ctx))
	}
	return errors.Join(errs...)
}

// siteImage returns the site's metadata. isMember is true if the metadata includes this process's
// registration, and so is at least that recent.
func (o *Orphans) siteImage() (image *metadata.Image, isMember bool) {
	self, incarnation := o.cfg.Replicas.Self()
	image = o.cfg.Replicas.Image()
	registered := incarnation > 0 && image.Incarnation(self) == incarnation
	return image, registered && !o.cfg.Site.IsStandalone() && !image.Members[self].Fenced
}

func (o *Orphans) logs(c metadata.StreamConfig) []*segstore.Log {
	logs := make([]*segstore.Log, c.Partitions)
	for n := range logs {
		logs[n] = o.cfg.Store.Log(metadata.PartitionID{Stream: c.Name, Partition: int32(n)})
	}
	return logs
}

func hasRecords(log *segstore.Log) bool { return log.StartOffset() < log.EndOffset() }

// hasBacklog reports whether a log has undrained records. log may be nil, because the stream may have just
// been renamed.
func hasBacklog(log *segstore.Log) bool {
	return log != nil && max(log.StartOffset(), log.Released()) < log.EndOffset()
}

// updateLocal offers an orphaned stream to the site, or else drains it locally. It removes the stream once
// retention has emptied it.
func (o *Orphans) updateLocal(ctx context.Context, c metadata.StreamConfig) error {
	logs := o.logs(c)
	image, isMember := o.siteImage()
	mayAdopt := isMember && !o.rejected[c.Name] && controller.CanAdopt(image, c.Partitions)
	switch {
	case !slices.ContainsFunc(logs, hasRecords):
		o.stopDrains(logs)
		if o.cfg.Store.HasNewLosses(c.Name) {
			return nil
		}
		return o.cfg.Store.Remove(c.Name)
	case !c.Drains():
		return nil
	case mayAdopt && slices.ContainsFunc(logs, hasBacklog):
		return o.offer(ctx, c, logs)
	case o.cursors.drainer == nil:
		return nil
	}
	for _, log := range logs {
		if _, drained := o.cursors.drainer.Cursor(log.Partition()); !drained {
			if err := o.cursors.drainer.Add(log, o.session(log)); err != nil {
				return err
			}
		}
	}
	return nil
}

// session returns the producer session of an orphaned log. No leader epoch follows the log's last one.
func (o *Orphans) session(log *segstore.Log) drain.ProducerSession {
	store := o.cfg.Store
	return drain.ProducerSession{Epoch: drain.EpochOrphaned, StoreID: fmt.Sprintf("%x", store.ID()), Acked: replica.StoredHighWatermark(store, log.Partition())}
}

// stopDrains stops this gateway's drains of these logs, and waits until their cursors are saved.
func (o *Orphans) stopDrains(logs []*segstore.Log) {
	if o.cursors.drainer == nil {
		return
	}
	var ended []<-chan struct{}
	for _, log := range logs {
		ended = append(ended, o.cursors.drainer.Remove(log.Partition()))
	}
	for _, done := range ended {
		<-done
	}
}

// offer hands an orphaned stream over to the site. The stream is renamed first, so that this gateway never
// again drains it with local cursors, even if the site's response is lost.
func (o *Orphans) offer(ctx context.Context, c metadata.StreamConfig, logs []*segstore.Log) (err error) {
	o.setOffering(c.Name)
	defer o.setOffering("")
	o.stopDrains(logs)
	for _, log := range logs { // fix the producer IDs, so that all drainers use the same ones
		d, err := storedDrainer(log, o.cfg.Store.State(), o.session(log))
		origin := metadata.PartitionID{Stream: metadata.Origin(c.Name), Partition: log.Partition().Partition}
		if err == nil && drain.IsPaused(o.cfg.Replicas.Image().Drains[origin].Cursor) {
			err = d.Pause(ctx, log.Partition(), true)
		}
		if err != nil {
			return err
		}
	}
	if c.Name, err = o.cfg.Store.PrepareAdoption(c.Name); err != nil {
		return err
	}
	return o.updateAdopted(ctx, c)
}

func (o *Orphans) setOffering(stream string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.offering = stream
}

// maxAdoptionWait limits AwaitAdoption. A registration and an adoption take well below a second if the site
// has a majority. On slow disks they take up to adoptionCommits, with the changes that they queue behind.
const (
	maxAdoptionWait = 5 * time.Second
	adoptionCommits = 4
)

// AwaitAdoption waits up to a few seconds for the site to adopt this gateway's orphaned backlog. Devices
// should connect only afterward, or other gateways would drain their new records immediately, unaware of the
// older ones.
func (o *Orphans) AwaitAdoption(ctx context.Context) {
	applied, cancel := o.cfg.Replicas.Watch()
	defer cancel()
	ctx, stop := context.WithTimeout(ctx, maxAdoptionWait+adoptionCommits*o.cfg.Replicas.SlowCommit())
	defer stop()
	unknown := func(c metadata.StreamConfig) bool {
		isOrphan := metadata.IsOrphan(c.Name) && c.Drains()
		return isOrphan && o.cfg.Replicas.Image().Streams[c.Name] == nil && slices.ContainsFunc(o.logs(c), hasBacklog)
	}
	for !o.cfg.Site.IsStandalone() && ctx.Err() == nil && slices.ContainsFunc(o.cfg.Store.Streams(), unknown) {
		_ = chans.Await(ctx, applied)
	}
}

// updateAdopted proposes the adoption of a stream that the site does not have yet, or removes one that it no
// longer has.
func (o *Orphans) updateAdopted(ctx context.Context, c metadata.StreamConfig) error {
	image, isMember := o.siteImage()
	if !isMember || image.Streams[c.Name] != nil || o.cursors.isDraining(c.Name) {
		return nil
	}
	if deleted, err := o.cfg.Replicas.RemoveDeleted(c.Name); deleted {
		return err
	}
	adopt, err := o.adoption(c)
	if err == nil {
		_, err = o.cfg.Site.Propose(ctx, metadata.Change{Adopt: adopt})
	}
	if !errors.Is(err, metadata.ErrNotAllowed) && !errors.Is(err, metadata.ErrInvalid) {
		return err // it is adopted, or may be
	}
	name, renameErr := o.cfg.Store.OrphanStream(c.Name)
	o.rejected[name] = true
	return errors.Join(fmt.Errorf("this gateway keeps the only copy of %s: %w", name, err), renameErr)
}

// adoption returns the change with which the site adopts a stream. It returns metadata.ErrInvalid if no such
// change is possible.
func (o *Orphans) adoption(c metadata.StreamConfig) (*metadata.Adopt, error) {
	a := &metadata.Adopt{Config: c}
	a.Config.MinInsync = 1 // the records were acknowledged long ago: draining them must not wait for copies
	a.Node, a.Incarnation = o.cfg.Replicas.Self()
	size := 0
	for _, log := range o.logs(c) {
		cursor := o.cfg.Store.State().Get(drain.StateKey(log.Partition()))
		backlog, err := drain.Backlog(cursor, log.EndOffset())
		if err != nil {
			return nil, fmt.Errorf("%w: the cursor of %s: %w", metadata.ErrInvalid, log.Partition(), err)
		}
		a.Cursors = append(a.Cursors, cursor)
		a.Backlogs = append(a.Backlogs, backlog)
		a.LeaderEpoch = max(a.LeaderEpoch, log.LastEpoch()+1)
		size += len(cursor)
	}
	if size > maxPutBytes {
		return nil, fmt.Errorf("%w: its cursors have %d bytes, at most %d are allowed", metadata.ErrInvalid, size, maxPutBytes)
	}
	return a, nil
}

// deleteFinished deletes the adopted streams that are no longer needed.
func (o *Orphans) deleteFinished(ctx context.Context) error {
	image := o.cfg.Replicas.Image()
	maps.DeleteFunc(o.drained, func(name string, _ *drainedStream) bool { return image.Streams[name] == nil })
	for name, s := range image.Streams {
		if !metadata.IsAdopted(name) || !o.isFinished(image, s) {
			continue
		}
		_, err := o.cfg.Site.Propose(ctx, metadata.Change{DeleteStream: &metadata.DeleteStream{Name: name}})
		if err != nil && !errors.Is(err, metadata.ErrUnknownPartition) {
			return err
		}
	}
	return nil
}

// isDrained reports whether an adopted partition has no backlog. Deleting the partition can't be undone, so
// its cursor must cover the local copy as well. log is nil if there is no local copy.
func isDrained(x metadata.Drain, log *segstore.Log) bool {
	if x.Backlog > 0 || log == nil {
		return x.Backlog == 0
	}
	backlog, err := drain.Backlog(x.Cursor, log.EndOffset())
	return err == nil && backlog == 0
}

// isFinished reports whether an adopted stream is drained and its records have expired or are gone. Until
// then they can be resent if the upstream loses them.
func (o *Orphans) isFinished(image *metadata.Image, s *metadata.StreamState) bool {
	name := s.Config.Name
	var local localCopies
	for n := range s.Partitions {
		id := metadata.PartitionID{Stream: name, Partition: int32(n)}
		log := o.cfg.Store.Log(id)
		if !isDrained(image.Drains[id], log) || s.Partitions[n].Unclean > 0 { // a disk with more records would remove them if it returned
			delete(o.drained, name)
			return false
		}
		_, role := o.cfg.Replicas.RoleOf(id)
		_, inSync := o.cfg.Replicas.Readable(id)
		local.isLeader = local.isLeader || role == replica.RoleLeader
		local.hasRecords = local.hasRecords || (log != nil && hasRecords(log))
		local.isPartial = local.isPartial || !inSync
	}
	if o.drained[name] == nil {
		o.drained[name] = &drainedStream{since: time.Now()}
	}
	return o.drained[name].isExpired(s, local, time.Now())
}

// localCopies summarizes this gateway's replicas of a stream.
type localCopies struct {
	isLeader   bool // of any partition
	hasRecords bool
	isPartial  bool // some partition has no in-sync replica here
}

// drainedStream holds the timers of an adopted stream that has no backlog.
type drainedStream struct {
	since           time.Time
	leaderlessSince time.Time // zero while all partitions have a leader
}

// goneAfter is how long an adopted stream must be leaderless before its records count as gone. It is needed
// because an election among eligible leader replicas also leaves the stream briefly without a leader.
const goneAfter = 10 * time.Second

// isExpired reports whether the stream's records have expired or are gone.
func (d *drainedStream) isExpired(s *metadata.StreamState, local localCopies, now time.Time) bool {
	if slices.ContainsFunc(s.Partitions, func(p metadata.PartitionState) bool { return p.Leader == metadata.NoNode }) {
		d.leaderlessSince = cmp.Or(d.leaderlessSince, now)
		return now.Sub(d.leaderlessSince) >= goneAfter
	}
	d.leaderlessSince = time.Time{}
	if !local.isLeader || local.hasRecords {
		return false
	}
	retention := s.Config.RetentionTime
	return !local.isPartial || (retention > 0 && now.Sub(d.since) >= retention) // other gateways may still have records
}
