package uplink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"cistern/agent/admin"
	"cistern/agent/api"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// HandleRequests registers the handlers for the drain's admin requests with server.
func (u *Upstream) HandleRequests(server *admin.Server) {
	api.PauseDrain.Handle(server, u.PauseDrain)
	api.SkipDrain.Handle(server, u.SkipDrain)
	api.SearchBacklog.Handle(server, u.SearchBacklog)
	api.SkipMatching.Handle(server, u.SkipMatching)
	api.SkipMatchingLocal.Handle(server, u.skipMatchingLocal)
	api.RetryDrain.Handle(server, u.RetryDrain)
	api.ListReplayable.Handle(server, u.ListReplayable)
	server.Replay = u.Replay
}

// selected returns the partitions that an admin request selects.
func (u *Upstream) selected(stream string, partition int32) (ids []metadata.PartitionID, err error) {
	if isQueue(stream) {
		return nil, errWholeQueue(stream)
	}
	known := false
	for _, c := range u.streams() {
		if stream != "" && c.Name != stream && metadata.Origin(c.Name) != stream { // a stream includes its orphaned logs
			continue
		}
		known = true
		for n := range c.Partitions {
			if partition == api.AllPartitions || n == partition {
				ids = append(ids, metadata.PartitionID{Stream: c.Name, Partition: n})
			}
		}
	}
	switch {
	case !known && stream != "":
		return nil, fault.NotFound.Errorf("there is no stream %q; `cistern status --wide` lists them", stream)
	case len(ids) == 0 && stream != "":
		return nil, fault.NotFound.Errorf("stream %q has no partition %d", stream, partition)
	case len(ids) == 0 && known:
		return nil, fault.NotFound.Errorf("no stream has a partition %d", partition)
	}
	return ids, nil
}

// drainer returns the name of the gateway that drains a partition, or "" if none is known.
func (u *Upstream) drainer(p metadata.PartitionID) string {
	if u.drainsHere(p) {
		return u.config.Gateway.Name
	}
	image := u.site.Image()
	if by, _, _ := image.Drainer(p); by != metadata.NoNode && u.stream(p.Stream).Drains() {
		return image.NameOf(by)
	}
	return ""
}

// A partition can move to another gateway while it is being paused or resumed, or a gateway may have just
// failed, so a request is attempted several times.
const (
	pauseAttempts   = 5
	pauseRetryDelay = time.Second
)

// PauseDrain handles an api.PauseDrain request. The state is stored in the partition's cursor, so the
// partition stays paused when another gateway takes over its drain.
func (u *Upstream) PauseDrain(ctx context.Context, req api.PauseRequest) (response api.PauseResponse, err error) {
	req.Local = req.Local || u.site.IsStandalone()
	if u.Drain == nil && req.Local {
		return response, api.ErrNoUplink
	}
	remaining, err := u.drainedPartitions(req.Stream, req.Partition)
	if err != nil {
		return response, err
	}
	tries := pauseAttempts
	if req.Local {
		tries = 1
	}
	hasUplink := func(d api.DrainedAt) bool { return d.Code != fault.NoUplink }
	inDoubt := map[string]bool{}
	for try := range tries {
		if try > 0 && retry.Sleep(ctx, pauseRetryDelay) != nil {
			break
		}
		done, failed := u.pauseOnce(ctx, req, remaining, inDoubt)
		response.Done = append(response.Done, done...)
		response.Failed = failed
		remaining = slices.DeleteFunc(remaining, func(p metadata.PartitionID) bool { return slices.Contains(done, p.String()) })
		if !slices.ContainsFunc(failed, hasUplink) {
			break // another attempt would not help
		}
		if err := u.site.CheckMajority(); err != nil {
			if len(response.Done) == 0 && len(inDoubt) == 0 {
				return response, err
			}
			break
		}
	}
	if len(response.Done) == 0 && len(response.Failed) > 0 && !slices.ContainsFunc(response.Failed, hasUplink) {
		return response, api.ErrNoUplink
	}
	slices.Sort(response.Done)
	return response, nil
}

// pauseOnce makes one attempt to pause or resume partitions, including those that other gateways drain. inDoubt
// collects the partitions that some attempt may have changed, which a later failure does not disprove.
func (u *Upstream) pauseOnce(ctx context.Context, req api.PauseRequest, all []metadata.PartitionID, inDoubt map[string]bool) (done []string, failed []api.DrainedAt) {
	done, failed = u.pauseLocal(ctx, all, req.On)
	if !req.Local {
		var others []string
		others, failed = u.pauseRemote(ctx, req, failed)
		done = append(done, others...)
	}
	for i, p := range failed {
		if p.Code == fault.OutcomeUnknown || inDoubt[p.Partition] {
			inDoubt[p.Partition] = true
			failed[i].Code = fault.OutcomeUnknown
		}
	}
	return done, failed
}

// drainedPartitions returns the selected partitions whose records go upstream.
func (u *Upstream) drainedPartitions(stream string, partition int32) ([]metadata.PartitionID, error) {
	all, err := u.selected(stream, partition)
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(p metadata.PartitionID) bool { return !u.isDrained(p.Stream) })
	if len(all) == 0 && stream != "" {
		return nil, fault.Conflict.Errorf("the records of stream %q stay on the site", stream)
	}
	return all, nil
}

// isDrained reports whether the records of a stream go upstream.
func (u *Upstream) isDrained(stream string) bool {
	if metadata.IsGatewayLocal(stream) {
		c, _ := u.store.Stream(stream)
		return c.Drains()
	}
	return u.stream(stream).Drains()
}

// pauseLocal concurrently pauses or resumes the partitions that this gateway drains.
func (u *Upstream) pauseLocal(ctx context.Context, all []metadata.PartitionID, on bool) (done []string, failed []api.DrainedAt) {
	errs := make([]error, len(all))
	var pausing sync.WaitGroup
	for i, p := range all {
		if u.drainsHere(p) {
			pausing.Go(func() { errs[i] = u.pause(ctx, p, on) })
		} else {
			errs[i] = fault.Unavailable.Errorf("its drain has not started") // unless pauseRemote finds it
		}
	}
	pausing.Wait()
	for i, p := range all {
		at := api.DrainedAt{Partition: p.String(), Gateway: u.drainer(p)}
		switch {
		case errs[i] == nil:
			done = append(done, at.Partition)
			continue
		case u.Drain == nil && at.Gateway == u.config.Gateway.Name:
			errs[i] = api.ErrNoUplink
		}
		at.Error = errs[i].Error()
		at.Code = cmp.Or(fault.CodeOf(errs[i]), fault.OutcomeUnknown)
		failed = append(failed, at)
	}
	return done, failed
}

// pause pauses or resumes a partition that this gateway drains. The site stores that state, which requires a
// majority.
func (u *Upstream) pause(ctx context.Context, p metadata.PartitionID, on bool) error {
	if !metadata.IsGatewayLocal(p.Stream) {
		if err := u.site.CheckMajority(); err != nil {
			return err
		}
	}
	return u.Drain.Pause(ctx, p, on)
}

// SkipDrain handles an api.SkipDrain request.
func (u *Upstream) SkipDrain(ctx context.Context, req api.SkipRequest) (api.SkipResponse, error) {
	if req.Stream == "" {
		return api.SkipResponse{}, fault.Invalid.Errorf("the request must name a stream; `cistern status --wide` lists them")
	}
	if req.To < api.SkipToEnd {
		return api.SkipResponse{}, fault.Invalid.Errorf("no such offset: %d", req.To)
	}
	if isQueue(req.Stream) {
		return u.skipKept(ctx, req)
	}
	p := metadata.PartitionID{Stream: req.Stream, Partition: req.Partition}
	if req.Partition < 0 {
		return api.SkipResponse{}, fault.Invalid.Errorf("no such partition: %d", req.Partition)
	}
	if _, err := u.selected(req.Stream, req.Partition); err != nil {
		return api.SkipResponse{}, err
	}
	log := u.store.Log(p)
	switch {
	case u.Drain == nil && (u.site.IsStandalone() || u.drainer(p) == u.config.Gateway.Name):
		return api.SkipResponse{}, api.ErrNoUplink
	case u.drainer(p) == "" && u.isDrained(p.Stream):
		return api.SkipResponse{}, fmt.Errorf("%s: %w", api.DrainedAt{Partition: p.String()}, errDrainNotStarted)
	case !u.drainsHere(p) || log == nil:
		if _, err := u.site.Client(u.drainer(p)); errors.Is(err, fault.Unavailable) {
			return api.SkipResponse{}, err
		}
		return api.SkipResponse{}, cmp.Or(u.site.CheckMajority(), fault.Conflict.Errorf("%s; ask there", api.DrainedAt{Partition: p.String(), Gateway: u.drainer(p)}))
	}
	to := req.To
	if to == api.SkipToEnd {
		to = log.HighWatermark()
	}
	if to > log.HighWatermark() {
		return api.SkipResponse{}, fault.Conflict.Errorf("%s is acknowledged up to offset %d; later records can't be skipped yet", p, log.HighWatermark()-1)
	}
	skipped, err := u.Drain.Skip(ctx, p, to, req.Reason, req.DryRun)
	if err != nil {
		return api.SkipResponse{}, err
	}
	response := api.SkipResponse{First: skipped.First, Next: skipped.Next, Records: skipped.Records}
	if skipped.Records > 0 {
		response.FirstTime, _ = u.batchTimes(log, skipped.First)
		_, response.LastTime = u.batchTimes(log, skipped.Next-1)
	}
	return response, nil
}

// pauseRemote pauses or resumes partitions on the gateways that drain them.
func (u *Upstream) pauseRemote(ctx context.Context, req api.PauseRequest, remaining []api.DrainedAt) (done []string, failed []api.DrainedAt) {
	var gateways []string
	for _, p := range remaining {
		if p.Gateway != "" && p.Gateway != u.config.Gateway.Name && !slices.Contains(gateways, p.Gateway) {
			gateways = append(gateways, p.Gateway)
		}
	}
	req.Local = true
	for _, r := range api.Ask(u.site, gateways, func(c *api.Client) (api.PauseResponse, error) { return api.PauseDrain.Send(ctx, c, req) }) {
		for i := range remaining {
			p := &remaining[i]
			if p.Gateway != r.Gateway {
				continue
			}
			if r.Err != nil {
				p.Error = r.Err.Error()
				p.Code = cmp.Or(fault.CodeOf(r.Err), fault.Unavailable) // without a code, it was not sent
			}
			for _, failed := range r.Response.Failed {
				if failed.Partition == p.Partition {
					p.Error = failed.Error
					p.Code = failed.Code
				}
			}
			if slices.Contains(r.Response.Done, p.Partition) {
				done = append(done, p.Partition)
			}
		}
	}
	return done, slices.DeleteFunc(remaining, func(p api.DrainedAt) bool { return slices.Contains(done, p.Partition) })
}
