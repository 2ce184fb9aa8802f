package rig

import (
	"fmt"
	"hash/maphash"
	"sync"
	"time"
)

// Ledger tracks which messages were published and acknowledged. [Ledger.Compare] checks them against the
// records upstream. A message is identified by its MQTT topic and a sequence number in its payload, which
// starts at 1 for each topic.
//
// If a gateway is killed before it sends a PUBACK, the message may or may not have been stored. The device
// does not resend it, but moves on to the next number. Such a message may be missing upstream, but it must
// not appear twice or after a newer one.
type Ledger struct {
	seed maphash.Seed

	mu     sync.Mutex
	topics map[string][]entry // entry i has the sequence number i+1

	published, acked, abandoned int64

	waits waitMeter // time between acknowledgments, across all devices
}

type entry struct {
	hash    uint64 // of the payload
	acked   bool
	arrived uint32 // number of copies upstream
}

// NewLedger returns an empty ledger.
func NewLedger() *Ledger {
	return &Ledger{seed: maphash.MakeSeed(), topics: make(map[string][]entry)}
}

// Next returns the sequence number of the topic's next message.
func (l *Ledger) Next(topic string) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return int64(len(l.topics[topic])) + 1
}

// Published records a message that is about to be sent. It panics unless each topic's sequence numbers are
// consecutive.
func (l *Ledger) Published(topic string, seq int64, payload []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	entries := l.topics[topic]
	if int64(len(entries)) != seq-1 {
		panic(fmt.Sprintf("rig: %s: number %d after %d", topic, seq, len(entries)))
	}
	l.topics[topic] = append(entries, entry{hash: maphash.Bytes(l.seed, payload)})
	l.published++
}

// Acked marks a message as acknowledged after its PUBACK has arrived.
func (l *Ledger) Acked(topic string, seq int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.topics[topic][seq-1].acked = true
	l.acked++
	l.waits.acked()
}

// IsAcked reports whether a message was published and acknowledged.
func (l *Ledger) IsAcked(topic string, seq int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	entries := l.topics[topic]
	return seq >= 1 && seq <= int64(len(entries)) && entries[seq-1].acked
}

// EachAcked calls visit for each acknowledged message, in order within each topic.
func (l *Ledger) EachAcked(visit func(topic string, seq int64)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for topic, entries := range l.topics {
		for i := range entries {
			if entries[i].acked {
				visit(topic, int64(i)+1)
			}
		}
	}
}

// ResetWait starts a new measurement for LongestWait.
func (l *Ledger) ResetWait() { l.waits.reset() }

// LongestWait returns the longest period during which no device received an acknowledgment.
func (l *Ledger) LongestWait() time.Duration { return l.waits.longest() }

// Abandoned counts a message whose PUBACK will never arrive.
func (l *Ledger) Abandoned() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.abandoned++
}

// Tally counts the published, acknowledged and abandoned messages.
type Tally struct {
	Published, Acked, Abandoned int64
}

// InFlight returns the number of messages that are waiting for a PUBACK.
func (t Tally) InFlight() int64 { return t.Published - t.Acked - t.Abandoned }

// Tally returns the message counts so far.
func (l *Ledger) Tally() Tally {
	l.mu.Lock()
	defer l.mu.Unlock()
	return Tally{l.published, l.acked, l.abandoned}
}
