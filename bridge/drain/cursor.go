package drain

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"time"
)

// Cursor holds a flow's position and its upstream identity, which consists of Target, Producer,
// ProducerEpoch, Base and LogEpoch. The identity and InDoubt are made durable before the first batch is sent,
// whereas Position is saved lazily.
type Cursor struct {
	// Position is the offset after the last record that the upstream has acknowledged. While InDoubt is set,
	// the upstream may have later records as well.
	Position int64 `msgpack:"pos"`
	InDoubt  bool  `msgpack:"doubt"`

	// Base is the offset of sequence number 0.
	Base int64 `msgpack:"base"`
	// First is the first offset that the flow sent to the target, or 0 if that is Base.
	First int64 `msgpack:"first,omitempty"`
	// Target is the flow's upstream topic and partition. Fresh is set until the flow is first opened, and
	// until then Target is inherited from the previous flow.
	Target Target `msgpack:"to"`
	Fresh  bool   `msgpack:"new,omitempty"`
	// Producer is the flow's producer ID at the target. It is derived from Seed, which is random for each
	// flow. As a result, two gateways never send different records under the same producer ID, and copies of
	// a disk send the same records under the same ID.
	Producer int64 `msgpack:"pid"`
	Seed     int64 `msgpack:"seed"`
	// ProducerEpoch is the producer epoch in the flow's batches. As in Kafka, -1 marks batches without
	// sequence numbers, in which case delivery is at-least-once.
	ProducerEpoch int16 `msgpack:"epoch"`
	// UpstreamOffset is the offset in the target after the flow's last acknowledged batch or, until there is
	// one, the target's end offset when the flow was opened. Scans for the flow's batches start there.
	//
	// Anchored is true if the batch just before UpstreamOffset belongs to this flow. If that batch
	// disappears, the upstream has lost records.
	UpstreamOffset int64 `msgpack:"up"`
	Anchored       bool  `msgpack:"anc,omitempty"`
	// Horizon is an upstream offset that the flow's last batch is known to lie below. It is set when the
	// upstream has reported the position but not the offset of that batch. It is unknownOffset if the batch
	// was not replicated then.
	Horizon int64 `msgpack:"hor,omitempty"`
	// Merged is true if the range also covers older records whose producer IDs are no longer stored. See
	// checkpoint.addDrained.
	Merged bool `msgpack:"merged,omitempty"`
	// AckedAt is the time of the last acknowledgment, or of opening the flow, in Unix milliseconds. The
	// upstream knew the producer at that time.
	AckedAt int64 `msgpack:"acked"`
	// LogEpoch is the highest leader epoch among the flow's records, or -1 if unknown. Records from later
	// epochs belong to another flow.
	LogEpoch int32 `msgpack:"le"`
	// Skip is the offset to which an operator has asked to skip, or 0. It takes effect once Position has been
	// looked up.
	Skip int64 `msgpack:"skip,omitempty"`
	// Mask marks the records that the flow omits under this producer ID, because a filter selects them.
	Mask mask `msgpack:"mask,omitempty"`
}

// Target is a flow's upstream topic and partition. This package uses the word only in that sense: the remote
// system as a whole is the upstream, and the connection to it is the uplink.
type Target struct {
	Cluster   string   `msgpack:"c"`
	Topic     string   `msgpack:"t"`
	TopicID   [16]byte `msgpack:"id"` // zero if the cluster does not report topic IDs
	Partition int32    `msgpack:"p"`
}

// String returns "topic/partition".
func (t Target) String() string { return fmt.Sprintf("%s/%d", t.Topic, t.Partition) }

// IsDifferentTopic reports whether o has a different cluster or topic name. It ignores the partition, which can
// change when a topic is recreated with fewer partitions.
func (t Target) IsDifferentTopic(o Target) bool { return t.Cluster != o.Cluster || t.Topic != o.Topic }

// isRedirectedTo reports whether o is another topic in the same cluster.
func (t Target) isRedirectedTo(o Target) bool { return t.Cluster == o.Cluster && t.Topic != o.Topic }

// isSame reports whether o is the same topic and partition. A topic that was deleted and recreated counts as
// different, provided that the cluster reports topic IDs.
func (t Target) isSame(o Target) bool {
	var none [16]byte
	if t.TopicID == none || o.TopicID == none {
		t.TopicID = none
		o.TopicID = none
	}
	return t == o
}

// isRecreatedAs reports whether o belongs to a topic of the same name that has replaced t's topic.
func (t Target) isRecreatedAs(o Target) bool { return !t.IsDifferentTopic(o) && !t.isSame(o) }

// noProducerEpoch is the Cursor.ProducerEpoch of a flow without sequence numbers. Kafka uses the same value.
const noProducerEpoch = -1

func (c *Cursor) isUnnumbered() bool { return c.ProducerEpoch == noProducerEpoch }

// NewCursor returns the cursor for a new flow that starts at offset start.
func NewCursor(start int64) Cursor {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails; unlike math/rand, it waits until the kernel has entropy
	c := Cursor{Position: start, Base: start, Fresh: true, Seed: ProducerIDFrom(b[:]), LogEpoch: -1}
	c.Producer = c.Seed
	return c
}

// next returns the cursor for a new flow of the same partition. It keeps the target, so that records continue
// to go to the same upstream partition even if the topic has gained partitions.
func (c *Cursor) next(start int64) Cursor {
	n := NewCursor(start)
	n.Target = c.Target
	n.LogEpoch = c.LogEpoch
	return n
}

// ProducerIDFrom maps b to a producer ID in [2^52, 2^53). Kafka assigns IDs counting up from 0, so the two don't
// collide, and values of this size are still exact as JSON numbers.
func ProducerIDFrom(b []byte) int64 { return 1<<52 | int64(binary.BigEndian.Uint64(b)>>12) }

// IsUnacknowledged reports whether the target has yet to acknowledge any of the flow's records.
func (c *Cursor) IsUnacknowledged() bool { return c.Position <= max(c.Base, c.First) }

// rewind moves the cursor back to offset to after the target, which now ends at upstreamEnd, has lost all of
// the flow's records. The records keep their sequence numbers, because every copy of the log uses the same
// ones.
func (c *Cursor) rewind(to, upstreamEnd int64) {
	c.Position = to
	c.First = 0
	if to != c.Base {
		c.First = to
	}
	c.UpstreamOffset = upstreamEnd
	c.Anchored = false
	c.Horizon = 0
}

// IsOpened reports whether the flow has ever been opened at an upstream.
func (c *Cursor) IsOpened() bool { return !c.Fresh }

// Begin points the flow at a target whose end offset is upstreamOffset. Sequence numbers start at 0.
func (c *Cursor) Begin(now time.Time, to Target, upstreamOffset int64) {
	if c.Position != c.Base {
		c.Seed = c.derive("from", c.Position)
		c.Base = c.Position
	}
	c.MoveTo(now, to, upstreamOffset)
}

// MoveTo is like Begin, but for a flow that continues at a different upstream. Records keep their sequence
// numbers, because another gateway with the same records may start from a lower offset there and must number
// them the same way.
func (c *Cursor) MoveTo(now time.Time, to Target, upstreamOffset int64) {
	c.Seed = cmp.Or(c.Seed, c.Producer)
	c.First = 0
	if c.Position != c.Base {
		c.First = c.Position
	}
	c.AckedAt = now.UnixMilli()
	c.Merged = false
	c.Target = to
	c.Fresh = false
	c.Producer = c.derive(to.Cluster, to.Topic, to.TopicID, to.Partition)
	c.ProducerEpoch = 0
	c.UpstreamOffset = upstreamOffset
	c.Anchored = false
	c.Horizon = 0
	c.InDoubt = false
}

// BeginAssigned is like Begin, but uses a producer ID assigned by the upstream.
func (c *Cursor) BeginAssigned(now time.Time, to Target, producer int64, epoch int16, upstreamOffset int64) {
	c.Begin(now, to, upstreamOffset)
	c.Producer = producer
	c.ProducerEpoch = epoch
}

// derive returns a producer ID computed by hashing reason and the flow's seed.
func (c *Cursor) derive(reason ...any) int64 {
	id := sha256.Sum256(fmt.Append(nil, append(reason, c.Seed)...))
	return ProducerIDFrom(id[:])
}

// sequenceMask is Kafka's highest sequence number, after which sequence numbers wrap to 0.
const sequenceMask = 1<<31 - 1

// Sequence returns the sequence number of an offset.
func (c *Cursor) Sequence(offset int64) int32 {
	return int32((c.Mask.rank(offset) - c.Mask.rank(c.Base)) & sequenceMask)
}

// OffsetOf returns the offset that has the given sequence number. Sequence numbers repeat every 2^31 offsets,
// so it returns the match closest to Position.
func (c *Cursor) OffsetOf(sequence int32) int64 {
	distance := (int64(sequence) - int64(c.Sequence(c.Position))) & sequenceMask
	if distance >= 1<<30 {
		distance -= 1 << 31
	}
	return c.Mask.offsetAt(c.Mask.rank(c.Position) + distance)
}

// skipTo returns the cursor that resumes at offset to after the preceding records have been omitted. It has a
// new producer ID, and its sequence numbers restart at 0.
func (c *Cursor) skipTo(to int64) Cursor {
	after := c.next(to)
	after.Seed = c.derive("skip", to)
	after.Producer = after.Seed
	after.Mask = c.Mask
	return after
}

// identity is the part of a cursor that must be durable before a batch is sent.
type identity struct {
	target   Target
	producer int64
	epoch    int16
	base     int64
	logEpoch int32
}

func (c *Cursor) identity() identity {
	return identity{c.Target, c.Producer, c.ProducerEpoch, c.Base, c.LogEpoch}
}

// reached returns the offset after the last record that was acknowledged or skipped.
func (c *Cursor) reached() int64 { return max(c.Position, c.Skip) }

// validate returns an error if the cursor is invalid. Base may exceed Position until the flow is opened, at
// which point Begin corrects it.
func (c *Cursor) validate() error {
	badPosition := c.Position < 0 || (c.Base > c.Position && c.IsOpened())
	if badPosition || c.hasFieldOutOfRange() || !c.Mask.isValid() {
		return fmt.Errorf("stored cursor is invalid: %+v", *c)
	}
	return nil
}

// hasFieldOutOfRange reports whether Producer, Skip or LogEpoch is below its lowest valid value.
func (c *Cursor) hasFieldOutOfRange() bool { return c.Producer < 0 || c.Skip < 0 || c.LogEpoch < -1 }
