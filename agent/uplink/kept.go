package uplink

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"cistern/agent/api"
	"cistern/gossip/base/fault"
	"cistern/gossip/metadata"
)

// This file handles the admin requests for the records that wait for an operator.

// isQueue reports whether a stream's name stands for the rejected messages or the dead letters.
func isQueue(stream string) bool {
	return stream == metadata.DLQStream || stream == metadata.RejectedStream
}

func errWholeQueue(stream string) error {
	return fault.Invalid.Errorf("%[1]s can only be sent or deleted all at once: use `cistern drain retry %[1]s` or `cistern drain skip %[1]s --to end`", stream)
}

// RetryDrain handles an api.RetryDrain request.
func (u *Upstream) RetryDrain(ctx context.Context, req api.RetryRequest) (response api.RetryResponse, err error) {
	// A gateway that forwards the request has dealt with the site's messages.
	wantsMessages := req.Stream != metadata.DLQStream && !req.Local
	wantsLetters := req.Stream != metadata.RejectedStream
	if isQueue(req.Stream) {
		if req.Partition > 0 {
			return response, errWholeQueue(req.Stream)
		}
		req.Stream = ""
		req.Partition = api.AllPartitions
	}
	missing := u.cfg.Kept.AwaitImports(ctx)
	_, unknown := u.selected(req.Stream, req.Partition)
	if wantsLetters {
		if response, err = u.retryLetters(ctx, req); err != nil {
			return response, err
		}
	}
	if len(response.Done) == 0 && unknown != nil { // dead letters may be all that is left of a stream
		return response, unknown
	}
	if wantsMessages {
		if response.Rejected, err = u.cfg.Kept.Messages.Retry(ctx, req); err != nil {
			return response, err
		}
	}
	switch {
	case len(response.Done) > 0 || response.Rejected != nil:
		return response, nil
	case wantsLetters && u.Drain == nil:
		return response, api.ErrNoUplink
	}
	return response, missing
}

// retryLetters resends dead letters. It forwards the request to the gateways that have some to themselves, as 0.10.0 has.
func (u *Upstream) retryLetters(ctx context.Context, req api.RetryRequest) (response api.RetryResponse, err error) {
	if u.Drain == nil && u.site.IsStandalone() {
		return response, nil
	}
	if response.Done, err = u.cfg.Kept.Letters.StartRetry(ctx, req); err != nil || req.Local {
		return response, err
	}
	for _, r := range response.Done {
		u.log.Info("sending dead-lettered records again, at an operator's request", "partition", r.Partition, "records", r.Records)
	}
	req.Local = true
	for _, r := range api.Ask(u.site, u.site.PeersWithDeadLetters(), func(c *api.Client) (api.RetryResponse, error) { return api.RetryDrain.Send(ctx, c, req) }) {
		for _, done := range r.Response.Done {
			if !slices.Contains(response.Done, done) {
				response.Done = append(response.Done, done)
			}
		}
		if r.Err != nil {
			response.Failed = append(response.Failed, fmt.Sprintf("%s (%v)", r.Gateway, r.Err))
		}
	}
	return response, nil
}

// skipKept implements SkipDrain for metadata.RejectedStream and metadata.DLQStream.
func (u *Upstream) skipKept(ctx context.Context, req api.SkipRequest) (api.SkipResponse, error) {
	missing := u.cfg.Kept.AwaitImports(ctx)
	skip := u.cfg.Kept.Messages.Skip
	if req.Stream == metadata.DLQStream {
		skip = u.skipLetters
	}
	response, err := skip(ctx, req)
	if err == nil && response.Records == 0 {
		err = missing
	}
	return response, err
}

func (u *Upstream) skipLetters(ctx context.Context, req api.SkipRequest) (api.SkipResponse, error) {
	response, err := u.cfg.Kept.Letters.Skip(ctx, req)
	if err != nil || req.DryRun || response.Records == 0 {
		return response, err
	}
	u.store.State().Put(deletedLettersKey, strconv.AppendInt(nil, u.deletedDeadLetters()+response.Records, 10))
	u.log.Error("dead-lettered records deleted manually: they are not drained", "records", response.Records, "reason", req.Reason)
	if u.Drain != nil {
		u.Drain.RetryNow() // partitions may be waiting for space
	}
	return response, nil
}

// Unreplicated implements site.Uplink. See [kept.Queues.Unreplicated].
func (u *Upstream) Unreplicated() (letters, messages int64) { return u.cfg.Kept.Unreplicated() }
