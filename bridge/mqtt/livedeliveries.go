package mqtt

import (
	"slices"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/record"
)

// A session refers to messages by their offsets, which a live message gets only when its record is read. Until then, the
// session's position is before that record, so its next connection is offered the message again. The session therefore lists
// such messages by record.Sum: to skip those that the client has acknowledged, and to resend the others with their packet IDs.

// maxAhead limits session.State.Ahead. A client receives the other messages twice.
const maxAhead = 1024

// liveDeliveries tracks the QoS 1 deliveries of live messages to a client with a session. It is guarded by conn.mu.
type liveDeliveries struct {
	unacked map[uint16]*fanout.Pending // by packet ID
	// resends are the deliveries that an earlier connection has left unacknowledged, and whose messages have not been sent again.
	resends []liveResend
}

type liveResend struct {
	session.LiveDelivery
	isQueued bool
}

func (l *liveDeliveries) addUnacked(id uint16, message *fanout.Pending) {
	if l.unacked == nil {
		l.unacked = map[uint16]*fanout.Pending{}
	}
	l.unacked[id] = message
}

func (l *liveDeliveries) restore(unacked []session.LiveDelivery) {
	for _, d := range unacked {
		l.resends = append(l.resends, liveResend{LiveDelivery: d})
	}
}

// resendID is called when m is queued. It returns the packet ID with which an earlier connection has sent it, or 0.
func (l *liveDeliveries) resendID(m *record.Message) uint16 {
	if len(l.resends) == 0 {
		return 0
	}
	sum := m.Sum()
	i := slices.IndexFunc(l.resends, func(r liveResend) bool { return r.Sum == sum && !r.isQueued })
	if i < 0 {
		return 0
	}
	l.resends[i].isQueued = true
	return l.resends[i].PacketID
}

// endResend frees a packet ID from resendID, and reports whether it was one.
func (l *liveDeliveries) endResend(id uint16) bool {
	before := len(l.resends)
	l.resends = slices.DeleteFunc(l.resends, func(r liveResend) bool { return r.PacketID == id })
	return len(l.resends) < before
}

// isReserved reports whether a packet ID is waiting for its message to be resent.
func (l *liveDeliveries) isReserved(id uint16) bool {
	return slices.ContainsFunc(l.resends, func(r liveResend) bool { return r.PacketID == id })
}

// saveLive replaces the live deliveries in s.Unacked, and sets s.Ahead. accepted comes from fanout.Reader.Ahead. It and
// s.Positions must have been read before conn.mu was acquired.
func (d *deliveries) saveLive(s *session.State, accepted []uint64) {
	needed := map[uint64]int{} // the client has yet to acknowledge these, and gets them from the fan-out again
	var located []session.Delivery
	for _, u := range s.Unacked {
		if message := d.live.unacked[u.PacketID]; message != nil && u.Partition.Stream == "" {
			var hasRecord bool
			if u.Partition, u.Offset, hasRecord = message.Record(); !hasRecord {
				s.UnackedLive = append(s.UnackedLive, session.LiveDelivery{PacketID: u.PacketID, Sum: message.Sum()})
				needed[message.Sum()]++
				continue
			}
		}
		located = append(located, u)
	}
	s.Unacked = located
	for _, q := range d.queue {
		if message := q.delivery.Pending; message != nil {
			needed[message.Sum()]++
		}
	}
	for _, sum := range accepted {
		if needed[sum] > 0 {
			needed[sum]--
		} else if len(s.Ahead) < maxAhead {
			s.Ahead = append(s.Ahead, sum)
		}
	}
}
