package agent

import (
	"bytes"
	"context"
	"errors"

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

// committedRetained implements bridges.Retained. Unlike a.retained itself, it is up to date even when the
// gateway has no subscribers.
type committedRetained struct{ *Agent }

var errNoRoutes = errors.New("the site does not have the streams of the routes yet")

// Get implements bridges.Retained.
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

// IsCurrent implements bridges.Retained. It returns false when in doubt, because an old value must not replace a newer one.
func (r committedRetained) IsCurrent(topic string, payload []byte) bool {
	m, err := r.Get(topic)
	if m == nil {
		return err == nil && len(payload) == 0
	}
	return bytes.Equal(m.Payload, payload)
}

// Topics implements bridges.Retained.
func (r committedRetained) Topics() []string {
	for _, p := range r.routablePartitions() {
		if err := r.retained.CatchUp(p); err != nil {
			r.log.Warn("a bridge may not resend all retained messages", "partition", p, "error", err)
		}
	}
	return r.retained.Match("#")
}
