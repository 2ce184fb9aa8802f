package relay

import "time"

// A live message costs about as much again as its record, and a flood fills its commits anyway. So while a partition is flooded,
// only the clients that are not part of the flood keep the live way. The others' messages come from the log, in batches.

// floodRate is the number of messages per second from which a partition counts as flooded. It is twice what the busiest
// ordinary site has, and about what a small board can store.
const floodRate = 2000

// load counts the messages of a partition. It uses their timestamps, which saves reading the clock.
type load struct {
	from       int64 // when the current second began, in Unix milliseconds
	count      int
	wasFlooded bool // in the previous second
}

// add counts a message, and reports whether the partition is flooded.
func (l *load) add(timestamp int64) (isFlooded bool) {
	// Timestamps are slightly out of order, and a clock may be set back.
	if elapsed := time.Duration(timestamp-l.from) * time.Millisecond; elapsed.Abs() >= time.Second {
		l.wasFlooded = l.count > floodRate && elapsed.Abs() < 2*time.Second
		l.from = timestamp
		l.count = 0
	}
	l.count++
	return l.wasFlooded || l.count > floodRate
}
