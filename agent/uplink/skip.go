package uplink

import (
	"context"
	"fmt"
	"slices"

	"cistern/agent/api"
	"cistern/bridge/drain/replay"
	"cistern/gossip/base/fault"
	"cistern/gossip/metadata"
)

// To skip selected records, a client searches the backlogs, shows the result, and then stores a filter for each
// partition with matches. Both requests go on to the gateway that drains the partition.

// searchPageTime leaves most of a request's time for a slow read.
const searchPageTime = api.RequestTimeout / 3

// SearchBacklog handles an api.SearchBacklog request.
func (u *Upstream) SearchBacklog(ctx context.Context, q api.BacklogQuery) (page api.BacklogPage, err error) {
	if err := (replay.Selection{Topic: q.Topic}).Validate(); err != nil {
		return page, err
	}
	if q.Local {
		return u.searchLocal(ctx, q)
	}
	all, err := u.drainedPartitions(q.Stream, q.Partition)
	if err != nil {
		return page, err
	}
	all = slices.DeleteFunc(all, func(p metadata.PartitionID) bool { return !isReplayed(p.Stream, q.Stream) })
	if len(all) == 0 {
		return page, fault.Conflict.Errorf("no stream is drained")
	}
	if q.At == (api.BacklogPosition{}) {
		q.At.Partition = all[0]
	}
	i := slices.Index(all, q.At.Partition)
	if i < 0 {
		return page, fault.Conflict.Errorf("%s is no longer drained: try again", q.At.Partition)
	}
	q.Local = true
	page, err = askDrainer(ctx, u, all[i], q, u.searchLocal, api.SearchBacklog.Send)
	if page.Next == nil && i+1 < len(all) {
		page.Next = &api.BacklogPosition{Partition: all[i+1]}
	}
	return page, err
}

func (u *Upstream) searchLocal(ctx context.Context, q api.BacklogQuery) (page api.BacklogPage, err error) {
	if u.Drain == nil {
		return page, api.ErrNoUplink
	}
	p := q.At.Partition
	source, err := u.replaySource(p)
	if err != nil {
		return page, err
	}
	selection := replay.Selection{Topic: q.Topic, Since: q.Since, Until: q.Until, BootAt: u.cfg.Time.BootAt}
	search := replay.BacklogSearch{Selection: selection, Log: source.Log, Backlog: source.Backlog, Skipped: source.Skipped}
	next, err := search.Run(ctx, q.At.Offset, searchPageTime)
	if err != nil {
		return page, fmt.Errorf("%s can't be read: %w", p, err)
	}
	page = api.BacklogPage{Partition: p, Matches: search.Matches}
	if next >= 0 {
		page.Next = &api.BacklogPosition{Partition: p, Offset: next}
	}
	return page, nil
}

// SkipMatching handles an api.SkipMatching request.
func (u *Upstream) SkipMatching(ctx context.Context, r api.SkipMatchingRequest) (api.SkipMatchingResponse, error) {
	if r.Partition.Stream == "" || r.Partition.Partition < 0 {
		return api.SkipMatchingResponse{}, fault.Invalid.Errorf("the request must name one partition")
	}
	if _, err := u.drainedPartitions(r.Partition.Stream, r.Partition.Partition); err != nil {
		return api.SkipMatchingResponse{}, err
	}
	return askDrainer(ctx, u, r.Partition, r, u.skipMatchingLocal, api.SkipMatchingLocal.Send)
}

func (u *Upstream) skipMatchingLocal(ctx context.Context, r api.SkipMatchingRequest) (response api.SkipMatchingResponse, err error) {
	if u.Drain == nil {
		return response, api.ErrNoUplink
	}
	if !u.Cursors.isLocal(r.Partition) {
		if err := u.site.CheckMajority(); err != nil {
			return response, err
		}
	}
	response.Cursor, err = u.Drain.SkipMatching(ctx, r.Partition, r.Filter, r.Reason)
	return response, err
}

// askDrainer has the gateway that drains p handle a request: this one with local, another one through send.
func askDrainer[Request, Response any](ctx context.Context, o *Upstream, p metadata.PartitionID, request Request,
	local func(context.Context, Request) (Response, error), send func(context.Context, *api.Client, Request) (Response, error),
) (response Response, err error) {
	at := api.DrainedAt{Partition: p.String(), Gateway: o.drainer(p)}
	if o.Cursors.isLocal(p) || at.Gateway == o.config.Gateway.Name {
		return local(ctx, request)
	}
	if at.Gateway == "" {
		return response, fmt.Errorf("%s: %w", at, errDrainNotStarted)
	}
	client, err := o.site.Client(at.Gateway)
	if err == nil {
		response, err = send(ctx, client, request)
	}
	if err != nil {
		return response, fmt.Errorf("%s: %w", at, err)
	}
	return response, nil
}
