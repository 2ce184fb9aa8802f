package ingest

import (
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/segment"
)

// tinyBytes is the size up to which a batch is never compressed here. That is a single reading, of which a codec saves a tenth.
const tinyBytes = batch.HeaderLen + 384

// A commit of up to thoroughBytes that waits for a commit window has the time for a better gzip level. That makes a
// backlog of such batches 14 % smaller, and repacking can't compress them any further.
const (
	thoroughBytes = 64 << 10
	thoroughLevel = 6
)

// build encodes the batches of a group into c.building.
//
// A commit takes whole pages, so compressing a small batch often saves nothing in the journal. It does harm later:
// repacking compresses many batches together, and those that were compressed one by one take up to four times the space.
// So the small batches stay uncompressed if all of them fit into the commit's last page. Otherwise they are
// compressed, since fewer pages mean less flash wear. The drain compresses what it sends in any case.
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

// gzipLevel returns the level for the batches of a group; 0 is the fastest.
func gzipLevel(g *group) int {
	bytes := 0
	for _, b := range g.batches {
		if bytes += b.builder.Size(); !b.hasWindow || bytes > thoroughBytes {
			return 0
		}
	}
	return thoroughLevel
}

// encode sets the data or the error of s, and returns the size of the data.
func (c *collector) encode(s *sent, b *waitingBatch, codec metadata.Codec, level int) int {
	b.builder.SetCodec(codec, level)
	if s.Data, s.Err = b.builder.AppendTo(s.Data[:0], b.producer); s.Err != nil {
		c.acc.cfg.Logger.Error("batch can't be built", "partition", b.partition.id, "error", s.Err)
	}
	return len(s.Data)
}
