package controller

import (
	"hash/fnv"
	"math/bits"
	"strconv"

	"cistern/gossip/metadata"
)

// Replicas are placed by weighted rendezvous hashing. Each gateway has a score for each partition, and the
// best scores win. When a gateway joins, it takes over its fair share and no other replica moves. When a
// gateway leaves, only its own replicas move.
//
// The score is -ln(u)/weight, where u is a hash scaled to a fraction, and the smallest score is best. All
// gateways must compute the same result, but floating-point logarithms differ in the last bit between
// architectures, so the logarithm is computed with integers.

// score is the score of a gateway for a partition.
type score struct {
	distance uint64 // -log2(u), with 32 fractional bits
	weight   uint64
	id       metadata.NodeID
}

func scoreFor(id metadata.PartitionID, m *metadata.Member) score {
	h := fnv.New64a()
	h.Write([]byte(id.Stream))
	h.Write([]byte{0})
	h.Write(strconv.AppendInt(nil, int64(id.Partition), 10))
	h.Write([]byte{0})
	h.Write([]byte(m.Name))
	return score{distance: distance(mix(h.Sum64())), weight: weight(m), id: m.ID}
}

// beats reports whether s is a better score than b. It compares distance/weight by cross-multiplying:
// distance has at most 39 bits and weight at most 10, so the products can't overflow.
func (s score) beats(b score) bool {
	x, y := s.distance*b.weight, b.distance*s.weight
	return x < y || x == y && s.id < b.id
}

func weight(m *metadata.Member) uint64 { return uint64(min(max(m.Weight, 1), MaxWeight)) }

// mix is the finalizer of SplitMix64. It is needed because FNV's upper bits are nearly
// equal for names that differ only in their last letter.
func mix(h uint64) uint64 {
	h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
	h = (h ^ h>>27) * 0x94d049bb133111eb
	return h ^ h>>31
}

// distance returns 64 - log2(h) as a fixed-point number with 32 fractional bits. This is
// -log2(u) for u = h / 2^64. It is never 0.
func distance(h uint64) uint64 {
	h |= 1
	zeros := bits.LeadingZeros64(h)
	m := h << zeros // 1 <= m < 2, with 63 fractional bits
	log := uint64(63 - zeros)
	for range 32 {
		// Squaring m doubles its logarithm. The next bit is 1 if m has reached 2.
		hi, lo := bits.Mul64(m, m)
		log <<= 1
		if hi>>63 == 1 {
			log, m = log|1, hi
		} else {
			m = hi<<1 | lo>>63
		}
	}
	return 64<<32 - log
}
