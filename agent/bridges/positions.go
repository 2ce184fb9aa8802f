package bridges

import (
	"bytes"
	"context"
	"log/slog"
	"maps"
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

func encode(all positions) []byte {
	value, _ := msgpack.Marshal(all) // can't fail for this type
	return value
}

// load returns the saved positions of a bridge. If they can't be decoded, the bridge starts over, and loses nothing.
func load(t *table.Table, bridge string) (saved positions, isKnown bool) {
	value, isKnown := t.Get(positionsPrefix + bridge)
	_ = msgpack.Unmarshal(value, &saved)
	return saved, isKnown
}

// Begin gives each new bridge the ends of the logs as its positions. Call it before devices can connect, so that the
// bridge misses none of their messages, wherever and whenever it starts to run.
func (bs Bridges) Begin(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, beginTimeout)
	defer cancel()
	for _, b := range bs {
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
		_, isKnown := load(b.cfg.Table, b.Name)
		hasStart := !isKnown && b.takeLogEnds()
		if b.cfg.Table.AwaitCaughtUp(ctx) != nil {
			return nil, false
		}
		if saved, isKnown := load(b.cfg.Table, b.Name); isKnown {
			return saved, true
		}
		if hasStart && b.cfg.Table.Put(ctx, positionsPrefix+b.Name, encode(b.start)) == nil {
			return b.start, true
		}
		if retry.Sleep(ctx, stateInterval) != nil {
			return nil, false
		}
	}
}

// takeLogEnds adds the partitions that b.start lacks, and reports whether it could reach them all.
func (b *bridge) takeLogEnds() (isComplete bool) {
	isComplete = true
	for _, p := range b.partitions() {
		if _, isTaken := b.start[p]; isTaken {
			continue
		}
		log, err := b.cfg.Logs.Open(p)
		if err != nil {
			isComplete = false
			continue
		}
		if refreshed := log.Refresh(); refreshed != nil {
			<-refreshed
		}
		b.start[p] = mqttsink.EndOf(log)
	}
	return isComplete
}

// runAndSave runs the outbound half until ctx is canceled, and saves its positions.
func (b *bridge) runAndSave(ctx context.Context, out *mqttsink.Bridge) {
	var running sync.WaitGroup
	running.Go(func() { out.Run(ctx) })
	for retry.Sleep(ctx, retry.UntilNext(saveInterval)) == nil {
		b.save(out.Positions())
	}
	running.Wait()
	b.save(out.Positions())
}

func (b *bridge) save(now positions) {
	if saved, _ := load(b.cfg.Table, b.Name); !maps.Equal(saved, now) {
		b.put(positionsPrefix+b.Name, encode(now))
	}
}

// put writes a row if it has changed.
func (b *bridge) put(key string, value []byte) {
	if old, _ := b.cfg.Table.Get(key); bytes.Equal(old, value) {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), b.cfg.Table.Timeout(writeTimeout))
	defer cancel()
	if err := b.cfg.Table.Put(ctx, key, value); err != nil {
		b.log.Debug("the bridge's state can't be saved yet", "key", key, "error", err) // the cause has its own warning
	}
}

// NeededFrom returns the lowest offset of a partition that a bridge has yet to pass, or end if that is lower.
func (bs Bridges) NeededFrom(p metadata.PartitionID, end int64) int64 {
	for _, b := range bs {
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
