package mqtt

import (
	"maps"
	"sync"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/metadata"
)

// exchanges is the state of the QoS 2 messages from one client; incoming.go describes the protocol. Only the
// serving goroutine calls its methods, except for acknowledge, save and isIdle.
//
// The connection also holds conn.mu around find, begin, acknowledge and release, because an exchange must change
// atomically with the ack queue and the output: a message counts as stored once its PUBREC is queued.
type exchanges struct {
	// The serving goroutine alone modifies next and searchStarts, so it may read them without the lock.
	mu           sync.Mutex          // acquired after conn.mu and before longLivedMemory.mu
	ids          map[uint16]exchange // by packet ID, from PUBLISH to PUBREL
	searchStarts searchStarts        // for the records of unacknowledged messages
	next         uint32              // number of the next message
	firstUnacked uint32              // number of the first unacknowledged message
	mayBeStored  bool                // unacknowledged messages may be in the log, after a failed commit or an interrupted search

	// Only the serving goroutine uses these fields.
	exceededMax bool // see begin
	nextFrom    uint32
	nextStarts  searchStarts // replaces searchStarts once all messages numbered below nextFrom are acknowledged
	reservedIDs int          // number of packet IDs for which memory is reserved
	released    []uint16     // packet IDs of PUBRELs that are waiting for their PUBCOMP
}

// exchange is a QoS 2 message that the client has not released.
type exchange struct {
	checksum uint32 // see session.Received
	stored   bool   // the record is committed
}

// searchStarts holds the offsets at which the search for packet IDs starts after a crash.
type searchStarts map[metadata.PartitionID]int64

const (
	unreservedIDs   = 1024 // packet IDs per client that need no memory reservation
	idsStep         = 1024
	idBytes         = 16
	maxSearchStarts = 256 // partitions per client; messages in further partitions may be stored twice after a crash
)

// startAt sets the number of the next message. mu must be held once e is shared.
func (e *exchanges) startAt(number uint32) {
	e.next = number
	e.firstUnacked = number
}

// put adds or replaces an exchange. mu must be held.
func (e *exchanges) put(id uint16, x exchange) {
	if e.ids == nil {
		e.ids = map[uint16]exchange{}
	}
	e.ids[id] = x
}

// find reports whether p is a retransmission of an unreleased message, and whether that message is stored.
func (e *exchanges) find(p *packet.Publish) (found, stored bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	x, known := e.ids[p.PacketID]
	if !known || x.checksum != contentChecksum(p.Topic, p.Payload) {
		return false, false
	}
	return true, x.stored
}

// begin registers a new message, or returns packet.ErrNoMemory. A message beyond receiveMaximum is accepted, but
// is remembered for finishedOverMax.
func (e *exchanges) begin(p *packet.Publish, memory packet.Budget, receiveMaximum int) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.ids) >= unreservedIDs+e.reservedIDs {
		if !memory.Reserve(idsStep * idBytes) {
			return packet.ErrNoMemory
		}
		e.reservedIDs += idsStep
	}
	if len(e.ids) >= receiveMaximum {
		e.exceededMax = true
	}
	e.put(p.PacketID, exchange{checksum: contentChecksum(p.Topic, p.Payload)})
	e.next++
	return nil
}

// lastNumber returns the number of the message that begin has just registered.
func (e *exchanges) lastNumber() uint32 { return e.next - 1 }

// bytes returns the size of the memory that begin has reserved.
func (e *exchanges) bytes() int { return e.reservedIDs * idBytes }

// acknowledge records the result of a message.
func (e *exchanges) acknowledge(a Ack, v packet.Version) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if a.Deferred || (a.Reason.Failed() && v == packet.V5) {
		delete(e.ids, a.PacketID)
	} else {
		e.ids[a.PacketID] = exchange{e.ids[a.PacketID].checksum, true}
	}
	e.mayBeStored = e.mayBeStored || a.MayBeStored
	if !e.mayBeStored {
		e.firstUnacked++
	}
}

// release ends an exchange, if its packet ID is known. It returns a *packet.Error if the message is not stored yet.
func (e *exchanges) release(id uint16) (known bool, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	x, known := e.ids[id]
	if !known {
		return false, nil
	}
	if !x.stored {
		return true, &packet.Error{Reason: packet.ProtocolError, Detail: "a PUBREL before the PUBREC"}
	}
	delete(e.ids, id)
	e.released = append(e.released, id)
	return true, nil
}

// takeReleased returns the packet IDs released since the last call. The slice is valid until the next release.
func (e *exchanges) takeReleased() []uint16 {
	ids := e.released
	e.released = ids[:0]
	return ids
}

// finishedOverMax reports whether the client has exceeded the Receive Maximum, and has since released everything.
func (e *exchanges) finishedOverMax() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.exceededMax && len(e.ids) == 0
}

// hasUnacked reports whether there may be records whose packet IDs are not in the session.
func (e *exchanges) hasUnacked() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.hasUnackedLocked()
}

func (e *exchanges) hasUnackedLocked() bool { return e.mayBeStored || e.next != e.firstUnacked }

// isIdle reports whether all exchanges are complete.
func (e *exchanges) isIdle() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return len(e.ids) == 0 && !e.hasUnackedLocked()
}

// addSearchStart notes a partition's high watermark before the first message is appended to it. After a crash,
// the search for stored messages starts there. If it returns true, the caller must save the session.
func (e *exchanges) addSearchStart(p metadata.PartitionID, logs committedLogs) (added bool) {
	if _, known := e.searchStarts[p]; known || len(e.searchStarts) >= maxSearchStarts {
		return false
	}
	end, ok := logs.highWatermark(p)
	if !ok {
		return false
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.searchStarts == nil {
		e.searchStarts = searchStarts{}
	}
	e.searchStarts[p] = end
	if e.nextStarts != nil {
		e.nextStarts[p] = end
	}
	return true
}

// advanceSearchStarts moves the search starts toward the ends of the logs, to keep the search after a crash
// short.
func (e *exchanges) advanceSearchStarts(logs committedLogs) {
	e.mu.Lock()
	due := e.nextStarts == nil || int32(e.firstUnacked-e.nextFrom) >= 0
	if due && e.nextStarts != nil {
		e.searchStarts = e.nextStarts
	}
	e.mu.Unlock()
	if !due {
		return
	}
	e.nextStarts = maps.Clone(e.searchStarts)
	e.nextFrom = e.next
	for p := range e.nextStarts {
		if end, ok := logs.highWatermark(p); ok {
			e.nextStarts[p] = end
		}
	}
}

// save adds the exchanges to a session.
func (e *exchanges) save(s *session.State) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for id, x := range e.ids {
		if x.stored {
			s.Received = append(s.Received, session.Received{PacketID: id, Content: x.checksum})
		}
	}
	s.Number = e.firstUnacked
	s.Published = maps.Clone(e.searchStarts)
	s.Interrupted = e.hasUnackedLocked()
}

// restore is the inverse of save.
func (e *exchanges) restore(s *session.State) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, r := range s.Received {
		e.put(r.PacketID, exchange{r.Content, true})
	}
	if len(s.Published) > 0 {
		e.searchStarts = maps.Clone(s.Published)
		e.startAt(s.Number)
	}
}

// addRecovered adds a message that was found in the log.
func (e *exchanges) addRecovered(id uint16, number, checksum uint32) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.put(id, exchange{checksum, true})
	if after := number + 1; int32(after-e.next) > 0 {
		e.startAt(after)
	}
}

// searchAgain makes the client's next connection repeat the search, starting at the given message number.
func (e *exchanges) searchAgain(number uint32) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.firstUnacked = number
	e.mayBeStored = true
}
