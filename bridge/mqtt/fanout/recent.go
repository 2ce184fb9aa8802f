package fanout

import (
	"slices"
	"time"

	"cistern/bridge/record"
)

// This file covers the cases in which records and live messages overtake each other.

const (
	maxRecentRecords = 1024
	maxJumpedTopics  = 4096
)

// recentRecords holds the last records that had no live message. One from another gateway may still be on its way.
type recentRecords struct {
	all       []recentRecord // oldest first
	forgotten recentRecord   // the last one that is not in all
}

type recentRecord struct {
	content   uint64
	timestamp int64
	offset    int64
	readAt    time.Time
}

func (r *recentRecords) add(x recentRecord) {
	if len(r.all) == maxRecentRecords {
		r.forgotten = r.all[maxRecentRecords/2-1]
		r.all = slices.Delete(r.all, 0, maxRecentRecords/2)
	}
	r.all = append(r.all, x)
}

// mayHave reports whether the record of a message that has just arrived may have been read already.
func (r *recentRecords) mayHave(x *Pending, l *record.Live) bool {
	if l.Origin == record.LocalOrigin || !x.hasRecord() {
		return false
	}
	for _, read := range slices.Backward(r.all) {
		if read.offset < l.End { // the message's record follows those that its origin had completed
			return false
		}
		if read.content == x.content && read.timestamp == x.timestamp {
			return true
		}
	}
	return r.forgotten.offset >= l.End && r.forgotten.readAt.After(l.SentAt)
}

// hasNewer reports whether a record on its topic has overtaken a message.
func (r *recentRecords) hasNewer(x *Pending) bool {
	for _, read := range slices.Backward(r.all) {
		if read.readAt.Before(x.sentAt) {
			return false
		}
		if record.TopicSum(read.content) == record.TopicSum(x.content) && read.timestamp > x.timestamp {
			return true
		}
	}
	return false
}

// jumps remembers the topics on which a stall has let messages overtake records.
type jumps struct {
	newest map[uint32]int64 // the timestamp of the newest such message, by record.TopicSum
	at     time.Time        // when that last happened
}

func (j *jumps) add(x *Pending) {
	if j.newest == nil || len(j.newest) >= maxJumpedTopics {
		j.newest = map[uint32]int64{}
	}
	topic := record.TopicSum(x.content)
	j.newest[topic] = max(j.newest[topic], x.timestamp)
	j.at = time.Now()
}

func (j *jumps) hasOvertaken(content uint64, timestamp int64) bool {
	newest, ok := j.newest[record.TopicSum(content)]
	return ok && newest >= timestamp
}
