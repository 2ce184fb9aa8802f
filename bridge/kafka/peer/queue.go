package peer

import (
	"cistern/gossip/metadata"
	"cistern/segstore/replica"
)

// queue holds the batches waiting to be sent to one gateway, in one FIFO per partition.
type queue struct {
	byPartition map[metadata.PartitionID][]*replica.Append
	turns       []metadata.PartitionID // partitions that have batches, in the order they will be served
	count       int                    // total number of batches
	bytes       int                    // total size of the batches
}

// add appends a to its partition's FIFO. It returns false if the queue is full.
func (q *queue) add(a *replica.Append) bool {
	if q.count >= MaxQueue || (q.count > 0 && q.bytes+len(a.Batch) > MaxQueueBytes) {
		return false
	}
	if q.byPartition == nil {
		q.byPartition = map[metadata.PartitionID][]*replica.Append{}
	}
	before := q.byPartition[a.Partition]
	if len(before) == 0 {
		q.turns = append(q.turns, a.Partition)
	}
	q.byPartition[a.Partition] = append(before, a)
	q.count++
	q.bytes += len(a.Batch)
	return true
}

// take moves the batches for the next request to dst. It takes at most one per partition, all with the same
// acks, and stays within the request limits. A partition that is skipped, because its batch does not fit or
// canSend returns false, goes first next time.
func (q *queue) take(dst []*replica.Append, canSend func(metadata.PartitionID) bool) []*replica.Append {
	var skipped, again []metadata.PartitionID
	bytes := 0
	fits := func(a *replica.Append) bool {
		if len(dst) == 0 {
			return true
		}
		sameAcks := requestAcks(a.Acks) == requestAcks(dst[0].Acks)
		return sameAcks && len(dst) < MaxProducePartitions && bytes+len(a.Batch) <= ProduceRequestBytes
	}
	for _, p := range q.turns {
		list := q.byPartition[p]
		head := list[0]
		if !fits(head) || !canSend(p) {
			skipped = append(skipped, p)
			continue
		}
		dst = append(dst, head)
		bytes += len(head.Batch)
		q.count--
		list[0] = nil
		if list = list[1:]; len(list) > 0 {
			q.byPartition[p] = list
			again = append(again, p)
		} else {
			delete(q.byPartition, p)
		}
	}
	q.bytes -= bytes
	q.turns = append(skipped, again...)
	return dst
}

// removeAll empties the queue and returns its batches, in order per partition.
func (q *queue) removeAll() []*replica.Append {
	var all []*replica.Append
	for _, p := range q.turns {
		all = append(all, q.byPartition[p]...)
	}
	*q = queue{}
	return all
}

// requestAcks returns the acks value to send. AcksNone becomes AcksLeader (see the package comment).
func requestAcks(a metadata.Acks) metadata.Acks {
	if a == metadata.AcksNone {
		return metadata.AcksLeader
	}
	return a
}
