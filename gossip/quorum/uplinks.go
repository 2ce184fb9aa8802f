package quorum

import (
	"maps"
	"time"

	"cistern/gossip"
	"cistern/gossip/controller"
)

// uplinks holds the state of each gateway's uplink and the time at which it last changed. Every gateway
// tracks this, so that a new raft leader knows how long each state has lasted.
type uplinks map[string]uplink

type uplink struct {
	state controller.Uplink
	since time.Time
}

// uplinkUp is the value of gossip.Meta.Uplink if the upstream has responded recently. "" means that the gateway has not
// tried to connect yet, and any other value that the uplink is down.
const uplinkUp = "up"

// update refreshes the states from gossip. It deletes absent gateways, because their last state will be stale
// by the time they come back.
func (u uplinks) update(now time.Time, members []gossip.Member) {
	here := map[string]bool{}
	for _, m := range members {
		if !present(m) || m.Meta.Uplink == "" {
			continue
		}
		here[m.Name] = true
		state := controller.UplinkDown
		if m.Meta.Uplink == uplinkUp {
			state = controller.UplinkUp
		}
		if u[m.Name].state != state {
			u[m.Name] = uplink{state, now}
		}
	}
	maps.DeleteFunc(u, func(name string, _ uplink) bool { return !here[name] })
}

// get returns the state of a gateway's uplink and how long it has been in that state.
func (u uplinks) get(now time.Time, name string) (controller.Uplink, time.Duration) {
	one, ok := u[name]
	if !ok {
		return controller.UplinkUnknown, 0
	}
	return one.state, now.Sub(one.since)
}
