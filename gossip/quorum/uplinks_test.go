package quorum

import (
	"testing"
	"time"

	"cistern/gossip"
	"cistern/gossip/controller"
)

// The age of an uplink state resets when the state changes or the gateway comes back. "none" and "connecting"
// count as the same state.
func TestUplinks(t *testing.T) {
	u, now := uplinks{}, time.Now()
	member := func(state gossip.State, uplink string) []gossip.Member {
		return []gossip.Member{{Name: "a", State: state, Meta: gossip.Meta{Uplink: uplink}}}
	}
	for _, step := range []struct {
		name    string
		members []gossip.Member
		want    controller.Uplink
		age     time.Duration // in seconds; one second passes before each step
	}{
		{"no state yet", member(gossip.Alive, ""), controller.UplinkUnknown, 0},
		{"none", member(gossip.Alive, "none"), controller.UplinkDown, 0},
		{"connecting", member(gossip.Alive, "connecting"), controller.UplinkDown, 1},
		{"up", member(gossip.Alive, "up"), controller.UplinkUp, 0},
		{"suspected", member(gossip.Suspect, "up"), controller.UplinkUp, 1},
		{"dead", member(gossip.Dead, "up"), controller.UplinkUnknown, 0},
		{"alive again", member(gossip.Alive, "up"), controller.UplinkUp, 0},
		{"unknown to gossip", nil, controller.UplinkUnknown, 0},
		{"off", member(gossip.Alive, "off"), controller.UplinkDown, 0},
	} {
		now = now.Add(time.Second)
		u.update(now, step.members)
		if state, age := u.get(now, "a"); state != step.want || age != step.age*time.Second {
			t.Errorf("%s: %v for %s, want %v for %d s", step.name, state, age, step.want, step.age)
		}
	}
	if len(u) != 1 {
		t.Errorf("%d entries, want 1", len(u))
	}
}
