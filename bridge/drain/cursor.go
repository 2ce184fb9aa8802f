package drain

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"time"

	"cistern/gossip/metadata"
)

// Cursor is the position of a flow, and its identity at the centre: Target, Producer, ProducerEpoch, Base and
// LogEpoch. The identity and InDoubt are durable before the first batch is sent. Position is saved lazily.
type Cursor struct {
	// Position is the offset behind the last record that the centre has acknowledged. While InDoubt is set,
	// the centre may have later records too.
	Position int64 `msgpack:"pos"`
	InDoubt  bool  `msgpack:"doubt"`

	// Base is the offset of sequence number 0.
	Base int64 `msgpack:"base"`
	// First is the first offset that the flow sent to the target, if that is not Base.
	First int64 `msgpack:"first,omitempty"`
	// Target is the flow's topic and partition at the centre. While Fresh is set, the flow was not opened yet,
	// and Target is that of the previous flow.
	Target Target `msgpack:"to"`
	Fresh  bool   `msgpack:"new,omitempty"`
	// Producer is the flow's producer id at the target. It is derived from Seed, which is random for each
	// flow. So two gateways never send different records with the same producer id, and copies of a card
	// send the same records with the same id.
	Producer int64 `msgpack:"pid"`
	Seed     int64 `msgpack:"seed"`
	// ProducerEpoch is the producer epoch in the flow's batches. -1 is Kafka's value for batches without sequence
	// numbers: the flow is sent at least once.
	ProducerEpoch int16 `msgpack:"epoch"`
	// Named is the Seed in the ids of the flow's records, if Seed has changed since; see FlowName.
	Named int64 `msgpack:"named,omitempty"`
	// UpstreamOffset is the target's offset behind the flow's last acknowledged batch. Before the first one, it is
	// the target's end offset when the flow was opened. A search for the flow's batches begins there.
	// Anchored: the batch before UpstreamOffset belongs to the flow. If it is gone, the centre has lost records.
	UpstreamOffset int64 `msgpack:"up"`
	Anchored       bool  `msgpack:"anc,omitempty"`
	// Horizon is set if upstream has named the position, but not the offset of the last batch. That batch is below this
	// upstream offset.
	Horizon int64 `msgpack:"hor,omitempty"`
	// Merged: the range also has older records, whose producer ids are no longer stored; see record.remember.
	Merged bool `msgpack:"merged,omitempty"`
	// AckedAt is the time of the last acknowledgement, or of opening the flow, in ms since 1970. The centre
	// knew the producer then.
	AckedAt int64 `msgpack:"acked"`
	// LogEpoch is the highest leader epoch of the flow's records; -1: not known. Records of later epochs
	// belong to another flow.
	LogEpoch int32 `msgpack:"le"`
	// Skip is the offset up to which an operator skips records; 0: none are skipped. It takes effect after
	// Position was looked up.
	Skip int64 `msgpack:"skip,omitempty"`
}

// Target is a flow's topic and partition at the centre. The word has no other meaning in the drain: the far end as a whole
// is the centre, and the line to it is the uplink.
type Target struct {
	Cluster   string   `msgpack:"c"`
	Topic     string   `msgpack:"t"`
	TopicID   [16]byte `msgpack:"id"` // zero: the cluster does not report it
	Partition int32    `msgpack:"p"`
}

// String returns "topic/partition".
func (t Target) String() string { return fmt.Sprintf("%s/%d", t.Topic, t.Partition) }

// IsElsewhere reports whether o is another cluster or topic. The partitions may differ, if the topic was
// created again with fewer of them.
func (t Target) IsElsewhere(o Target) bool { return t.Cluster != o.Cluster || t.Topic != o.Topic }

// isSame reports whether o has the same topic and partition. A topic that was deleted and created again is another one, if
// the cluster reports topic ids.
func (t Target) isSame(o Target) bool {
	var none [16]byte
	if t.TopicID == none || o.TopicID == none {
		t.TopicID, o.TopicID = none, none
	}
	return t == o
}

// isRecreatedAs reports whether o is in a topic that has replaced t's topic.
func (t Target) isRecreatedAs(o Target) bool { return !t.IsElsewhere(o) && !t.isSame(o) }

// noProducerEpoch is Cursor.ProducerEpoch of a flow without sequence numbers, as in Kafka's batches.
const noProducerEpoch = -1

func (c *Cursor) isUnnumbered() bool { return c.ProducerEpoch == noProducerEpoch }

// NewCursor returns the cursor of a new flow that begins at an offset.
func NewCursor(start int64) Cursor {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails; it waits until the kernel has entropy, which math/rand does not
	c := Cursor{Position: start, Base: start, Fresh: true, Seed: producerOf(b[:]), LogEpoch: -1}
	c.Producer = c.Seed
	return c
}

// next returns the cursor of a new flow of the same partition. It keeps the target: the records go to the same
// partition of the topic even if partitions were added to it.
func (c *Cursor) next(start int64) Cursor {
	n := NewCursor(start)
	n.Target, n.LogEpoch = c.Target, c.LogEpoch
	return n
}

// producerOf returns a producer id from 2^52 to 2^53-1. Kafka assigns ids from 0 on, so they don't collide.
// JSON numbers are exact up to this size.
func producerOf(b []byte) int64 { return 1<<52 | int64(binary.BigEndian.Uint64(b)>>12) }

// IsUnacknowledged reports whether the target has not acknowledged any record of the flow.
func (c *Cursor) IsUnacknowledged() bool { return c.Position <= max(c.Base, c.First) }

// rewind moves the cursor back to an offset, after the target has lost all of the flow's records. It now ends at upstreamEnd.
// The records keep their sequence numbers, which all copies of the log use.
func (c *Cursor) rewind(to, upstreamEnd int64) {
	c.Position, c.First = to, 0
	if to != c.Base {
		c.First = to
	}
	c.UpstreamOffset, c.Anchored, c.Horizon = upstreamEnd, false, 0
}

// IsOpened reports whether the flow was ever opened at a centre.
func (c *Cursor) IsOpened() bool { return !c.Fresh }

// Begin sets the flow's target, which ends at upstreamOffset. Sequence numbers begin at 0.
func (c *Cursor) Begin(now time.Time, to Target, upstreamOffset int64) {
	if c.Position != c.Base {
		c.Seed, c.Base = c.derive("from", c.Position), c.Position
	}
	c.MoveTo(now, to, upstreamOffset)
}

// MoveTo is Begin for a flow that goes on at another centre. Records keep their sequence numbers. Another
// gateway with the same records may begin at a lower offset there, and must send them with the same numbers.
func (c *Cursor) MoveTo(now time.Time, to Target, upstreamOffset int64) {
	c.Seed, c.First = cmp.Or(c.Seed, c.Producer), 0
	if c.Position != c.Base {
		c.First = c.Position
	}
	c.AckedAt, c.Merged = now.UnixMilli(), false
	c.Target, c.Fresh, c.Producer, c.ProducerEpoch = to, false, c.derive(to.Cluster, to.Topic, to.TopicID, to.Partition), 0
	c.UpstreamOffset, c.Anchored, c.Horizon, c.InDoubt = upstreamOffset, false, 0, false
}

// BeginAssigned is Begin with a producer id that the centre has assigned.
func (c *Cursor) BeginAssigned(now time.Time, to Target, producer int64, epoch int16, upstreamOffset int64) {
	c.Begin(now, to, upstreamOffset)
	c.Producer, c.ProducerEpoch = producer, epoch
}

// FlowName returns the prefix of the flow's record ids; see message.HeaderID. It does not change when records are
// left out: later records may have arrived already, and must keep their ids.
func (c *Cursor) FlowName(site string, p metadata.PartitionID) string {
	return fmt.Sprintf("%s/%s/%d/%x", site, metadata.Origin(p.Stream), p.Partition, cmp.Or(c.Named, c.Seed))
}

// derive returns a producer id that is a hash of reason and the flow's seed.
func (c *Cursor) derive(reason ...any) int64 {
	id := sha256.Sum256(fmt.Append(nil, append(reason, c.Seed)...))
	return producerOf(id[:])
}

// sequenceMask is Kafka's highest sequence number. The next one is 0.
const sequenceMask = 1<<31 - 1

// Sequence returns the sequence number of an offset.
func (c *Cursor) Sequence(offset int64) int32 { return int32((offset - c.Base) & sequenceMask) }

// OffsetOf returns the offset of a sequence number. Each number repeats after 2^31 offsets. OffsetOf returns the
// offset nearest to Position.
func (c *Cursor) OffsetOf(sequence int32) int64 {
	distance := (int64(sequence) - int64(c.Sequence(c.Position))) & sequenceMask
	if distance >= 1<<30 {
		distance -= 1 << 31
	}
	return c.Position + distance
}

// behind returns the cursor that begins at offset to, after the records before it were left out. It has another
// producer id, and its sequence numbers begin at 0.
func (c *Cursor) behind(to int64) Cursor {
	after := c.next(to)
	after.Seed, after.Named = c.derive("skip", to), cmp.Or(c.Named, c.Seed)
	after.Producer = after.Seed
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

// reached returns the offset behind the last record that is acknowledged or skipped.
func (c *Cursor) reached() int64 { return max(c.Position, c.Skip) }

// validate returns an error if the cursor is invalid. Base may be above Position before the flow was opened: Begin
// corrects it.
func (c *Cursor) validate() error {
	badPosition := c.Position < 0 || c.Base > c.Position && c.IsOpened()
	if badPosition || c.hasFieldOutOfRange() {
		return fmt.Errorf("stored cursor is invalid: %+v", *c)
	}
	return nil
}

// hasFieldOutOfRange reports whether Producer, Skip or LogEpoch is below its lowest valid value.
func (c *Cursor) hasFieldOutOfRange() bool { return c.Producer < 0 || c.Skip < 0 || c.LogEpoch < -1 }
