package ingest

import (
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/segment"
)

// tinyBytes is the size up to which a batch is never compressed here. That is a single reading, of which a codec saves a tenth.
const tinyBytes = batch.HeaderLen + 384

// build encodes the batches of a group into c.building.
//
// A commit takes whole pages, so compressing a small batch often saves nothing in the journal. It does harm later:
// repacking compresses many batches together, and those that were compressed one by one take up to four times the space.
// So the small batches stay uncompressed if all of them fit into the commit's last page. Otherwise they are
// compressed, since fewer pages mean less flash wear. The drain compresses what it sends in any case.
func (c *collector) build(g *group) {
	large, small := int64(segment.CommitHeaderLen), int64(0) // bytes in the commit
	for i, b := range g.batches {
		if size := b.builder.Size(); size <= batch.SmallBytes {
			small += int64(segment.FrameHeaderLen + size)
		} else {
			large += int64(segment.FrameHeaderLen + c.encode(c.building[i], b, b.codec))
		}
	}
	savesPage := large+small > segment.PageAlign(large)
	for i, b := range g.batches {
		switch size := b.builder.Size(); {
		case size > batch.SmallBytes:
		case savesPage && size > tinyBytes:
			c.encode(c.building[i], b, b.codec)
		default:
			c.encode(c.building[i], b, metadata.CodecNone)
		}
	}
}

// encode sets the data or the error of s, and returns the size of the data.
func (c *collector) encode(s *sent, b *waitingBatch, codec metadata.Codec) int {
	b.builder.SetCodec(codec, 0)
	if s.Data, s.Err = b.builder.AppendTo(s.Data[:0], b.producer); s.Err != nil {
		c.acc.cfg.Logger.Error("batch can't be built", "partition", b.partition.id, "error", s.Err)
	}
	return len(s.Data)
}
