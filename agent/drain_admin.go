package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"cistern/agent/centre"
	"cistern/agent/status"
	"cistern/bridge/drain"
	"cistern/gossip/metadata"
	"cistern/gossip/retry"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// listenToOperators has the status server accept orders at its socket, and also at the site port if there is a site.
func (a *Agent) listenToOperators() {
	a.handleDrainOrders(a.status)
	(&recordTransfer{Agent: a}).handleOrders(a.status)
	if a.site != nil {
		a.site.HandleOrders(a.status)
	}
	if a.updates != nil {
		a.updates.handleOrders(a.status)
	}
}

func (a *Agent) handleDrainOrders(server *status.Server) {
	status.PauseDrain.Handle(server, a.PauseDrain)
	status.SkipDrain.Handle(server, a.SkipDrain)
	status.RetryDrain.Handle(server, a.RetryDrain)
}

// selected returns the partitions of an order.
func (a *Agent) selected(stream string, partition int32) (ids []metadata.PartitionID, err error) {
	known := false
	for _, c := range a.streams() {
		if stream != "" && c.Name != stream {
			continue
		}
		known = true
		for n := range c.Partitions {
			if partition == status.AllPartitions || n == partition {
				ids = append(ids, metadata.PartitionID{Stream: c.Name, Partition: n})
			}
		}
	}
	switch {
	case !known && stream != "":
		return nil, fmt.Errorf("there is no stream %q; `cistern status` lists them", stream)
	case len(ids) == 0 && stream != "":
		return nil, fmt.Errorf("stream %q has no partition %d", stream, partition)
	}
	return ids, nil
}

// drainsHere reports whether this gateway drains a partition.
func (a *Agent) drainsHere(p metadata.PartitionID) bool {
	if a.drain == nil {
		return false
	}
	_, ok := a.drain.Cursor(p)
	return ok
}

// drainer returns the name of the gateway that drains a partition, or "" if none is known.
func (a *Agent) drainer(p metadata.PartitionID) string {
	if a.drainsHere(p) {
		return a.config.Gateway.Name
	}
	if a.site == nil {
		return ""
	}
	image := a.site.Image()
	if by, _, _ := image.Drainer(p); by != metadata.NoNode && a.stream(p.Stream).Drains() {
		return image.NameOf(by)
	}
	return ""
}

// Partitions can move to another gateway while they are paused or resumed, or a gateway may have just failed. So an order
// is tried several times.
const (
	pauseTries = 5
	pauseRetry = time.Second
)

// PauseDrain carries out status.PauseDrain. The cursor of a partition has the state, so it stays paused when another
// gateway takes over its drain.
func (a *Agent) PauseDrain(ctx context.Context, o status.PauseOrder) (answer status.PauseAnswer, err error) {
	if a.drain == nil && (a.site == nil || o.Here) {
		return answer, status.ErrNoUplink
	}
	left, err := a.drainedPartitions(o.Stream, o.Partition)
	if err != nil {
		return answer, err
	}
	tries := pauseTries
	if a.site == nil || o.Here {
		tries = 1
	}
	hasUplink := func(d status.DrainedAt) bool { return d.Error != status.ErrNoUplink.Error() }
	for try := range tries {
		if try > 0 && retry.Sleep(ctx, pauseRetry) != nil {
			break
		}
		done, failed := a.pauseOnce(ctx, o, left)
		answer.Done, answer.Elsewhere = append(answer.Done, done...), failed
		left = slices.DeleteFunc(left, func(p metadata.PartitionID) bool { return slices.Contains(done, p.String()) })
		if !slices.ContainsFunc(failed, hasUplink) {
			break // another attempt can't do more
		}
		if err := a.site.CheckMajority(); err != nil {
			if len(answer.Done) == 0 {
				return answer, err
			}
			break
		}
	}
	if len(answer.Done) == 0 && len(answer.Elsewhere) > 0 && !slices.ContainsFunc(answer.Elsewhere, hasUplink) {
		return answer, status.ErrNoUplink
	}
	slices.Sort(answer.Done)
	return answer, nil
}

// pauseOnce tries once to pause or resume partitions, also at the other gateways of the site.
func (a *Agent) pauseOnce(ctx context.Context, o status.PauseOrder, all []metadata.PartitionID) (done []string, failed []status.DrainedAt) {
	done, failed = a.pauseHere(ctx, all, o.On)
	if a.site != nil && !o.Here {
		var others []string
		others, failed = a.pauseElsewhere(ctx, o, failed)
		done = append(done, others...)
	}
	for i := range failed {
		failed[i].Error = cmp.Or(failed[i].Error, "its drain has not begun")
	}
	return done, failed
}

// drainedPartitions returns the partitions of an order whose records go to the centre.
func (a *Agent) drainedPartitions(stream string, partition int32) ([]metadata.PartitionID, error) {
	all, err := a.selected(stream, partition)
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(p metadata.PartitionID) bool { return !a.isDrained(p.Stream) })
	if len(all) == 0 && stream != "" {
		return nil, fmt.Errorf("the records of stream %q stay on the site", stream)
	}
	return all, nil
}

// isDrained reports whether the records of a stream go to the centre.
func (a *Agent) isDrained(stream string) bool {
	if metadata.IsForeign(stream) {
		c, _ := a.store.Stream(stream)
		return c.Drains()
	}
	return a.stream(stream).Drains()
}

// pauseHere pauses or resumes the partitions that this gateway drains, all at the same time.
func (a *Agent) pauseHere(ctx context.Context, all []metadata.PartitionID, on bool) (done []string, failed []status.DrainedAt) {
	errs := make([]error, len(all))
	var pausing sync.WaitGroup
	for i, p := range all {
		if a.drainsHere(p) {
			pausing.Go(func() { errs[i] = a.pause(ctx, p, on) })
		} else {
			errs[i] = errElsewhere
		}
	}
	pausing.Wait()
	for i, p := range all {
		at := status.DrainedAt{Partition: p.String(), Gateway: a.drainer(p)}
		switch {
		case errs[i] == nil:
			done = append(done, at.Partition)
			continue
		case a.drain == nil && at.Gateway == a.config.Gateway.Name:
			at.Error = status.ErrNoUplink.Error()
		case errs[i] != errElsewhere:
			at.Error = errs[i].Error()
		}
		failed = append(failed, at)
	}
	return done, failed
}

// pause pauses or resumes a partition that this gateway drains. The site stores that, which needs a majority.
func (a *Agent) pause(ctx context.Context, p metadata.PartitionID, on bool) error {
	if !metadata.IsForeign(p.Stream) {
		if err := a.site.CheckMajority(); err != nil {
			return err
		}
	}
	return a.drain.Pause(ctx, p, on)
}

var errElsewhere = errors.New("another gateway drains the partition")

// SkipDrain carries out status.SkipDrain.
func (a *Agent) SkipDrain(ctx context.Context, o status.SkipOrder) (status.SkipAnswer, error) {
	if o.To < status.SkipToEnd {
		return status.SkipAnswer{}, fmt.Errorf("no such offset: %d", o.To)
	}
	if o.Stream == metadata.QuarantineStream {
		return a.skipQuarantined(&o)
	}
	p := metadata.PartitionID{Stream: o.Stream, Partition: o.Partition}
	if o.Partition < 0 {
		return status.SkipAnswer{}, fmt.Errorf("no such partition: %d", o.Partition)
	}
	if _, err := a.selected(o.Stream, o.Partition); err != nil {
		return status.SkipAnswer{}, err
	}
	log := a.store.Log(p)
	switch {
	case a.drain == nil && (a.site == nil || a.drainer(p) == a.config.Gateway.Name):
		return status.SkipAnswer{}, status.ErrNoUplink
	case !a.drainsHere(p) || log == nil:
		return status.SkipAnswer{}, fmt.Errorf("%s; ask there", status.DrainedAt{Partition: p.String(), Gateway: a.drainer(p)})
	}
	to := o.To
	if to == status.SkipToEnd {
		to = log.HighWatermark()
	}
	if to > log.HighWatermark() {
		return status.SkipAnswer{}, fmt.Errorf("%s is confirmed up to offset %d; later records can't be skipped yet", p, log.HighWatermark()-1)
	}
	skipped, err := a.drain.Skip(ctx, p, to, o.Why, o.Try)
	if err != nil {
		return status.SkipAnswer{}, err
	}
	answer := status.SkipAnswer{First: skipped.First, Next: skipped.Next, Records: skipped.Records}
	if skipped.Records > 0 {
		answer.FirstTime, _ = batchTimes(log, skipped.First)
		_, answer.LastTime = batchTimes(log, skipped.Next-1)
	}
	return answer, nil
}

// batchTimes returns the times of the first and the last record in the batch with an offset, or zero if it can't be read.
func batchTimes(log *segstore.Log, offset int64) (first, last time.Time) {
	b, err := log.Read(offset, nil, 0)
	if err != nil {
		return first, last
	}
	h, err := batch.ParseHeader(b)
	if err != nil {
		return first, last
	}
	return time.UnixMilli(h.BaseTimestamp).UTC(), time.UnixMilli(h.MaxTimestamp).UTC()
}

// restoreDrained sets the drained offset of each log after a start, so that retention can delete drained and exported
// records. It runs before the drain and the replicas, which own that offset afterwards.
func (a *Agent) restoreDrained() error {
	for _, log := range a.store.Logs() {
		if !a.isForCentre(log) {
			continue
		}
		if p := log.Partition(); a.site != nil && !a.site.IsOutside() && !metadata.IsForeign(p.Stream) {
			if err := centre.RestoreDrained(a.store, log); err != nil {
				return err
			}
			continue
		}
		d, err := storedDrainer(log, a.store.State(), drain.Tenure{Epoch: drain.EpochStored})
		if err != nil {
			return err
		}
		next, _ := d.Cursor(log.Partition())
		log.Release(next)
	}
	if a.site != nil {
		return nil
	}
	return a.store.SetWithoutSite()
}

// pauseElsewhere pauses or resumes partitions at the gateways that drain them.
func (a *Agent) pauseElsewhere(ctx context.Context, o status.PauseOrder, left []status.DrainedAt) (done []string, failed []status.DrainedAt) {
	var gateways []string
	for _, p := range left {
		if p.Gateway != "" && p.Gateway != a.config.Gateway.Name && !slices.Contains(gateways, p.Gateway) {
			gateways = append(gateways, p.Gateway)
		}
	}
	o.Here = true
	for _, r := range status.Ask(a.site, gateways, func(c *status.Client) (status.PauseAnswer, error) { return status.PauseDrain.Send(ctx, c, o) }) {
		for i := range left {
			p := &left[i]
			if p.Gateway != r.Gateway {
				continue
			}
			if r.Err != nil {
				p.Error = r.Err.Error()
			}
			for _, failed := range r.Answer.Elsewhere {
				if failed.Partition == p.Partition {
					p.Error = failed.Error
				}
			}
			if slices.Contains(r.Answer.Done, p.Partition) {
				done = append(done, p.Partition)
			}
		}
	}
	return done, slices.DeleteFunc(left, func(p status.DrainedAt) bool { return slices.Contains(done, p.Partition) })
}
