package downlink

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	"cistern/bridge/mqtt/fanout"
	"cistern/gossip/base/retry"
)

// nextRequest returns the oldest open admin request, or nil. Requests on one topic keep their order. After one was deferred, those on
// other topics get a turn, so that a revocation never waits for a rollout.
func (l *ledger) nextRequest() *trackedEntry {
	isOpen := func(e *trackedEntry) bool { return e.isOpen() && e.isRequest() }
	i := slices.IndexFunc(l.entries, func(e *trackedEntry) bool { return isOpen(e) && e.Topic != l.deferredTopic })
	if i < 0 {
		i = slices.IndexFunc(l.entries, isOpen)
	}
	if i < 0 {
		return nil
	}
	return l.entries[i]
}

// startRequest starts executing the next admin request, unless one is already running.
func (l *ledger) startRequest(ctx context.Context) {
	e := l.nextRequest()
	if l.handlingRequest || e == nil {
		return
	}
	offset := e.offset
	l.handlingRequest = true
	l.running.Go(func() {
		response, err := l.executeRequest(ctx, offset)
		if ctx.Err() != nil { // the next ledger executes the request again
			return
		}
		if errors.Is(err, ErrNotNow) {
			l.d.c.Logger.Debug("downlink: an admin request has to wait", "reason", err)
			_ = retry.Sleep(ctx, checkInterval) // fails only if the ledger is stopping
			l.results <- func() { l.handlingRequest, l.deferredTopic = false, e.Topic }
			return
		}
		l.results <- func() {
			l.handlingRequest = false
			switch {
			case e.State != Pending:
			case err != nil:
				l.finish(e, Rejected, err.Error())
			default:
				e.Response = response
				l.finish(e, Delivered, "")
			}
		}
	})
}

// executeRequest calls Config.HandleRequest for the request at an offset.
func (l *ledger) executeRequest(ctx context.Context, offset int64) ([]byte, error) {
	d := l.d
	m, err := fanout.Find(l.log, commandsPartition, offset)
	switch {
	case err != nil:
		return nil, errors.Join(ErrNotNow, err)
	case m == nil:
		return nil, errors.New("the site has lost it")
	case d.c.HandleRequest == nil:
		return nil, errors.New("the gateway that tracks commands does not accept admin requests")
	}
	ctx, cancel := context.WithTimeout(ctx, d.c.Table.Timeout(requestTimeout))
	defer cancel()
	response, err := d.c.HandleRequest(ctx, m.Topic, m.Payload)
	if !json.Valid(response) || len(response) > maxResponseBytes {
		response = nil
	}
	return response, err
}
