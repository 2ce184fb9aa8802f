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

// carriedMax is the highest offset of a carried message. Its record is in no log of the site, so all records are newer.
const carriedMax = -2 // restart and Seed use -1

func (v value) isCarried() bool {
	p, _ := v.header()
	return p.kind != 0 && p.offset <= carriedMax
}

// Choose implements table.Config.Choose: a carried message never replaces another value.
func Choose(key string, old, new []byte) table.Choice {
	if len(old) > 0 && !isPosition(key) && value(new).isCarried() && !bytes.Equal(old, new) {
		return table.Keep
	}
	return table.Replace
}

// Export returns all retained messages by their topics, for Import at another site. It is for a gateway on its own, before
// Run and before its logs are set aside.
func (i *Index) Export() (map[string][]byte, error) {
	all := map[string]value{}
	for topic, v := range i.c.Table.Range("") {
		if !isPosition(topic) {
			all[topic] = v
		}
	}
	i.tidyRescued()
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
	carried := map[string][]byte{}
	for topic, v := range all {
		if m := i.load(topic, v); m != nil {
			// The offset identifies a message in the cache of large ones, so it differs for each.
			sum := sha256.Sum256(append([]byte(topic), v...))
			m.Offset = carriedMax - int64(binary.BigEndian.Uint64(sum[:])>>2)
			carried[topic] = encode(m, whole)
		}
	}
	return carried, nil
}

// Import adds the messages of Export to the table, for the topics that have none. It counts those without room as refused.
// After an error it may be called again.
func (i *Index) Import(ctx context.Context, messages map[string][]byte) error {
	size := 0
	for topic, v := range i.c.Table.Range("") {
		size += table.SizeOf(topic, v)
	}
	writes := [][]table.Change{nil} // the small messages together
	for _, topic := range slices.Sorted(maps.Keys(messages)) {
		c := table.Change{Key: topic, Value: messages[topic]}
		if _, isStored := i.c.Table.Get(topic); isStored || topic == "" || !value(c.Value).isCarried() {
			continue
		}
		if size+table.SizeOf(topic, c.Value) > messagesBytesMax {
			i.refuseCarried(topic)
			continue
		}
		size += table.SizeOf(topic, c.Value)
		if len(c.Value) > smallBytesMax {
			writes = append(writes, []table.Change{c})
		} else {
			writes[0] = append(writes[0], c)
		}
	}
	for _, changes := range slices.DeleteFunc(writes, func(w []table.Change) bool { return w == nil }) {
		i.c.Table.PutAll(ctx, changes) // not putAll, which deletes the value of a topic without room
		for _, c := range changes {
			if hasNoRoom(c.Err) {
				i.refuseCarried(c.Key)
			} else if c.Err != nil {
				return c.Err
			}
		}
	}
	return nil
}

func (i *Index) refuseCarried(topic string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.refuse(topic, "it is from before this gateway joined the site, and there is no room for it")
}
