package record

import "cistern/gossip/metadata"

// Unstored is a retained message that its partition rejected because the disk is full. It still becomes its topic's value.
type Unstored struct {
	Message *Message // at QoS 0 and without a partition, since there is no record to reread
	// Partition is where the record would have been, and Before is the offset that it would have had.
	Partition metadata.PartitionID
	Before    int64
}
