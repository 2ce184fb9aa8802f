package record

import (
	"hash/crc32"
	"time"

	"cistern/gossip/metadata"
)

// Live is what a publisher's gateway, the origin, tells a subscriber's gateway ahead of the log: a message, or only how
// far its records have come. The origin numbers its records in each partition from 1, in the order that they have there.
type Live struct {
	Origin    uint64 // identifies the origin's process; LocalOrigin for this one
	Partition metadata.PartitionID
	SentAt    time.Time // on this gateway's clock

	// Message is nil if this only reports progress. It has no partition, because it has no offset yet.
	Message *Message
	// Number is that of the message's record, or 0 if it will have none.
	Number uint64
	// After is the number of the last record that the message must not overtake, and that subscribers get only from the log.
	After uint64

	Progress
	// IsFull means that a full disk has rejected the message or, without one, the records that have just been completed.
	IsFull bool
}

// LocalOrigin is the [Live.Origin] of this gateway's own messages.
const LocalOrigin = 0

// Progress says that an origin's records up to Completed have their results, and that the stored ones are below the offset End.
type Progress struct {
	Completed uint64
	End       int64
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// ContentSum returns a checksum that a message shares with its resends.
func ContentSum(topic string, payload []byte) uint64 {
	return uint64(crc32.Checksum(UnsafeBytes(topic), castagnoli))<<32 | uint64(crc32.Checksum(payload, castagnoli))
}

// TopicSum returns the part of a ContentSum that depends on the topic.
func TopicSum(content uint64) uint32 { return uint32(content >> 32) }

// Sum returns the checksum that relates a live message to its record. timestamp is in Unix milliseconds. Messages with the
// same sum are interchangeable, so it is enough to count them. Sessions store sums, so the function must not change.
func Sum(content uint64, timestamp int64) uint64 {
	const spread = 0x9e3779b97f4a7c15 // odd, so that different timestamps give different sums
	return content + spread*uint64(timestamp)
}

// Sum returns the message's [Sum].
func (m *Message) Sum() uint64 { return Sum(ContentSum(m.Topic, m.Payload), m.Time.UnixMilli()) }
