package rig

import (
	"fmt"
	"hash/maphash"
	"sync"
	"time"
)

// Ledger is a list of published and confirmed messages. [Ledger.Compare] compares them with
// the records at the centre. A message is identified by its MQTT topic and a sequence
// number in its payload, which begins with 1 in each topic.
//
// If a gateway is killed before it sends a PUBACK, the message may or may not have been
// stored. The device does not resend it: it continues with the next number. The record of
// such a message may be missing at the centre, but must not be there twice or behind a
// newer one.
type Ledger struct {
	seed maphash.Seed

	mu     sync.Mutex
	topics map[string][]entry // entry i has the sequence number i+1

	published, confirmed, abandoned int64

	waits waitMeter // between two confirmations, of any device
}

type entry struct {
	hash      uint64 // of the payload
	confirmed bool
	arrived   uint32 // records at the centre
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

// Published adds a message that is about to be sent. The sequence numbers of a topic
// must come in order.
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

// Confirmed marks a message as confirmed, after its PUBACK has arrived.
func (l *Ledger) Confirmed(topic string, seq int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.topics[topic][seq-1].confirmed = true
	l.confirmed++
	l.waits.confirmed()
}

// IsConfirmed reports whether a message was published and confirmed.
func (l *Ledger) IsConfirmed(topic string, seq int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	entries := l.topics[topic]
	return seq >= 1 && seq <= int64(len(entries)) && entries[seq-1].confirmed
}

// EachConfirmed calls visit for each confirmed message. Within a topic they come in order.
func (l *Ledger) EachConfirmed(visit func(topic string, seq int64)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for topic, entries := range l.topics {
		for i := range entries {
			if entries[i].confirmed {
				visit(topic, int64(i)+1)
			}
		}
	}
}

// ResetWait begins a new measurement of LongestWait.
func (l *Ledger) ResetWait() { l.waits.reset() }

// LongestWait returns the longest time in which no device got a confirmation.
func (l *Ledger) LongestWait() time.Duration { return l.waits.longest() }

// Abandoned counts a message whose PUBACK will never arrive.
func (l *Ledger) Abandoned() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.abandoned++
}

// Tally has the numbers of published, confirmed and abandoned messages.
type Tally struct {
	Published, Confirmed, Abandoned int64
}

// InFlight returns the number of messages that wait for their PUBACK.
func (t Tally) InFlight() int64 { return t.Published - t.Confirmed - t.Abandoned }

// Tally returns the numbers of messages so far.
func (l *Ledger) Tally() Tally {
	l.mu.Lock()
	defer l.mu.Unlock()
	return Tally{l.published, l.confirmed, l.abandoned}
}
