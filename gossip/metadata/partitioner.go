package metadata

import "hash/fnv"

// PartitionFor maps a key to one of n partitions: murmur2(key) mod n. This is the default partitioner of
// Kafka's Java client, so a key lands in the same partition as it would from a Kafka producer.
//
// Source: org.apache.kafka.common.utils.Utils.murmur2, BuiltInPartitioner.
func PartitionFor(key []byte, n int32) int32 {
	if n <= 1 {
		return 0
	}
	return int32(murmur2(key)&0x7fffffff) % n
}

// groupStep is coprime to common partition counts.
const groupStep = 1387

// FirstTarget returns the upstream partition number for partition 0 of a site's stream, given that many sites
// may share one topic. The stream's other partitions follow consecutively. The actual partition is this
// number modulo the topic's partition count.
//
// This spreads the sites across the topic. Sites whose names differ only in a number, like plant-07 and
// plant-08, get consecutive ranges. If the topic has as many partitions as the stream, each partition keeps
// its own number.
func FirstTarget(site string, partitions int32) int64 {
	letters := fnv.New32a()
	before := uint32(0) // before covers all digit groups except the last
	last := uint32(0)
	inGroup := false
	for _, c := range []byte(site) {
		isDigit := '0' <= c && c <= '9'
		switch {
		case !isDigit:
			letters.Write([]byte{c})
		case !inGroup:
			before = (before + last) * groupStep
			last = uint32(c - '0')
		default:
			last = 10*last + uint32(c-'0')
		}
		inGroup = isDigit
	}
	return int64(letters.Sum32()+before+last) * int64(partitions)
}

func murmur2(data []byte) uint32 {
	const (
		seed uint32 = 0x9747b28c
		m    uint32 = 0x5bd1e995
		r           = 24
	)
	h := seed ^ uint32(len(data))
	for len(data) >= 4 {
		k := uint32(data[0]) | uint32(data[1])<<8 | uint32(data[2])<<16 | uint32(data[3])<<24
		k *= m
		k ^= k >> r
		k *= m
		h = h*m ^ k
		data = data[4:]
	}
	switch len(data) {
	case 3:
		h ^= uint32(data[2]) << 16
		fallthrough
	case 2:
		h ^= uint32(data[1]) << 8
		fallthrough
	case 1:
		h ^= uint32(data[0])
		h *= m
	}
	h ^= h >> 13
	h *= m
	return h ^ h>>15
}
