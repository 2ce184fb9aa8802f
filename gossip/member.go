package gossip

import (
	"fmt"
	"time"
)

// State is the liveness of a gateway as seen by another one.
type State uint8

const (
	Alive   State = iota
	Suspect       // not directly reachable from this gateway, but not declared dead
	Dead          // declared dead: crashed, disconnected, or without power
	Left          // announced its departure and stopped
)

// String returns the name of the state as it appears in status output and logs.
func (s State) String() string {
	if int(s) < len(stateNames) {
		return stateNames[s]
	}
	return fmt.Sprintf("state %d", uint8(s))
}

var stateNames = [...]string{"alive", "suspect", "dead", "left"}

// Present reports whether the member is alive or only suspected.
func (s State) Present() bool { return s == Alive || s == Suspect }

// Member is this gateway's view of one gateway of the site.
type Member struct {
	Name  string
	Addr  string // host:port of its gossip listener
	State State
	Since time.Time // when it entered State, or began to leave; includes a monotonic clock reading
	Meta  Meta      // the most recently received Meta

	// The remaining fields describe the network path to the member. Watch does not report changes to them.
	RoundTrip  time.Duration // 0 if not yet measured
	UDPBlocked bool          // it responds only over TCP, although its latency is low enough for UDP
}

// Conflict describes two gateways with the same name. The first one remains a member, and the site ignores
// the second until an operator renames it.
type Conflict struct {
	Name  string
	Addr  string // address of the member that holds the name
	Other string // address of the other gateway that claims it
	At    time.Time
}
