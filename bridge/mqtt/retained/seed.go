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

// Seed writes the retained messages of a previous broker to the table. They have no records, so they are not
// drained. Each message must have its Partition set. A message without a payload deletes its topic.
//
// By default, every record on the same topic counts as newer than a seeded message and replaces it. If
// replaces is set, only records that are not yet in this gateway's logs count as newer.
//
// Errors come from writing to the table, and Seed may be retried.
func (i *Index) Seed(ctx context.Context, messages []*record.Message, replaces bool) error {
	positions := map[metadata.PartitionID]table.Change{}
	found := map[metadata.PartitionID]map[string]value{}
	for _, m := range messages {
		p := m.Partition
		if found[p] == nil {
			// If the local table is behind or changes concurrently, writing this position makes the leader
			// reread the newer records.
			position, _ := i.position(p)
			positions[p] = positionChange(p, position)
			found[p] = map[string]value{}
		}
		m.Offset = -1
		if log := i.c.Store.Log(p); replaces && log != nil {
			m.Offset = log.HighWatermark() - 1
		}
		if m.Expires.IsZero() && !replaces {
			m.Time = time.UnixMilli(0) // older than the records in other partitions, whatever their timestamps
		}
		old, stored := i.c.Table.Get(m.Topic)
		if h, _ := value(old).header(); !stored || replaces || h.offset < 0 { // a negative offset is from an earlier seed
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

// CheckSeed returns an error if messages would not fit in an empty table.
func CheckSeed(messages []*record.Message) error {
	size := int64(0)
	for _, m := range messages {
		size += int64(table.SizeOf(m.Topic, encode(m, kindInline)))
	}
	if size > maxMessagesBytes {
		return fmt.Errorf("they total %s, but a gateway keeps at most %s", human.Bytes(size), human.Bytes(maxMessagesBytes))
	}
	return nil
}
