package peer

import (
	"cistern/gossip/metadata"
	"cistern/segstore/replica"
)

// queue has the batches that wait for one gateway: a FIFO for each partition.
type queue struct {
	waiting map[metadata.PartitionID][]*replica.Append
	turns   []metadata.PartitionID // partitions in waiting, the next one first
	count   int                    // of all batches
	bytes   int                    // size of all batches
}

// add appends a to its partition. It returns false if there is no room.
func (q *queue) add(a *replica.Append) bool {
	if q.count >= MaxQueue || q.count > 0 && q.bytes+len(a.Batch) > MaxQueueBytes {
		return false
	}
	if q.waiting == nil {
		q.waiting = map[metadata.PartitionID][]*replica.Append{}
	}
	before := q.waiting[a.Partition]
	if len(before) == 0 {
		q.turns = append(q.turns, a.Partition)
	}
	q.waiting[a.Partition] = append(before, a)
	q.count++
	q.bytes += len(a.Batch)
	return true
}

// take moves the batches of the next request to dst: at most one of each partition, all with the
// same acks, within the limits of a request. Partitions whose batch does not fit are first in the
// next request, and so are those for which hasRoom is false.
func (q *queue) take(dst []*replica.Append, hasRoom func(metadata.PartitionID) bool) []*replica.Append {
	var skipped, again []metadata.PartitionID
	bytes := 0
	fits := func(a *replica.Append) bool {
		return len(dst) == 0 || len(dst) < MaxProducePartitions &&
			requestAcks(a.Acks) == requestAcks(dst[0].Acks) && bytes+len(a.Batch) <= ProduceRequestBytes
	}
	for _, p := range q.turns {
		list := q.waiting[p]
		head := list[0]
		if !fits(head) || !hasRoom(p) {
			skipped = append(skipped, p)
			continue
		}
		dst = append(dst, head)
		bytes += len(head.Batch)
		q.count--
		list[0] = nil
		if list = list[1:]; len(list) > 0 {
			q.waiting[p] = list
			again = append(again, p)
		} else {
			delete(q.waiting, p)
		}
	}
	q.bytes -= bytes
	q.turns = append(skipped, again...)
	return dst
}

// removeAll empties the queue and returns its batches, in order for each partition.
func (q *queue) removeAll() []*replica.Append {
	var all []*replica.Append
	for _, p := range q.turns {
		all = append(all, q.waiting[p]...)
	}
	*q = queue{}
	return all
}

// requestAcks returns the acks to send. AcksNone becomes AcksLeader, see the package comment.
func requestAcks(a metadata.Acks) metadata.Acks {
	if a == metadata.AcksNone {
		return metadata.AcksLeader
	}
	return a
}
