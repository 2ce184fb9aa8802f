package quorum

import (
	"maps"
	"time"

	"cistern/gossip"
	"cistern/gossip/controller"
)

// uplinks has the state of each gateway's uplink, and the time of its last change.
// Every gateway tracks it, so that a new raft leader knows how long each state has
// lasted.
type uplinks map[string]uplink

type uplink struct {
	state controller.Uplink
	since time.Time
}

// uplinkUp in gossip.Meta.Uplink means that the centre has recently answered. ""
// means that the gateway has not tried yet, and every other value but uplinkStandby
// that its uplink does not work.
const (
	uplinkUp      = "up"
	uplinkStandby = "standby"
)

// update updates the states from gossip. Gateways that are absent are deleted: their
// last state is outdated when they come back.
func (u uplinks) update(now time.Time, members []gossip.Member) {
	here := map[string]bool{}
	for _, m := range members {
		if !present(m) || m.Meta.Uplink == "" {
			continue
		}
		here[m.Name] = true
		state := controller.UplinkDown
		switch m.Meta.Uplink {
		case uplinkUp:
			state = controller.UplinkUp
		case uplinkStandby:
			state = controller.UplinkStandby
		}
		if u[m.Name].state != state {
			u[m.Name] = uplink{state, now}
		}
	}
	maps.DeleteFunc(u, func(name string, _ uplink) bool { return !here[name] })
}

// of returns the state of a gateway's uplink, and how long it has lasted.
func (u uplinks) of(now time.Time, name string) (controller.Uplink, time.Duration) {
	one, ok := u[name]
	if !ok {
		return controller.UplinkUnknown, 0
	}
	return one.state, now.Sub(one.since)
}
