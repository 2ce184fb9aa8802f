package retained

import (
	"context"
	"fmt"
	"time"

	"cistern/bridge/record"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/segstore/table"
)

// Seed writes the retained messages of a former broker to the table. They have no records, so they are not drained. Each needs
// its Partition. Every record of its topic is newer than such a message, and replaces it. If replaces is set, only records are
// newer that the logs on this gateway don't have yet. A message without a payload deletes its topic.
// Seed may be called again after an error.
func (i *Index) Seed(ctx context.Context, messages []*record.Message, replaces bool) error {
	positions, found := map[metadata.PartitionID]table.Change{}, map[metadata.PartitionID]map[string]value{}
	for _, m := range messages {
		p := m.Partition
		if found[p] == nil {
			// If the table here is behind, or changes meanwhile, this position makes the leader read the newer records again.
			position, _ := i.position(p)
			positions[p], found[p] = positionChange(p, position), map[string]value{}
		}
		m.Offset = -1
		if log := i.c.Store.Log(p); replaces && log != nil {
			m.Offset = log.HighWatermark() - 1
		}
		if m.Expires.IsZero() && !replaces {
			m.Time = time.UnixMilli(0) // older than the records of other partitions, whatever their clock was
		}
		old, isStored := i.c.Table.Get(m.Topic)
		if h, _ := value(old).header(); !isStored || replaces || h.offset < 0 { // or of an earlier seed
			found[p][m.Topic] = encode(m, kindOf(m))
		}
	}
	for p := range found {
		if err := i.putMessages(ctx, found[p], positions[p]); err != nil {
			return err
		}
	}
	return nil
}

// CheckSeed returns an error if an empty table has no room for messages.
func CheckSeed(messages []*record.Message) error {
	size := int64(0)
	for _, m := range messages {
		size += int64(table.SizeOf(m.Topic, encode(m, whole)))
	}
	if size > messagesBytesMax {
		return fmt.Errorf("they have %s, and a gateway keeps %s", human.Bytes(size), human.Bytes(messagesBytesMax))
	}
	return nil
}
