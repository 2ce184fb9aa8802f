package gossip

import (
	"net"
	"strconv"
	"time"

	"github.com/hashicorp/memberlist"

	"cistern/gossip/transport/sitekey"
)

// events implements memberlist's callbacks. Most of them run under memberlist's lock, so they only store
// their arguments and return.
type events struct{ m *Membership }

func addrOf(n *memberlist.Node) string {
	return net.JoinHostPort(n.Addr.String(), strconv.Itoa(int(n.Port)))
}

// NotifyJoin implements memberlist.EventDelegate: a member is new, or alive again.
func (e events) NotifyJoin(n *memberlist.Node) { e.NotifyUpdate(n) }

// NotifyUpdate implements memberlist.EventDelegate: a member has a new Meta.
func (e events) NotifyUpdate(n *memberlist.Node) {
	if n.Name != e.m.roster.self {
		e.m.roster.markAlive(n.Name, addrOf(n), decodeMeta(n.Meta))
	}
}

// NotifyLeave implements memberlist.EventDelegate: a member is dead or has left. The roster tells the two
// apart by the member's Meta.
func (e events) NotifyLeave(n *memberlist.Node) {
	if n.Name != e.m.roster.self {
		e.m.roster.reportDeath(n.Name)
	}
}

// NotifyAlive implements memberlist.AliveDelegate. memberlist ignores a member for
// which it returns an error.
func (e events) NotifyAlive(n *memberlist.Node) error {
	if err := sitekey.CheckName(n.Name); err != nil {
		return err
	}
	return e.m.roster.checkCapacity(n.Name)
}

// NotifyConflict implements memberlist.ConflictDelegate: two gateways have the same name.
func (e events) NotifyConflict(existing, other *memberlist.Node) {
	e.m.roster.addConflict(existing.Name, addrOf(existing), addrOf(other))
}

// NotifyPingComplete implements memberlist.PingDelegate: a member has responded to a probe.
func (e events) NotifyPingComplete(n *memberlist.Node, roundTrip time.Duration, token []byte) {
	e.m.transport.paths.recordUDPResponse(addrOf(n), roundTrip)
	e.m.roster.reached(n.Name, true)
	e.m.restarts.setToken(n.Name, addrOf(n), token)
	e.m.pauseProbes()
}

// AckPayload implements memberlist.PingDelegate. The payload identifies this process.
func (e events) AckPayload() []byte { return e.m.restarts.own[:] }

// NotifyMsg implements memberlist.Delegate. b is either a message from Send or a heartbeat, which consists of
// the sender's name.
func (e events) NotifyMsg(b []byte) {
	if len(b) > 0 && b[0] == messagePrefix {
		e.m.queueMessage(b[1:])
		return
	}
	select {
	case e.m.idle.heartbeats <- string(b):
	default:
	}
}

// GetBroadcasts, LocalState and MergeRemoteState implement memberlist.Delegate. They are unused.
func (events) GetBroadcasts(int, int) [][]byte { return nil }
func (events) LocalState(bool) []byte          { return nil }
func (events) MergeRemoteState([]byte, bool)   {}

// NodeMeta implements memberlist.Delegate. It returns this gateway's encoded Meta.
func (e events) NodeMeta(int) []byte {
	e.m.mu.Lock()
	defer e.m.mu.Unlock()
	return e.m.encoded
}
