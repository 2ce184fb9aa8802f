package peer

import (
	"time"

	"cistern/bridge/kafka/errcode"
	"cistern/gossip/metadata"
	"cistern/segstore/replica"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// readCommitted is the isolation level in a subscriber's Fetch. A Fetch for lost records has
// another one, see isRecall.
const readCommitted = 1

// isRead reports whether a Fetch comes from Peers.Read.
func isRead(req *kmsg.FetchRequest) bool {
	return req.ReplicaID == consumer && req.IsolationLevel == readCommitted
}

func encodeReadRequest(r *replica.ReadRequest) *kmsg.FetchRequest {
	req := kmsg.NewPtrFetchRequest()
	req.IsolationLevel = readCommitted
	req.MaxWaitMillis = int32(max(0, min(r.MaxWait, FetchWaitMax)).Milliseconds())
	req.ReplicaState.ID, req.SessionID, req.SessionEpoch = int32(r.Node), r.Session.ID, r.Session.Epoch
	req.MinBytes = 1
	req.MaxBytes = int32(max(0, min(r.MaxBytes, FetchBytesMax)))
	for _, f := range r.Partitions {
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition, p.FetchOffset, p.HighWatermark = f.Partition.Partition, f.Offset, f.HighWatermark
		p.PartitionMaxBytes = int32(max(0, min(f.MaxBytes, FetchBytesMax)))
		addToRequest(req, f.Partition.Stream, p)
	}
	return req
}

func decodeReadRequest(req *kmsg.FetchRequest) *replica.ReadRequest {
	r := &replica.ReadRequest{
		Node:     metadata.NodeID(req.ReplicaState.ID),
		Session:  replica.FetchSession{ID: req.SessionID, Epoch: req.SessionEpoch},
		MaxWait:  max(0, min(time.Duration(req.MaxWaitMillis)*time.Millisecond, FetchWaitMax)),
		MaxBytes: int(max(0, min(req.MaxBytes, FetchBytesMax))),
	}
	for id, p := range requestPartitions(req) {
		r.Partitions = append(r.Partitions, replica.ReadFrom{
			Partition: id,
			Offset:    p.FetchOffset, HighWatermark: p.HighWatermark, MaxBytes: int(p.PartitionMaxBytes),
		})
	}
	return r
}

func encodeReadAnswer(a *replica.ReadAnswer) *kmsg.FetchResponse {
	resp := kmsg.NewPtrFetchResponse()
	resp.SessionID = a.SessionID
	for i := range a.Partitions {
		x := &a.Partitions[i]
		p := kmsg.NewFetchResponseTopicPartition()
		p.Partition, p.ErrorCode, p.RecordBatches = x.Partition.Partition, errcode.Of(x.Err), x.Records
		p.HighWatermark, p.LastStableOffset, p.LogStartOffset = x.HighWatermark, x.HighWatermark, x.LogStart
		setOffset(&p.UnknownTags, resumeTag, x.Resume)
		addToAnswer(resp, x.Partition.Stream, p)
	}
	return resp
}

// decodeReadAnswer decodes the answer to a subscriber's Fetch.
func decodeReadAnswer(resp *kmsg.FetchResponse, gateway string) *replica.ReadAnswer {
	a := &replica.ReadAnswer{SessionID: resp.SessionID}
	for id, p := range answerPartitions(resp) {
		a.Partitions = append(a.Partitions, replica.ReadResult{
			Partition: id,
			Err:       errorOf(p.ErrorCode, gateway, nil), LogStart: p.LogStartOffset, HighWatermark: p.HighWatermark,
			Records: p.RecordBatches, Resume: offsetOf(&p.UnknownTags, resumeTag),
		})
	}
	return a
}
