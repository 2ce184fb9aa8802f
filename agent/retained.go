package agent

import (
	"context"
	"errors"
	"slices"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// catchUpTimeout is how long subscriptions wait for the site after the gateway's start. A gateway that is cut off then serves
// the retained messages that it has.
const catchUpTimeout = 5 * time.Second

// runRetained closes caughtUp when users and retained messages are up to date, and then runs the index of the latter. With an older
// table, the index would take records that retention has deleted since for lost ones.
func (a *Agent) runRetained(ctx context.Context) error {
	if a.hasPeers() {
		catchUp, cancel := context.WithTimeout(ctx, catchUpTimeout)
		_ = a.tables.lastValues.AwaitCaughtUp(catchUp)
		_ = a.userStore.AwaitCaughtUp(catchUp)
		cancel()
	}
	close(a.caughtUp)
	return a.retained.Run(ctx)
}

// findLogWhenCaughtUp is findLog for MQTT subscriptions. Devices connect right after a start, and would get the retained messages
// from before it.
func (a *Agent) findLogWhenCaughtUp(p metadata.PartitionID) (fanout.Log, error) {
	<-a.caughtUp
	return a.findLog(p)
}

// committedRetained implements centre.Retained. Unlike a.retained alone, it is up to date while the gateway has no subscribers.
type committedRetained struct{ *Agent }

var errNoRoutes = errors.New("the site does not have the streams of the routes yet")

// Get implements centre.Retained.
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

// Topics implements centre.Retained.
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
	m, _ = committedRetained{a}.Get(topic) // in doubt, the source stores the broker's value
	if m != nil {
		return m, a.upstream.IsInBacklog(m)
	}
	router := a.router()
	return nil, router != nil && a.upstream.HasBacklog(router.PartitionOf(topic))
}
