package record

import (
	"strconv"
	"strings"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
)

// Command holds the extra fields of a message that is a command from the upstream; see package downlink. It
// is immutable.
type Command struct {
	Device string  // client ID of the addressee; "" for any client that subscribes to exactly the topic
	After  Barrier // the command's position among the local messages on its topic
}

// Barrier orders a command relative to the other messages on its topic, which are in other partitions. It
// holds the high watermarks of those partitions at the moment when the site accepted the command. Records
// below them are older than the command, and all others are newer. The order is undefined for a partition
// that is not listed.
type Barrier []Position

// Position is an offset in a partition.
type Position struct {
	Partition metadata.PartitionID
	Offset    int64
}

// In returns the barrier's offset in a partition.
func (b Barrier) In(p metadata.PartitionID) (offset int64, ok bool) {
	for _, at := range b {
		if at.Partition == p {
			return at.Offset, true
		}
	}
	return 0, false
}

// String formats the barrier as a HeaderAfter value, such as "mqtt/0:17,1:4,alarms/0:2". The stream name is
// omitted if it is the same as the previous one.
func (b Barrier) String() string {
	var text []byte
	for i, at := range b {
		if i > 0 {
			text = append(text, ',')
		}
		if i == 0 || b[i-1].Partition.Stream != at.Partition.Stream {
			text = append(append(text, at.Partition.Stream...), '/')
		}
		text = strconv.AppendInt(text, int64(at.Partition.Partition), 10)
		text = strconv.AppendInt(append(text, ':'), at.Offset, 10)
	}
	return string(text)
}

// ParseBarrier is the inverse of [Barrier.String]. It skips malformed positions.
func ParseBarrier(text string) (b Barrier) {
	stream := ""
	for position := range strings.SplitSeq(text, ",") {
		if name, rest, named := strings.Cut(position, "/"); named {
			stream = name
			position = rest
		}
		partitionText, offsetText, _ := strings.Cut(position, ":")
		partition, partitionErr := strconv.ParseInt(partitionText, 10, 32)
		offset, offsetErr := strconv.ParseInt(offsetText, 10, 64)
		if partitionErr == nil && offsetErr == nil {
			b = append(b, Position{metadata.PartitionID{Stream: stream, Partition: int32(partition)}, offset})
		}
	}
	return b
}

// WithExpires returns a copy of m that expires at t. The copy shares m's payload.
func (m *Message) WithExpires(t time.Time) *Message {
	return &Message{Topic: m.Topic, Client: m.Client, Principal: m.Principal, Payload: m.Payload, QoS: m.QoS, Retain: m.Retain, Time: m.Time,
		ClockUnset: m.ClockUnset, Expires: t, Properties: m.Properties, Command: m.Command, Partition: m.Partition, Offset: m.Offset, Size: m.Size}
}

// IsState reports whether m is a retained message that never expires. Such a command describes a state rather
// than an action.
func (m *Message) IsState() bool {
	return m.Retain && !m.Properties.Has(packet.MessageExpiryInterval)
}
