package broker

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/kafka"
	"cistern/gossip/metadata"
)

// epochTimeout is the timeout for forwarding an OffsetForLeaderEpoch request to the leaders.
const epochTimeout = 10 * time.Second

// maxLeaderRequests limits the number of concurrent requests forwarded to other leaders. Each one uses a connection
// on the leader.
const maxLeaderRequests = 32

// offsetForLeaderEpoch responds with the end offsets of leader epochs. A client uses them to detect that an
// unclean election truncated records that it had already read (KIP-320).
func (s *Server) offsetForLeaderEpoch(ctx context.Context, c *client, req *kmsg.OffsetForLeaderEpochRequest, respond func(kmsg.Response)) {
	c.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, epochTimeout)
		defer cancel()
		image := s.cfg.Image()
		resp := req.ResponseKind().(*kmsg.OffsetForLeaderEpochResponse)
		for i := range req.Topics {
			t := kmsg.OffsetForLeaderEpochResponseTopic{Topic: req.Topics[i].Topic}
			for _, q := range req.Topics[i].Partitions {
				id := metadata.PartitionID{Stream: t.Topic, Partition: q.Partition}
				t.Partitions = append(t.Partitions, s.endOfEpoch(ctx, c, image, id, &q))
			}
			resp.Topics = append(resp.Topics, t)
		}
		respond(resp)
	})
}

// endOfEpoch uses the local replica if it is in sync, and otherwise forwards the request to the leader. The
// local high watermark is no substitute, because it may be below the client's position.
func (s *Server) endOfEpoch(ctx context.Context, c *client, image *metadata.Image, id metadata.PartitionID, q *kmsg.OffsetForLeaderEpochRequestTopicPartition) kmsg.OffsetForLeaderEpochResponseTopicPartition {
	p := kmsg.NewOffsetForLeaderEpochResponseTopicPartition()
	p.Partition = q.Partition
	if p.ErrorCode = checkEpoch(image, id, q.CurrentLeaderEpoch); p.ErrorCode != 0 {
		return p
	}
	log, code := s.openLog(c, id)
	if code == kerr.TopicAuthorizationFailed.Code {
		p.ErrorCode = code
		return p
	}
	if code == 0 {
		var ok bool
		if p.LeaderEpoch, p.EndOffset, ok = log.EndOffsetForEpoch(q.LeaderEpoch); ok {
			return p
		}
	}
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.Version = 4
	req.Topics = append(req.Topics, kmsg.OffsetForLeaderEpochRequestTopic{Topic: id.Stream, Partitions: []kmsg.OffsetForLeaderEpochRequestTopicPartition{*q}})
	resp, _ := s.forwardToLeader(ctx, c, image, id, req).(*kmsg.OffsetForLeaderEpochResponse)
	if resp != nil && len(resp.Topics) == 1 && len(resp.Topics[0].Partitions) == 1 {
		return resp.Topics[0].Partitions[0]
	}
	p.ErrorCode = kerr.NotLeaderForPartition.Code
	p.LeaderEpoch = -1
	p.EndOffset = -1
	return p
}

// forwardToLeader forwards a request to a partition's leader. It returns nil if the leader does not respond or is
// this gateway.
func (s *Server) forwardToLeader(ctx context.Context, c *client, image *metadata.Image, id metadata.PartitionID, req kmsg.Request) kmsg.Response {
	leader, ok := image.Members[image.Partition(id).Leader]
	if !ok || c.fromPeer || leader.ID == s.cfg.Self() {
		return nil
	}
	slot, err := s.leaderRequests.Acquire(ctx, s.principalFor(c), 1, nil)
	if err != nil {
		return nil
	}
	defer slot.Release()
	conn, err := s.dial(ctx, leader, kafka.Config{})
	if err != nil {
		return nil
	}
	defer conn.Close()
	resp, err := conn.Do(ctx, req)
	if err != nil {
		return nil
	}
	return resp
}
