package record

import "cistern/gossip/metadata"

// Unstored is a message that its partition has rejected because the disk is full. Connected subscribers get it all the same,
// in its place among the partition's records.
type Unstored struct {
	Message *Message // at QoS 0, and without a partition, since there is no record to read again
	// Partition is where the record would have been, and Before is the offset that it would have had.
	Partition metadata.PartitionID
	Before    int64
	// MayBeStored means that the record had already been sent to its leader. If it is stuck there behind full followers, it is
	// committed when they have room again, perhaps days later.
	MayBeStored bool
}
