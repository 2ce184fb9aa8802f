package broker

import (
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/auth"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// The access rules are about MQTT topics, and a stream has the records of many. A client may read a stream if it may
// receive each topic that a route sends there. Topics that an earlier route sends to another stream don't count.
// A client may write a topic into the stream of its route, and into each stream to whose name it may publish.
// A client may create streams if it may publish to every topic.
//
// Metadata also describes streams that the client may not read, if it names them: producers need that.

// Rights of Kafka clients, as topics in the access rules. The filter # does not grant them. Only access rules do.
const (
	mirrorTopic = "$kafka/mirror" // write: copy records with the headers that gateways have set
	groupsTopic = "$kafka/groups" // read: see the consumer groups of all users; write: change and delete them
)

// rights returns the rights of the client's user, or nil if it may use every topic.
func (c *client) rights() auth.Rights { return c.login.who.Load().rights }

// mayCreate reports whether the client may create streams.
func (s *Server) mayCreate(c *client) bool {
	rights := c.rights()
	return rights == nil || rights.MayPublishAll("#")
}

// readable has the streams for which mayRead was called within the last second.
type readable struct {
	mu      sync.Mutex
	since   time.Time
	rights  auth.Rights
	streams map[string]bool
}

// rightsAge is the time after which a client's right to a stream is checked again.
const rightsAge = time.Second

// mayRead reports whether the client may read a stream. It may be called from any goroutine.
func (s *Server) mayRead(c *client, stream string) bool {
	if metadata.IsReserved(stream) {
		return false
	}
	rights := c.rights()
	if rights == nil {
		return true
	}
	r := &c.readable
	r.mu.Lock()
	defer r.mu.Unlock()
	if now := time.Now(); now.Sub(r.since) > rightsAge || r.rights != rights || len(r.streams) > metadata.StreamsMax {
		r.since, r.rights, r.streams = now, rights, map[string]bool{}
	}
	may, known := r.streams[stream]
	if !known {
		may = mayReceiveRouted(rights, s.cfg.Routes(), stream)
		r.streams[stream] = may
	}
	return may
}

// mayReceiveRouted reports whether rights include each topic that the routes send to a stream.
func mayReceiveRouted(rights auth.Rights, routes []record.Route, stream string) bool {
	if metadata.IsDownlink(stream) { // their records may be about any topic
		return rights.MayReceiveAll("#")
	}
	var earlier []string // filters of topics that go to other streams
	isRouted := false
	for _, r := range routes {
		if r.Stream != stream {
			earlier = append(earlier, r.Filter)
			continue
		}
		isRouted = true
		if !rights.MayReceiveAll(r.Filter, earlier...) {
			return false
		}
	}
	return isRouted || rights.MayReceiveAll("#") // without a route, all records come from Kafka clients
}

// MayReadMore reports whether a user may read a stream that another user may not. "" stands for clients without a user.
// It implements group.Config.MayReadMore.
func (s *Server) MayReadMore(user, other string) bool {
	if s.cfg.Access == nil {
		return false
	}
	own, others, routes := s.cfg.Access.Rights(user, ""), s.cfg.Access.Rights(other, ""), s.cfg.Routes()
	for name := range s.cfg.Image().Streams {
		if !metadata.IsReserved(name) && mayReceiveRouted(own, routes, name) && !mayReceiveRouted(others, routes, name) {
			return true
		}
	}
	return false
}

// filterCommit removes the partitions from a commit of offsets that do not exist or that the client may not read. It returns
// a respond that adds their errors to the answer.
func (s *Server) filterCommit(c *client, req *kmsg.OffsetCommitRequest, respond func(kmsg.Response)) func(kmsg.Response) {
	image := s.cfg.Image()
	var refused []kmsg.OffsetCommitResponseTopic
	for i := range req.Topics {
		t := &req.Topics[i]
		answer := kmsg.OffsetCommitResponseTopic{Topic: t.Topic}
		mayRead := s.mayRead(c, t.Topic)
		t.Partitions = slices.DeleteFunc(t.Partitions, func(q kmsg.OffsetCommitRequestTopicPartition) bool {
			p := kmsg.OffsetCommitResponseTopicPartition{Partition: q.Partition}
			switch {
			case !mayRead:
				p.ErrorCode = kerr.TopicAuthorizationFailed.Code
			case image.Partition(metadata.PartitionID{Stream: t.Topic, Partition: q.Partition}) == nil:
				p.ErrorCode = kerr.UnknownTopicOrPartition.Code
			default:
				return false
			}
			answer.Partitions = append(answer.Partitions, p)
			return true
		})
		if len(answer.Partitions) > 0 {
			refused = append(refused, answer)
		}
	}
	if len(refused) == 0 {
		return respond
	}
	return func(r kmsg.Response) {
		if resp, ok := r.(*kmsg.OffsetCommitResponse); ok {
			for _, t := range refused {
				addCommitErrors(resp, t)
			}
		}
		respond(r)
	}
}

// addCommitErrors adds partitions to a response, which lists each topic once.
func addCommitErrors(resp *kmsg.OffsetCommitResponse, refused kmsg.OffsetCommitResponseTopic) {
	for i := range resp.Topics {
		if t := &resp.Topics[i]; t.Topic == refused.Topic {
			t.Partitions = append(t.Partitions, refused.Partitions...)
			return
		}
	}
	resp.Topics = append(resp.Topics, refused)
}
