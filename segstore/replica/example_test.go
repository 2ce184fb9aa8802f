package replica_test

import (
	"fmt"
	"log"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
)

// offsetLog is a [replica.Log] that only tracks its end offset. All its records are synced and belong to
// leader epoch 0.
type offsetLog struct{ end int64 }

func (l *offsetLog) StartOffset() int64    { return 0 }
func (l *offsetLog) EndOffset() int64      { return l.end }
func (l *offsetLog) UnsyncedOffset() int64 { return l.end }

func (l *offsetLog) LastEpoch() int32 {
	if l.end == 0 {
		return -1
	}
	return 0
}

func (l *offsetLog) EndOffsetForEpoch(int32) (int32, int64) {
	if l.end == 0 {
		return -1, -1
	}
	return 0, l.end
}

// This example steps a leader through the commit of one batch. In a gateway, a [replica.Manager] makes these calls.
func Example() {
	const (
		leaderID, followerID metadata.NodeID = 1, 2

		incarnation = 1 // for both gateways
		minInsync   = 2
		now         = 0
	)
	id := metadata.PartitionID{Stream: "sensors"}
	leaderLog := &offsetLog{}
	leader := replica.NewPartition(id, leaderLog, 0, replica.Options{Self: leaderID})
	leader.Registered(incarnation)

	// The controller makes this gateway the leader, with one in-sync follower.
	both := []metadata.NodeID{leaderID, followerID}
	state := &metadata.PartitionState{Replicas: both, ISR: both, Leader: leaderID}
	leader.ApplyImage(now, state, func(metadata.NodeID) uint64 { return incarnation }, minInsync)
	fmt.Println("role:", leader.Role())

	// The leader appends three records. They are not committed until the follower has them too.
	header := &batch.Header{LastOffsetDelta: 2, Producer: batch.NoProducer}
	if _, err := leader.Admit(header, 0, metadata.AcksAll); err != nil {
		log.Fatal(err)
	}
	leaderLog.end = 3
	fmt.Println("synced on the leader: high watermark", leader.Synced(now).HighWatermark)

	// Each fetch request acknowledges the records below its offset.
	for _, request := range []replica.FetchPartition{
		{Partition: id, Offset: 0, LastEpoch: -1},
		{Partition: id, Offset: 3, LastEpoch: 0},
	} {
		response, _, _ := leader.Fetch(now, followerID, incarnation, &request)
		fmt.Printf("fetch from offset %d: high watermark %d\n", request.Offset, response.HighWatermark)
	}
	// Output:
	// role: leader
	// synced on the leader: high watermark 0
	// fetch from offset 0: high watermark 0
	// fetch from offset 3: high watermark 3
}
