package retained

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"slices"

	"cistern/gossip/metadata"
	"cistern/segstore/table"
)

// maxMigratedOffset is the highest offset of a migrated message. Its record is not in any of the site's logs, so
// every record is newer.
const maxMigratedOffset = -2 // reset and Seed use -1

func (v value) isMigrated() bool {
	p, _ := v.header()
	return p.kind != 0 && p.offset <= maxMigratedOffset
}

// Choose implements table.Config.Choose. It ensures that a migrated message never replaces another value.
func Choose(key string, old, new []byte) table.Choice {
	replacesMessage := len(old) > 0 && !isPosition(key)
	if replacesMessage && value(new).isMigrated() && !bytes.Equal(old, new) {
		return table.Keep
	}
	return table.Replace
}

// Export returns all retained messages, keyed by topic, for Import at another site. It must be called on a
// standalone gateway, before Run and before the gateway's logs are orphaned. Errors come from reading the
// logs.
func (i *Index) Export() (map[string][]byte, error) {
	all := map[string]value{}
	for topic, v := range i.c.Table.Range("") {
		if !isPosition(topic) {
			all[topic] = v
		}
	}
	i.cleanUpRescued()
	for _, log := range i.c.Store.Logs() {
		i.rescued.addTo(all, log.Partition(), 0, log.StartOffset())
		for next := i.From(log.Partition()); !metadata.IsReserved(log.Partition().Stream) && next < log.HighWatermark(); {
			found, after, err := i.collect(log.Partition(), log, next, log.HighWatermark())
			if err != nil {
				return nil, err
			}
			maps.DeleteFunc(found, func(topic string, v value) bool { return !v.isNewer(all[topic]) })
			maps.Copy(all, found)
			next = after
		}
	}
	migrated := map[string][]byte{}
	for topic, v := range all {
		if m := i.load(topic, v); m != nil {
			// The cache of large messages is keyed by offset, so each message needs a distinct one.
			sum := sha256.Sum256(append([]byte(topic), v...))
			m.Offset = maxMigratedOffset - int64(binary.BigEndian.Uint64(sum[:])>>2)
			migrated[topic] = encode(m, kindInline)
		}
	}
	return migrated, nil
}

// Import adds the messages from Export to the table, skipping topics that already have one. Messages that do
// not fit are counted as rejected. Errors come from writing to the table, and Import may be retried.
func (i *Index) Import(ctx context.Context, messages map[string][]byte) error {
	size := 0
	for topic, v := range i.c.Table.Range("") {
		size += table.SizeOf(topic, v)
	}
	writes := [][]table.Change{nil} // writes[0] batches all small messages
	for _, topic := range slices.Sorted(maps.Keys(messages)) {
		c := table.Change{Key: topic, Value: messages[topic]}
		if _, stored := i.c.Table.Get(topic); stored || topic == "" || !value(c.Value).isMigrated() {
			continue
		}
		if size+table.SizeOf(topic, c.Value) > maxMessagesBytes {
			i.rejectMigrated(topic)
			continue
		}
		size += table.SizeOf(topic, c.Value)
		if len(c.Value) > maxSmallBytes {
			writes = append(writes, []table.Change{c})
		} else {
			writes[0] = append(writes[0], c)
		}
	}
	for _, changes := range slices.DeleteFunc(writes, func(w []table.Change) bool { return w == nil }) {
		i.c.Table.PutAll(ctx, changes) // not putAll, which would delete a topic's value if there is no space
		for _, c := range changes {
			if isNoSpace(c.Err) {
				i.rejectMigrated(c.Key)
			} else if c.Err != nil {
				return c.Err
			}
		}
	}
	return nil
}

func (i *Index) rejectMigrated(topic string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.reject(topic, "it was published before this gateway joined the site, and there is no space for it")
}
