package bridges

import (
	"context"
	"slices"
	"strings"
	"time"

	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/retry"
	"cistern/segstore/batch"
)

const (
	// stateInterval is how often the state of a connection is polled.
	stateInterval = 250 * time.Millisecond
	// takeoverAfter is how long a bridge must be down before the other gateways try to reach its broker.
	takeoverAfter = 10 * time.Second
	// takeoverPause follows a takeover that has not helped, as when the broker rejects the password.
	takeoverPause = 2 * time.Minute
)

// stateKey returns the key of the row that is set while a gateway has the bridge's connection.
func (b *bridge) stateKey(gateway string) string { return "connected/" + b.Name + "/" + gateway }

// isElsewhere reports whether the bridge is assigned to another gateway.
func (b *bridge) isElsewhere() bool {
	gateway := b.cfg.Site.GatewayOf(b.Name)
	return gateway != "" && gateway != b.cfg.File.Gateway.Name
}

// isConnected reports whether the bridge is connected, on whichever gateway.
func (b *bridge) isConnected() bool {
	switch h := b.running.Load(); {
	case b.isElsewhere():
		_, ok := b.cfg.Table.Get(b.stateKey(b.cfg.Site.GatewayOf(b.Name)))
		return ok
	case h == nil:
		return false
	case h.out != nil:
		connected, _ := h.out.Connection()
		return connected
	default:
		return h.in.Status().Connected
	}
}

// standBy takes the bridge over whenever its gateway has no connection, but this one can reach the broker. While the
// broker itself is down, the bridge therefore stays where it is. standBy returns nil when ctx is canceled.
func (b *bridge) standBy(ctx context.Context) error {
	var gateway string
	var downSince, tookOver time.Time
	for retry.Sleep(ctx, retry.UntilNext(time.Second)) == nil {
		if b.isConnected() {
			downSince = time.Now()
			tookOver = time.Time{}
		}
		if now := b.cfg.Site.GatewayOf(b.Name); now != gateway {
			gateway = now
			downSince = time.Now()
		}
		if !b.isElsewhere() || time.Since(downSince) < takeoverAfter || time.Since(tookOver) < takeoverPause {
			continue
		}
		isReachable := b.newSource(b.cfg.Routes.Router(), nil).IsReachable(ctx)
		downSince = time.Now()
		if !isReachable || b.isConnected() {
			continue
		}
		if b.cfg.Site.TakeBridge(ctx, b.Name, gateway) == nil {
			b.log.Info("this gateway takes over a bridge, because it can reach the broker", "from", gateway)
			tookOver = time.Now()
		}
	}
	return nil
}

func stateText(connected bool) string {
	if connected {
		return client.StateUp
	}
	return client.StateDown
}

func (b *bridge) hasSysState() bool {
	return strings.HasPrefix(b.LocalStateTopic, mqtt.ConnectionPrefix)
}

// SysStates implements mqtt.Bridges. It returns the state topics under $SYS, which each gateway serves
// without storing them.
func (bs Bridges) SysStates() map[string]func() string {
	states := map[string]func() string{}
	for _, b := range bs {
		if b.hasSysState() {
			states[b.LocalStateTopic] = func() string { return stateText(b.isConnected()) }
		}
	}
	return states
}

// publishState writes each change of the connection to the table and to the local state topic, until ctx is canceled.
func (b *bridge) publishState(ctx context.Context) {
	storesState := b.LocalStateTopic != "" && !b.hasSysState()
	stored := ""
	for {
		hasStopped := ctx.Err() != nil
		connected := !hasStopped && b.isConnected()
		if !b.cfg.Site.IsStandalone() {
			var row []byte
			if connected {
				row = []byte(client.StateUp)
			}
			b.put(b.stateKey(b.cfg.File.Gateway.Name), row)
		}
		state := stateText(connected)
		isHere := b.cfg.Site.IsStandalone() || b.cfg.Site.GatewayOf(b.Name) == b.cfg.File.Gateway.Name // otherwise a newer state may exist
		isDue := storesState && state != stored && isHere
		if isDue && b.storeState(state) {
			stored = state
		}
		if hasStopped {
			return
		}
		_ = retry.Sleep(ctx, retry.UntilNext(stateInterval))
	}
}

// storeState publishes to the local state topic, and reports whether the message was committed within writeTimeout.
func (b *bridge) storeState(state string) bool {
	var r batch.Record
	p, err := b.cfg.Routes.Router().Map(&packet.Publish{Topic: []byte(b.LocalStateTopic), Payload: []byte(state), QoS: 1, Retain: true}, &r)
	if err != nil {
		return false
	}
	r.Headers = slices.Insert(r.Headers, 0, batch.RecordHeader{Key: record.HeaderBridge, Value: []byte(b.Name)}) // an old state must not reach the broker
	ctx, cancel := context.WithTimeout(context.Background(), b.cfg.Table.Timeout(writeTimeout))
	defer cancel()
	return b.cfg.Records.Commit(ctx, p, &r) == nil
}
