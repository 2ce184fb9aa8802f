package broker

import (
	"math"
	"math/rand/v2"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/metadata"
)

// fetchSession remembers the partitions that a client is fetching, so that it need not list them in every
// request (KIP-227). A connection has at most one session, which lasts only as long as the connection, so
// other clients can never evict it.
type fetchSession struct {
	id         int32 // 0 if there is no session
	epoch      int32 // expected epoch of the next request
	partitions map[metadata.PartitionID]*fetchPartition
	order      []*fetchPartition // most recently served last, so that no partition starves
}

// Session epochs that mark a full Fetch request.
const (
	epochNone  = -1 // don't use a session
	epochFirst = 0  // start a new session
)

// fetchPartition is a partition in a Fetch request.
type fetchPartition struct {
	id       metadata.PartitionID
	offset   int64
	epoch    int32 // leader epoch according to the client, or -1 if unknown
	maxBytes int

	// What the session's previous response contained.
	sentStart, sentHighWatermark int64 // -1 forces the partition into the next response
	gotRecords                   bool
}

// update applies req to the session and returns the partitions to fetch. code is the top-level error code.
func (f *fetchSession) update(req *kmsg.FetchRequest) (partitions []*fetchPartition, code int16) {
	switch {
	case req.SessionEpoch == epochNone || req.SessionEpoch == epochFirst:
		*f = fetchSession{partitions: map[metadata.PartitionID]*fetchPartition{}}
	case f.id == 0 || req.SessionID != f.id:
		return nil, kerr.FetchSessionIDNotFound.Code
	case req.SessionEpoch != f.epoch:
		return nil, kerr.InvalidFetchSessionEpoch.Code
	}
	f.forget(req.ForgottenTopics)
	for i := range req.Topics {
		t := &req.Topics[i]
		for j := range t.Partitions {
			f.put(t.Topic, &t.Partitions[j])
		}
	}
	if len(f.order) > maxFetchPartitions {
		*f = fetchSession{}
		return nil, kerr.FetchSessionIDNotFound.Code
	}
	partitions = f.order
	switch req.SessionEpoch {
	case epochNone:
		*f = fetchSession{}
	case epochFirst:
		f.id = 1 + rand.Int32N(math.MaxInt32)
		f.epoch = 1
	case math.MaxInt32:
		f.epoch = 1
	default:
		f.epoch++
	}
	return partitions, 0
}

func (f *fetchSession) put(topic string, r *kmsg.FetchRequestTopicPartition) {
	id := metadata.PartitionID{Stream: topic, Partition: r.Partition}
	p := f.partitions[id]
	if p == nil {
		p = &fetchPartition{id: id, sentStart: -1, sentHighWatermark: -1}
		f.partitions[id] = p
		f.order = append(f.order, p)
	}
	p.offset = r.FetchOffset
	p.epoch = r.CurrentLeaderEpoch
	p.maxBytes = int(r.PartitionMaxBytes)
}

func (f *fetchSession) forget(topics []kmsg.FetchRequestForgottenTopic) {
	if len(topics) == 0 {
		return
	}
	for _, t := range topics {
		for _, n := range t.Partitions {
			delete(f.partitions, metadata.PartitionID{Stream: t.Topic, Partition: n})
		}
	}
	f.order = slices.DeleteFunc(f.order, func(p *fetchPartition) bool { return f.partitions[p.id] == nil })
}

// rotate moves the partitions that were just served to the back.
func (f *fetchSession) rotate() {
	slices.SortStableFunc(f.order, func(a, b *fetchPartition) int {
		switch {
		case a.gotRecords == b.gotRecords:
			return 0
		case a.gotRecords:
			return 1
		}
		return -1
	})
}
