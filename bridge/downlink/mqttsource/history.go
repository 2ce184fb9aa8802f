package mqttsource

import (
	"errors"
	"maps"
	"math"
	"slices"

	"cistern/bridge/downlink"
)

// identity is the Origin.Sum of a message. From its highest bit: 47 bits of a checksum of the content, whether the sender has
// named the order with cistern.receipt, and the packet id.
type identity uint64

const (
	namedBit identity = 1 << 16
	// sumOfStart is the Origin.Sum of the record that begins a session.
	sumOfStart = math.MaxUint64
)

func newIdentity(sum uint64, isNamed bool, packetID uint16) identity {
	id := identity(sum^sum<<32)&^(namedBit|math.MaxUint16) | identity(packetID) // the lowest bits of FNV are needed too
	if isNamed {
		id |= namedBit
	}
	return id
}

func (id identity) packetID() uint16  { return uint16(id) }
func (id identity) content() identity { return id &^ math.MaxUint16 }
func (id identity) isNamed() bool     { return id&namedBit != 0 }

// Reasons to refuse a message that is probably a repeat.
var (
	errSameName = errors.New("the site has had an equal order with this cistern.receipt: a new order needs a new one")
	errRestored = errors.New("the broker went back to a backup, and the site has had an equal order since then: if this one is new, send it again")
)

// history has the messages that the site has stored, for one connection.
type history struct {
	named  map[identity]uint16 // by content: the packet id
	latest map[uint16]identity // by packet id, in this session. A broker uses an id again only after the acknowledgement
	added  int                 // since load

	hasChecked bool // a message has arrived on this connection
	mayReplay  bool // the broker counts packet ids across connections, and this one has brought no new order yet
}

// load reads the site's latest orders. The inbox must be committed.
func (h *history) load(in *downlink.Inbox) error {
	stored, err := in.History(partition)
	h.set(stored.Later)
	return err
}

// set replaces the messages with those of downlink.History.Later.
func (h *history) set(later map[uint64]int64) {
	h.named, h.latest = map[identity]uint16{}, map[uint16]identity{}
	for _, sum := range slices.SortedFunc(maps.Keys(later), func(a, b uint64) int { return int(later[b] - later[a]) }) {
		if sum == sumOfStart {
			clear(h.latest)
		} else {
			h.add(identity(sum))
		}
	}
	h.added = 0
}

// isFull reports whether it is time for load, which forgets old messages.
func (h *history) isFull() bool { return h.added >= downlink.HistoryMax }

func (h *history) add(id identity) {
	h.added++
	if id.isNamed() {
		h.named[id.content()] = id.packetID()
	}
	if id.packetID() != 0 {
		h.latest[id.packetID()] = id
	}
}

// check reports whether the site has a message already. If that is likely but not sure, doubt is the reason to refuse it. It has
// to be called for each message of the connection, in order.
func (h *history) check(id identity, isDup bool) (isRepeat bool, doubt error) {
	if !h.hasChecked {
		// Other brokers begin each connection with the id 1, so equal orders often have equal ids there.
		h.hasChecked, h.mayReplay = true, id.packetID() > 1
	}
	hasSameID := h.latest[id.packetID()] == id
	packetID, hasSameName := h.named[id.content()]
	switch {
	case isDup && hasSameID, hasSameName && packetID == id.packetID() && (isDup || h.mayReplay):
		return true, nil
	case hasSameName:
		return false, errSameName
	case hasSameID && h.mayReplay:
		return false, errRestored
	}
	h.mayReplay = false
	return false, nil
}
