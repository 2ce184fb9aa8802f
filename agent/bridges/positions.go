package bridges

import (
	"bytes"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/agent/config"
	"cistern/bridge/drain/mqttsink"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/table"
)

const (
	// saveInterval is how often changed positions are saved, and so how much a crash repeats.
	saveInterval = 5 * time.Second
	// writeTimeout limits a write to the table or to a state topic. A failed one is repeated.
	writeTimeout = 2 * time.Second
	// beginTimeout limits how long a new bridge delays the start of its gateway.
	beginTimeout = 10 * time.Second
	// positionsPrefix and a bridge's name make up the key of its positions. The row outlives the bridge, which a
	// rollback may bring back.
	positionsPrefix = "positions/"
)

// TableConfig returns the config of the bridges' table, without the fields that are needed to write to it.
func TableConfig(store *segstore.Store) table.Config {
	return table.Config{Name: "bridges", Store: store, MaxValueBytes: 512 << 10}
}

type positions = map[metadata.PartitionID]mqttsink.Position

// savedPosition is an entry in a bridge's row.
type savedPosition struct {
	Stream    string            `msgpack:"s"`
	Partition int32             `msgpack:"p"`
	Position  mqttsink.Position `msgpack:"a"`
}

// encode returns equal bytes for equal positions.
func encode(all positions) []byte {
	var row []savedPosition
	for _, p := range slices.SortedFunc(maps.Keys(all), metadata.PartitionID.Compare) {
		row = append(row, savedPosition{p.Stream, p.Partition, all[p]})
	}
	value, _ := msgpack.Marshal(row) // can't fail for this type
	return value
}

// load returns the saved positions of a bridge. If they can't be decoded, the bridge starts over, and loses nothing.
func load(t *table.Table, bridge string) (saved positions, isKnown bool) {
	value, isKnown := t.Get(positionsPrefix + bridge)
	var row []savedPosition
	_ = msgpack.Unmarshal(value, &row)
	saved = positions{}
	for _, s := range row {
		saved[metadata.PartitionID{Stream: s.Stream, Partition: s.Partition}] = s.Position
	}
	return saved, isKnown
}

// Begin gives each new bridge the ends of the logs as its positions. Call it before devices can connect, so that the
// bridge misses none of their messages, wherever and whenever it starts to run.
func (all Bridges) Begin(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, beginTimeout)
	defer cancel()
	for _, b := range all {
		if _, isKnown := load(b.cfg.Table, b.Name); b.Sends() && !isKnown {
			b.awaitPositions(ctx)
		}
	}
}

// awaitPositions returns the saved positions, after creating them if the bridge is new. ok is false if ctx is canceled.
func (b *bridge) awaitPositions(ctx context.Context) (saved positions, ok bool) {
	for {
		// The ends are taken before the table is checked. If two gateways both write theirs, neither includes
		// a message that the other has accepted since.
		if _, isKnown := load(b.cfg.Table, b.Name); !isKnown && b.start == nil {
			b.start = b.logEnds()
		}
		if b.cfg.Table.AwaitCaughtUp(ctx) != nil {
			return nil, false
		}
		if saved, isKnown := load(b.cfg.Table, b.Name); isKnown {
			return saved, true
		}
		if b.start != nil && b.cfg.Table.Put(ctx, positionsPrefix+b.Name, encode(b.start)) == nil {
			return b.start, true
		}
		if retry.Sleep(ctx, stateInterval) != nil {
			return nil, false
		}
	}
}

// logEnds returns the positions of a new bridge, or nil if a partition is unreachable.
func (b *bridge) logEnds() positions {
	ends := positions{}
	for _, p := range b.partitions() {
		log, err := b.cfg.Logs.Open(p)
		if err != nil {
			return nil
		}
		if refreshed := log.Refresh(); refreshed != nil {
			<-refreshed
		}
		ends[p] = mqttsink.EndOf(log)
	}
	return ends
}

// runAndSave runs the outbound half until ctx is canceled, and saves its positions.
func (b *bridge) runAndSave(ctx context.Context, out *mqttsink.Bridge) {
	var running sync.WaitGroup
	running.Go(func() { out.Run(ctx) })
	for retry.Sleep(ctx, retry.UntilNext(saveInterval)) == nil {
		b.put(positionsPrefix+b.Name, encode(out.Positions()))
	}
	running.Wait()
	b.put(positionsPrefix+b.Name, encode(out.Positions()))
}

// put writes a row if it has changed.
func (b *bridge) put(key string, value []byte) {
	if old, _ := b.cfg.Table.Get(key); bytes.Equal(old, value) {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), writeTimeout)
	defer cancel()
	if err := b.cfg.Table.Put(ctx, key, value); err != nil {
		b.log.Debug("the bridge's state can't be saved yet", "key", key, "error", err) // the cause has its own warning
	}
}

// NeededFrom returns the lowest offset of a partition that a bridge has yet to pass, or end if that is lower.
func (all Bridges) NeededFrom(p metadata.PartitionID, end int64) int64 {
	for _, b := range all {
		if saved, isKnown := load(b.cfg.Table, b.Name); isKnown && b.Sends() {
			end = min(end, saved[p].Offset)
		}
	}
	return end
}

// ReportOrphaned reports the records that bridges will miss because a standalone gateway is about to join a site.
func ReportOrphaned(all []config.Bridge, store *segstore.Store, logger *slog.Logger) {
	saved := table.New(TableConfig(store))
	for _, b := range all {
		from, _ := load(saved, b.Name)
		for p, at := range from {
			if log := store.Log(p); log != nil && at.Offset < log.HighWatermark() {
				logger.Warn("a bridge has a gap, since it does not send records from before the gateway joined its site", incident.MessagesMissed.Attr(),
					"bridge", b.Name, "partition", p, "records", log.HighWatermark()-at.Offset)
			}
		}
	}
}
