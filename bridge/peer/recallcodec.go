package peer

import (
	"fmt"

	"cistern/bridge/kafka/errcode"
	"cistern/gossip/metadata"
	"cistern/segstore/replica"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// consumer is the replica id in a Fetch that is not a follower's. Any replica answers (KIP-392).
const consumer = -1

// isRecall reports whether a Fetch comes from Peers.Recall.
func isRecall(req *kmsg.FetchRequest) bool {
	return req.ReplicaID == consumer && req.ReplicaState.ID == consumer && !isRead(req)
}

func encodeRecallRequest(r *replica.RecallRequest) *kmsg.FetchRequest {
	req := kmsg.NewPtrFetchRequest() // its replica id is consumer by default
	req.MinBytes = 1
	req.MaxBytes = int32(max(0, min(r.MaxBytes, FetchBytesMax)))
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition, p.FetchOffset, p.PartitionMaxBytes = r.Partition.Partition, r.Offset, req.MaxBytes
	addToRequest(req, r.Partition.Stream, p)
	return req
}

// serveRecall answers a Fetch for lost records, within the size limits of the request.
func serveRecall(s replica.Service, req *kmsg.FetchRequest) *kmsg.FetchResponse {
	resp := kmsg.NewPtrFetchResponse()
	left := int(max(0, min(req.MaxBytes, FetchBytesMax)))
	for i := range req.Topics {
		t := kmsg.FetchResponseTopic{Topic: req.Topics[i].Topic}
		for j := range req.Topics[i].Partitions {
			p := &req.Topics[i].Partitions[j]
			if left <= 0 {
				break // the other gateway will request the remaining partitions again
			}
			a := s.Recall(&replica.RecallRequest{Partition: metadata.PartitionID{Stream: t.Topic, Partition: p.Partition},
				Offset: p.FetchOffset, MaxBytes: min(left, int(max(0, p.PartitionMaxBytes)))})
			left -= len(a.Records)
			t.Partitions = append(t.Partitions, encodeRecalledPartition(p.Partition, a))
		}
		resp.Topics = append(resp.Topics, t)
	}
	return resp
}

func encodeRecalledPartition(partition int32, a *replica.RecallAnswer) kmsg.FetchResponseTopicPartition {
	p := kmsg.NewFetchResponseTopicPartition()
	p.Partition, p.ErrorCode, p.RecordBatches = partition, errcode.Of(a.Err), a.Records
	setOffset(&p.UnknownTags, resumeTag, a.Resume)
	return p
}

// decodeRecallAnswer returns the answer for a partition. If there is none, the error shows that the
// gateway may still have the records.
func decodeRecallAnswer(resp *kmsg.FetchResponse, id metadata.PartitionID, gateway string) *replica.RecallAnswer {
	for p, x := range answerPartitions(resp) {
		if p == id {
			return &replica.RecallAnswer{Err: errorOf(x.ErrorCode, gateway, nil), Records: x.RecordBatches, Resume: offsetOf(&x.UnknownTags, resumeTag)}
		}
	}
	return &replica.RecallAnswer{Err: fmt.Errorf("gateway %s sent no answer for %s", gateway, id)}
}
