package gossip

import (
	"fmt"
	"time"
)

// State is the liveness of a gateway as seen by another one.
type State uint8

const (
	Alive   State = iota
	Suspect       // this gateway could not reach it directly; not declared dead
	Dead          // declared dead: crashed, cut off, or without power
	Left          // stopped, and announced it before
)

// String returns the word that status and logs use.
func (s State) String() string {
	if int(s) < len(stateNames) {
		return stateNames[s]
	}
	return fmt.Sprintf("state %d", uint8(s))
}

var stateNames = [...]string{"alive", "suspect", "dead", "left"}

// Present reports whether the member is alive or only suspected.
func (s State) Present() bool { return s == Alive || s == Suspect }

// Member is one gateway as this one sees it.
type Member struct {
	Name  string
	Addr  string // host:port of its gossip
	State State
	Since time.Time // when it entered State; with the monotonic clock
	Meta  Meta      // the last one received

	// The path from this gateway to the member. Watch does not report its changes.
	RoundTrip  time.Duration // 0: not measured yet
	UDPBlocked bool          // it answers only by TCP, although it is near enough for UDP
}

// Conflict is two gateways with one name. The first one remains a member. The others
// ignore the second one until an operator renames it.
type Conflict struct {
	Name  string
	Addr  string // of the member that has the name
	Other string // of the gateway that claims the name as well
	At    time.Time
}
