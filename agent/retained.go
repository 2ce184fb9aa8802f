package agent

import (
	"context"
	"errors"
	"slices"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// runRetained closes caughtUp once the retained messages are up to date, then runs the retained message
// index. With a stale table, the index would treat records that retention has since deleted as lost.
func (a *Agent) runRetained(ctx context.Context) error {
	if a.hasPeers() {
		catchUp, cancel := context.WithTimeout(ctx, catchUpTimeout)
		_ = a.tables.lastValues.AwaitCaughtUp(catchUp)
		cancel()
	}
	close(a.caughtUp)
	_ = a.tables.lastValues.AwaitEnd(ctx) // if ctx is canceled, Run only cleans up
	return a.retained.Run(ctx)
}

// findLogWhenCaughtUp is findLog for MQTT subscriptions. Devices connect right after startup and would
// otherwise receive stale retained messages.
func (a *Agent) findLogWhenCaughtUp(p metadata.PartitionID) (fanout.Log, error) {
	<-a.caughtUp
	return a.findLog(p)
}

// committedRetained implements uplink.Retained. Unlike a.retained itself, it is up to date even when the
// gateway has no subscribers.
type committedRetained struct{ *Agent }

var errNoRoutes = errors.New("the site does not have the streams of the routes yet")

// Get implements uplink.Retained.
func (r committedRetained) Get(topic string) (*record.Message, error) {
	router := r.router()
	if router == nil {
		return nil, errNoRoutes
	}
	for _, p := range router.Partitions(topic) {
		if err := r.retained.CatchUp(p); err != nil {
			return nil, err
		}
	}
	return r.retained.Get(topic), nil
}

// Topics implements uplink.Retained.
func (r committedRetained) Topics(p metadata.PartitionID) ([]string, error) {
	router := r.router()
	if router == nil {
		return nil, errNoRoutes
	}
	if err := r.retained.CatchUp(p); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(r.retained.Match("#"), func(topic string) bool { return router.PartitionOf(topic) != p }), nil
}

// retainedOnSite implements source.Retained.
func (a *Agent) retainedOnSite(topic string) (m *record.Message, isInBacklog bool) {
	m, _ = committedRetained{a}.Get(topic) // on error, the source stores the broker's value
	if m != nil {
		return m, a.upstream.IsInBacklog(m)
	}
	router := a.router()
	return nil, router != nil && a.upstream.HasBacklog(router.PartitionOf(topic))
}
