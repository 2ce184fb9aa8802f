package ingest

import (
	"slices"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/segment"
)

// tinyBytes is the size up to which a batch is never compressed here. It corresponds to a single reading,
// which compression would shrink by only a tenth.
const tinyBytes = batch.HeaderLen + 384

// A commit of up to thoroughBytes that has to wait anyway can afford a higher gzip level.
// This makes a backlog of such batches 14% smaller, and repacking cannot compress them any further.
const (
	thoroughBytes = 64 << 10
	thoroughLevel = 6
)

// longBacklog is the number of undrained records at which a partition's disk space matters more than its writes. A
// shorter backlog wastes at most a few megabytes.
const longBacklog = 100_000

// build encodes the batches of a group into c.building.
//
// A commit occupies whole pages, so compressing a small batch often saves nothing in the journal. It also
// hurts later: repacking compresses many batches together, and batches that were compressed individually take
// up to four times as much space. Small batches therefore stay uncompressed if they all fit in the commit's
// last page. Otherwise they are compressed, since fewer pages mean less flash wear. The drain compresses what
// it sends either way.
//
// In a site's shared commit, the other gateways' batches count too, except during an outage. With 100 readings a second on
// three or five gateways, compressing them saves a page per commit, but a repacked reading takes 36 or 45 bytes instead of 20.
func (c *collector) build(g *group) {
	level := gzipLevel(g)
	large, small := int64(segment.CommitHeaderLen), int64(0) // bytes in the commit
	for i, b := range g.batches {
		if size := b.builder.Size(); size <= batch.SmallBytes {
			small += int64(segment.FrameHeaderLen + size)
		} else {
			large += int64(segment.FrameHeaderLen + c.encode(c.building[i], b, b.codec, level))
		}
	}
	if g.siteFactor > 1 && !slices.ContainsFunc(g.batches, c.hasLongBacklog) {
		small = int64(float64(small) * g.siteFactor)
	}
	savesPage := large+small > segment.PageAlign(large)
	for i, b := range g.batches {
		switch size := b.builder.Size(); {
		case size > batch.SmallBytes:
		case savesPage && size > tinyBytes:
			c.encode(c.building[i], b, b.codec, level)
		default:
			c.encode(c.building[i], b, metadata.CodecNone, 0)
		}
	}
}

// hasLongBacklog reports whether a batch is likely to be repacked, as far as this gateway's replica tells.
func (c *collector) hasLongBacklog(b *pendingBatch) bool {
	log := c.acc.cfg.Budget.store.Log(b.partition.id)
	return log != nil && log.HighWatermark()-max(log.Released(), log.StartOffset()) >= longBacklog
}

// gzipLevel returns the compression level for the batches of a group. 0 is the fastest.
func gzipLevel(g *group) int {
	bytes := 0
	for _, b := range g.batches {
		bytes += b.builder.Size()
	}
	if !g.isDelayed() || bytes > thoroughBytes {
		return 0
	}
	return thoroughLevel
}

// encode sets either s.Data or s.Err, and returns the size of the data.
func (c *collector) encode(s *sentBatch, b *pendingBatch, codec metadata.Codec, level int) int {
	b.builder.SetCodec(codec, level)
	if !b.hasRetained {
		b.builder.MarkNoneRetained()
	}
	if s.Data, s.Err = b.builder.AppendTo(s.Data[:0], b.producer); s.Err != nil {
		c.acc.cfg.Logger.Error("failed to build a batch", "partition", b.partition.id, "error", s.Err)
	}
	return len(s.Data)
}
