package segstore

import (
	"encoding/binary"
	"errors"
	"slices"
	"sort"

	"cistern/segstore/batch"
)

// epochCache holds the offset at which each leader epoch of a partition starts, like Kafka's leader epoch
// checkpoint (KIP-101).
type epochCache []epochStart

type epochStart struct {
	Epoch int32
	Start int64
}

// last returns the newest epoch, or -1 if the cache is empty.
func (c epochCache) last() int32 {
	if len(c) == 0 {
		return -1
	}
	return c[len(c)-1].Epoch
}

// assign adds an epoch that begins at start. It ignores epochs that are not newer than the last one.
func (c *epochCache) assign(epoch int32, start int64) {
	if epoch > c.last() {
		*c = append(*c, epochStart{epoch, start})
		*c = (*c)[max(0, len(*c)-maxEpochs):]
	}
}

// at returns the epoch of the batch at offset, or -1 if it is unknown.
func (c epochCache) at(offset int64) int32 {
	i := sort.Search(len(c), func(i int) bool { return c[i].Start > offset })
	if i == 0 {
		return -1
	}
	return c[i-1].Epoch
}

// observe adds the epoch of a batch read from the journal. If it contradicts the epochs loaded from a
// snapshot, those are removed from this offset onward, and later calls add them back.
func (c *epochCache) observe(epoch int32, start int64) {
	if c.at(start) == epoch {
		return
	}
	c.truncate(start)
	for len(*c) > 0 && c.last() > epoch {
		*c = (*c)[:len(*c)-1]
	}
	c.assign(epoch, start)
}

// restore adds the epochs of those batches that lie below end, and keeps the later epochs. An epoch that the
// cache has with a later start moves back to its first batch.
func (c *epochCache) restore(batches []byte, end int64) {
	for h := range batch.All(batches) {
		if h.BaseOffset >= end || c.at(h.BaseOffset) >= h.LeaderEpoch {
			continue
		}
		old := slices.Clone(*c)
		c.observe(h.LeaderEpoch, h.BaseOffset)
		for _, e := range old {
			c.assign(e.Epoch, e.Start)
		}
	}
}

// truncate removes the epochs that begin at offset or above.
func (c *epochCache) truncate(offset int64) {
	*c = (*c)[:sort.Search(len(*c), func(i int) bool { return (*c)[i].Start >= offset })]
}

// advance removes the epochs that ended below the log's start offset. It keeps the epoch of the record just
// before the start, which becomes the last epoch if the log is truncated to its start.
func (c *epochCache) advance(start int64) {
	for len(*c) > 1 && (*c)[1].Start < start {
		*c = (*c)[1:]
	}
}

// endOffset computes the response to an OffsetForLeaderEpoch request: the largest known epoch that is not
// greater than the given one, and the offset after its last record. end is the log's end offset.
func (c epochCache) endOffset(epoch int32, end int64) (int32, int64) {
	i := sort.Search(len(c), func(i int) bool { return c[i].Epoch > epoch })
	if i == 0 {
		return -1, -1
	}
	if i < len(c) {
		end = c[i].Start
	}
	return c[i-1].Epoch, end
}

// maxEpochs limits the number of epochs per log. Beyond that, the oldest are removed.
const maxEpochs = 1000

// encode returns each epoch and its start offset as delta-encoded uvarints.
func (c epochCache) encode() (b []byte) {
	last := epochStart{}
	for _, e := range c {
		b = binary.AppendUvarint(b, uint64(e.Epoch-last.Epoch))
		b = binary.AppendUvarint(b, uint64(e.Start-last.Start))
		last = e
	}
	return b
}

func decodeEpochs(b []byte) (c epochCache, err error) {
	last := epochStart{}
	for len(b) > 0 {
		epoch, n := binary.Uvarint(b)
		start, m := binary.Uvarint(b[max(n, 0):])
		if n <= 0 || m <= 0 || len(c) >= maxEpochs {
			return nil, errors.New("snapshot: malformed leader epochs")
		}
		last = epochStart{last.Epoch + int32(epoch), last.Start + int64(start)}
		c = append(c, last)
		b = b[n+m:]
	}
	return c, nil
}
