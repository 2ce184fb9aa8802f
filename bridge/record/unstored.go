package record

import "cistern/gossip/metadata"

// Unstored is a message that its partition rejected because the disk is full. Connected subscribers still
// receive it, in order with the partition's records.
type Unstored struct {
	Message *Message // at QoS 0 and without a partition, since there is no record to reread
	// Partition is where the record would have been, and Before is the offset that it would have had.
	Partition metadata.PartitionID
	Before    int64
	// MayBeStored means that the record had already been sent to its leader. If it is stuck there because the
	// followers are full, it will be committed once they have space again, possibly days later.
	MayBeStored bool
}
