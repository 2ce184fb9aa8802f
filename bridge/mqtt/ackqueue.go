package mqtt

import "cistern/bridge/mqtt/packet"

// AckQueue keeps one client's acks in the order of its PUBLISH packets, since partitions may commit in a
// different order. An entry is settled once its result is known, and can be removed once all earlier entries
// are settled too.
//
// AckQueue is a ring buffer that grows as needed. It is not safe for concurrent use.
type AckQueue struct {
	ring []Ack
	head uint64 // seq of the oldest entry
	tail uint64 // seq of the next entry
}

// Ack is the response to one PUBLISH.
type Ack struct {
	PacketID uint16
	QoS      byte
	Reason   packet.Reason

	// Deferred means that the message cannot be stored right now. It is not acknowledged, and the client must
	// resend it. If MayBeStored is also set, its record may still be committed.
	Deferred, MayBeStored bool

	settled bool
}

const minAckRing = 8

// Len returns the number of entries.
func (q *AckQueue) Len() int { return int(q.tail - q.head) }

// Push adds an unsettled entry and returns its seq.
func (q *AckQueue) Push(id uint16, qos byte) uint64 {
	if q.Len() == len(q.ring) {
		q.grow()
	}
	seq := q.tail
	*q.at(seq) = Ack{PacketID: id, QoS: qos}
	q.tail++
	return seq
}

// Settle sets the result of entry seq. It ignores unknown and removed entries.
func (q *AckQueue) Settle(seq uint64, reason packet.Reason) {
	if seq-q.head >= q.tail-q.head {
		return
	}
	a := q.at(seq)
	a.settled = true
	a.Reason = reason
}

// Defer settles the entry of a message that cannot be stored right now.
func (q *AckQueue) Defer(seq uint64, reason packet.Reason, mayBeStored bool) {
	q.Settle(seq, reason)
	if seq-q.head < q.tail-q.head {
		a := q.at(seq)
		a.Deferred = true
		a.MayBeStored = mayBeStored
	}
}

// Pop removes and returns the oldest entry, if it is settled.
func (q *AckQueue) Pop() (Ack, bool) {
	if q.head == q.tail || !q.at(q.head).settled {
		return Ack{}, false
	}
	a := *q.at(q.head)
	q.head++
	if q.head == q.tail && len(q.ring) > minAckRing {
		q.ring = nil // don't hold memory for an idle client
	}
	return a, true
}

// IsPending reports whether there is an unsettled PUBLISH with the given packet ID.
func (q *AckQueue) IsPending(id uint16) bool {
	for seq := q.head; seq != q.tail; seq++ {
		if a := q.at(seq); a.PacketID == id && !a.settled {
			return true
		}
	}
	return false
}

// at returns entry seq. It relies on the ring's length being a power of two.
func (q *AckQueue) at(seq uint64) *Ack { return &q.ring[seq&uint64(len(q.ring)-1)] }

func (q *AckQueue) grow() {
	old := *q
	q.ring = make([]Ack, max(minAckRing, 2*len(old.ring)))
	for seq := old.head; seq != old.tail; seq++ {
		*q.at(seq) = *old.at(seq)
	}
}
