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

// permissions returns the rights of the client's user, or nil if it may use every topic.
func (c *client) permissions() auth.Permissions { return c.login.who.Load().permissions }

// mayCreate reports whether the client may create streams.
func (s *Server) mayCreate(c *client) bool {
	permissions := c.permissions()
	return permissions == nil || permissions.MayPublishAll("#")
}

// readable has the streams for which mayRead was called within the last second.
type readable struct {
	mu          sync.Mutex
	since       time.Time
	permissions auth.Permissions
	streams     map[string]bool
}

// permissionsAge is the time after which a client's right to a stream is checked again.
const permissionsAge = time.Second

// mayRead reports whether the client may read a stream. It may be called from any goroutine.
func (s *Server) mayRead(c *client, stream string) bool {
	if metadata.IsReserved(stream) {
		return false
	}
	permissions := c.permissions()
	if permissions == nil {
		return true
	}
	r := &c.readable
	r.mu.Lock()
	defer r.mu.Unlock()
	if now := time.Now(); now.Sub(r.since) > permissionsAge || r.permissions != permissions || len(r.streams) > metadata.MaxStreams {
		r.since, r.permissions, r.streams = now, permissions, map[string]bool{}
	}
	may, known := r.streams[stream]
	if !known {
		may = mayReceiveRouted(permissions, s.cfg.Routes(), stream)
		r.streams[stream] = may
	}
	return may
}

// mayReceiveRouted reports whether rights include each topic that the routes send to a stream.
func mayReceiveRouted(permissions auth.Permissions, routes []record.Route, stream string) bool {
	if metadata.IsDownlink(stream) { // their records may be about any topic
		return permissions.MayReceiveAll("#")
	}
	var earlier []string // filters of topics that go to other streams
	routed := false
	for _, r := range routes {
		if r.Stream != stream {
			earlier = append(earlier, r.Filter)
			continue
		}
		routed = true
		if !permissions.MayReceiveAll(r.Filter, earlier...) {
			return false
		}
	}
	return routed || permissions.MayReceiveAll("#") // without a route, all records come from Kafka clients
}

// MayReadMore reports whether a user may read a stream that another user may not. "" stands for clients without a user.
// It implements group.Config.MayReadMore.
func (s *Server) MayReadMore(user, other string) bool {
	if s.cfg.Access == nil {
		return false
	}
	own, others, routes := s.cfg.Access.Permissions(user, ""), s.cfg.Access.Permissions(other, ""), s.cfg.Routes()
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
	var rejected []kmsg.OffsetCommitResponseTopic
	for i := range req.Topics {
		t := &req.Topics[i]
		response := kmsg.OffsetCommitResponseTopic{Topic: t.Topic}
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
			response.Partitions = append(response.Partitions, p)
			return true
		})
		if len(response.Partitions) > 0 {
			rejected = append(rejected, response)
		}
	}
	if len(rejected) == 0 {
		return respond
	}
	return func(r kmsg.Response) {
		if resp, ok := r.(*kmsg.OffsetCommitResponse); ok {
			for _, t := range rejected {
				addCommitErrors(resp, t)
			}
		}
		respond(r)
	}
}

// addCommitErrors adds partitions to a response, which lists each topic once.
func addCommitErrors(resp *kmsg.OffsetCommitResponse, rejected kmsg.OffsetCommitResponseTopic) {
	for i := range resp.Topics {
		if t := &resp.Topics[i]; t.Topic == rejected.Topic {
			t.Partitions = append(t.Partitions, rejected.Partitions...)
			return
		}
	}
	resp.Topics = append(resp.Topics, rejected)
}
