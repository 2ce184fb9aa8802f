package controller

import (
	"hash/fnv"
	"strconv"

	"cistern/gossip/metadata"
)

// Replicas are placed by rendezvous hashing. Each gateway has a score for each partition, and the
// best scores win. When a gateway joins, it takes over its fair share and no other replica moves. When a
// gateway leaves, only its own replicas move.

// score is the score of a gateway for a partition.
type score struct {
	hash uint64
	id   metadata.NodeID
}

func scoreFor(id metadata.PartitionID, m *metadata.Member) score {
	h := fnv.New64a()
	h.Write([]byte(id.Stream))
	h.Write([]byte{0})
	h.Write(strconv.AppendInt(nil, int64(id.Partition), 10))
	h.Write([]byte{0})
	h.Write([]byte(m.Name))
	return score{hash: mix(h.Sum64()), id: m.ID}
}

// beats reports whether s is a better score than b.
func (s score) beats(b score) bool {
	return s.hash > b.hash || (s.hash == b.hash && s.id < b.id)
}

// mix is the finalizer of SplitMix64. It is needed because FNV's upper bits are nearly
// equal for names that differ only in their last letter.
func mix(h uint64) uint64 {
	h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
	h = (h ^ h>>27) * 0x94d049bb133111eb
	return h ^ h>>31
}
