package agent

import (
	"context"
	"strings"
	"time"

	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/retry"
	"cistern/segstore/batch"
)

// stateInterval is how often publishState polls the connection state.
const stateInterval = 250 * time.Millisecond

// stateTopic is a local_state_topic: a retained message, published on site, that says whether a remote broker
// is connected.
type stateTopic struct {
	topic string
	// state reports whether the broker is connected, and whether this gateway is the one that connects to it
	// for the site.
	state func() (up, active bool)
	// from is the uplink's URL if the message must not be forwarded there, and empty otherwise.
	from string
}

func isSysState(topic string) bool { return strings.HasPrefix(topic, mqtt.ConnectionPrefix) }

// connectionStates implements mqtt.Config.Connections. It returns the state topics under $SYS, which each
// gateway serves without storing them.
func (a *Agent) connectionStates() map[string]func() string {
	states := map[string]func() string{}
	for i, s := range a.config.MQTT.Sources {
		if isSysState(s.LocalStateTopic) {
			states[s.LocalStateTopic] = func() string { return a.readers[i].state() }
		}
	}
	if topic := a.config.Uplink.MQTT.LocalStateTopic; isSysState(topic) {
		states[topic] = func() string {
			return connectionState(a.upstream.UplinkState() == status.UplinkUp || a.site.PeersWithUplink(status.UplinkUp) > 0)
		}
	}
	return states
}

// state returns the connection state, or "" while another gateway is reading. Gateways do not exchange the
// state of a source.
func (r *reader) state() string {
	s := r.source.Load()
	if s == nil {
		return ""
	}
	return connectionState(s.Status().Connected)
}

func connectionState(up bool) string {
	if up {
		return client.StateUp
	}
	return client.StateDown
}

// publishState publishes every state change until ctx is canceled. It does nothing if the topic is empty or
// is served by connectionStates.
func (a *Agent) publishState(ctx context.Context, s stateTopic) {
	if s.topic == "" || isSysState(s.topic) {
		return
	}
	published := ""
	for {
		up, active := s.state()
		state := connectionState(up && ctx.Err() == nil)
		if !active {
			published = "" // another gateway publishes it now
		} else if state != published && a.storeState(s, state) {
			published = state
		}
		if ctx.Err() != nil {
			return
		}
		_ = retry.Sleep(ctx, retry.UntilNext(stateInterval))
	}
}

// storeState publishes a state and reports whether it was committed within stateTimeout.
func (a *Agent) storeState(s stateTopic, state string) bool {
	const stateTimeout = time.Second
	var r batch.Record
	p, err := a.router().Map(&packet.Publish{Topic: []byte(s.topic), Payload: []byte(state), QoS: 1, Retain: true}, &r)
	if err != nil {
		return false
	}
	if s.from != "" {
		r.Headers = append([]batch.RecordHeader{{Key: record.HeaderSource, Value: []byte(s.from)}}, r.Headers...)
	}
	ctx, cancel := context.WithTimeout(context.Background(), stateTimeout)
	defer cancel()
	done := make(commitResult, 1)
	if a.ingest.Append(ctx, p, &r, done, 0) != nil {
		return false
	}
	select {
	case err := <-done:
		return err == nil
	case <-ctx.Done():
		return false
	}
}

// commitResult is an ingest.Completion for one record.
type commitResult chan error

func (c commitResult) Complete(_ uint64, _ int64, err error) (flush bool) {
	c <- err
	return false
}

func (commitResult) Flush() {}
