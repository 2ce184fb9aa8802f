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

// The ACL is written in terms of MQTT topics, but a stream holds records from many topics. It applies to
// Kafka clients as follows:
//   - A client may read a stream if it may receive every topic that is routed there. Topics that an earlier
//     route sends to another stream don't count.
//   - A client may write a topic to the stream that it is routed to, and to any stream whose name it may
//     publish to.
//   - A client may create streams if it may publish to every topic.
//
// Metadata also describes streams that the client may not read if it asks for them by name, because producers
// need that.

// groupsTopic is a pseudo-topic in the ACL, like [auth.MirrorTopic]. Read permission lets a client see every
// user's consumer groups, and write permission lets it modify and delete them.
const groupsTopic = "$kafka/groups"

// permissions returns the permissions of the client's user, or nil if it is unrestricted at the moment.
func (c *client) permissions() auth.Permissions {
	if p := c.auth.identity.Load().permissions; p != nil && !p.IsUnrestricted() {
		return p
	}
	return nil
}

// mayCreate reports whether the client may create streams.
func (s *Server) mayCreate(c *client) bool {
	permissions := c.permissions()
	return permissions == nil || permissions.MayPublishAll("#")
}

// readCache caches the results of mayRead for one second.
type readCache struct {
	mu          sync.Mutex
	since       time.Time
	permissions auth.Permissions
	streams     map[string]bool
}

// readCacheTTL is how long a client's read permission for a stream is cached.
const readCacheTTL = time.Second

// mayRead reports whether the client may read a stream. It is safe for concurrent use.
func (s *Server) mayRead(c *client, stream string) bool {
	if metadata.IsReserved(stream) {
		return false
	}
	permissions := c.permissions()
	if permissions == nil {
		return true
	}
	r := &c.readCache
	r.mu.Lock()
	defer r.mu.Unlock()
	if now := time.Now(); now.Sub(r.since) > readCacheTTL || r.permissions != permissions || len(r.streams) > metadata.MaxStreams {
		r.since = now
		r.permissions = permissions
		r.streams = map[string]bool{}
	}
	allowed, known := r.streams[stream]
	if !known {
		allowed = mayReceiveRouted(permissions, s.cfg.Routes(), stream)
		r.streams[stream] = allowed
	}
	return allowed
}

// mayReceiveRouted reports whether permissions cover every topic that is routed to stream.
func mayReceiveRouted(permissions auth.Permissions, routes []record.Route, stream string) bool {
	if metadata.IsDownlink(stream) { // downlink records can have any topic
		return permissions.MayReceiveAll("#")
	}
	var earlier []string // filters for topics that are routed to other streams
	routed := false
	for _, r := range routes {
		if slices.Contains(earlier, "#") { // a later route gets no messages, and would except every topic
			break
		}
		if r.Stream != stream {
			earlier = append(earlier, r.Filter)
			continue
		}
		routed = true
		if !permissions.MayReceiveAll(r.Filter, earlier...) {
			return false
		}
	}
	return routed || permissions.MayReceiveAll("#") // without a route, its records can have any topic
}

// MayReadMore reports whether user may read some stream that other may not. An empty name means anonymous
// clients. It implements group.Config.MayReadMore.
func (c *Config) MayReadMore(user, other string) bool {
	if c.Access == nil {
		return false
	}
	own := c.Access.Permissions(user, "")
	others := c.Access.Permissions(other, "")
	routes := c.Routes()
	for name := range c.Image().Streams {
		if !metadata.IsReserved(name) && mayReceiveRouted(own, routes, name) && !mayReceiveRouted(others, routes, name) {
			return true
		}
	}
	return false
}

// filterCommit removes from an OffsetCommit request the partitions that don't exist or that the client may
// not read. It returns a wrapper around respond that adds their errors to the response.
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

// addCommitErrors merges the rejected partitions into resp, so that each topic is listed only once.
func addCommitErrors(resp *kmsg.OffsetCommitResponse, rejected kmsg.OffsetCommitResponseTopic) {
	for i := range resp.Topics {
		if t := &resp.Topics[i]; t.Topic == rejected.Topic {
			t.Partitions = append(t.Partitions, rejected.Partitions...)
			return
		}
	}
	resp.Topics = append(resp.Topics, rejected)
}
