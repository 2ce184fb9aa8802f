package broker

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// describeCluster responds with the gateways that the client can reach.
func (s *Server) describeCluster(_ context.Context, c *client, req *kmsg.DescribeClusterRequest, respond func(kmsg.Response)) {
	image := s.cfg.Image()
	v := s.view(c, image)
	resp := req.ResponseKind().(*kmsg.DescribeClusterResponse)
	resp.ClusterID = image.Site
	resp.ControllerID = int32(v.self)
	for _, m := range v.brokers(image) {
		resp.Brokers = append(resp.Brokers, kmsg.DescribeClusterResponseBroker{NodeID: m.NodeID, Host: m.Host, Port: m.Port, Rack: m.Rack})
	}
	respond(resp)
}

// describeConfigs responds with stream settings. Gateways have no settings that correspond to Kafka's broker
// configs.
func (s *Server) describeConfigs(_ context.Context, c *client, req *kmsg.DescribeConfigsRequest, respond func(kmsg.Response)) {
	image := s.cfg.Image()
	resp := req.ResponseKind().(*kmsg.DescribeConfigsResponse)
	for i := range req.Resources {
		r := describeConfig(image, &req.Resources[i], req.IncludeDocumentation)
		if r.ErrorCode == 0 && r.ResourceType == kmsg.ConfigResourceTypeTopic && !s.mayRead(c, r.ResourceName) {
			r.ErrorCode = kerr.TopicAuthorizationFailed.Code
			r.Configs = nil
		}
		resp.Resources = append(resp.Resources, r)
	}
	respond(resp)
}

func describeConfig(image *metadata.Image, q *kmsg.DescribeConfigsRequestResource, withDocs bool) kmsg.DescribeConfigsResponseResource {
	r := kmsg.DescribeConfigsResponseResource{ResourceType: q.ResourceType, ResourceName: q.ResourceName}
	if q.ResourceType != kmsg.ConfigResourceTypeTopic {
		return r
	}
	stream := image.Streams[q.ResourceName]
	if stream == nil || metadata.IsReserved(q.ResourceName) {
		r.ErrorCode = kerr.UnknownTopicOrPartition.Code
		return r
	}
	config := stream.Config
	if len(stream.Partitions) > 0 {
		config.MinInsync = controller.MinInsync(config, stream.Partitions[0].Settled())
	}
	for _, k := range topicConfigs {
		if q.ConfigNames != nil && !slices.Contains(q.ConfigNames, k.name) {
			continue
		}
		x := kmsg.NewDescribeConfigsResponseResourceConfig()
		x.Name = k.name
		x.Value = new(k.get(&config))
		x.ReadOnly = true
		x.Source = kmsg.ConfigSourceDynamicTopicConfig
		if withDocs {
			x.Documentation = &k.doc
		}
		r.Configs = append(r.Configs, x)
	}
	return r
}

// describeLogDirs responds with the sizes of the replicas on this gateway.
func (s *Server) describeLogDirs(_ context.Context, c *client, req *kmsg.DescribeLogDirsRequest, respond func(kmsg.Response)) {
	dir := kmsg.NewDescribeLogDirsResponseDir()
	dir.Dir = s.cfg.Dir
	image := s.cfg.Image()
	for _, name := range s.visibleStreams(c, image) {
		t := kmsg.DescribeLogDirsResponseDirTopic{Topic: name}
		for i := range image.Streams[name].Partitions {
			size, ok := s.cfg.Size(metadata.PartitionID{Stream: name, Partition: int32(i)})
			if !ok || !isRequested(req, name, int32(i)) {
				continue
			}
			t.Partitions = append(t.Partitions, kmsg.DescribeLogDirsResponseDirTopicPartition{Partition: int32(i), Size: size})
		}
		if len(t.Partitions) > 0 {
			dir.Topics = append(dir.Topics, t)
		}
	}
	resp := req.ResponseKind().(*kmsg.DescribeLogDirsResponse)
	resp.Dirs = append(resp.Dirs, dir)
	respond(resp)
}

// isRequested reports whether req covers a partition. A nil topic list covers all partitions.
func isRequested(req *kmsg.DescribeLogDirsRequest, topic string, partition int32) bool {
	return req.Topics == nil || slices.ContainsFunc(req.Topics, func(t kmsg.DescribeLogDirsRequestTopic) bool {
		return t.Topic == topic && slices.Contains(t.Partitions, partition)
	})
}

// describeProducers responds with the producers whose duplicate batches are detected. Any replica has this
// information.
func (s *Server) describeProducers(_ context.Context, c *client, req *kmsg.DescribeProducersRequest, respond func(kmsg.Response)) {
	image := s.cfg.Image()
	resp := req.ResponseKind().(*kmsg.DescribeProducersResponse)
	seen := map[metadata.PartitionID]bool{} // see group.Distinct
	for _, q := range req.Topics {
		t := kmsg.DescribeProducersResponseTopic{Topic: q.Topic}
		for _, partition := range q.Partitions {
			id := metadata.PartitionID{Stream: q.Topic, Partition: partition}
			if seen[id] {
				continue
			}
			seen[id] = true
			p := kmsg.DescribeProducersResponseTopicPartition{Partition: partition}
			producers, ok := s.cfg.Producers(id)
			switch {
			case image.Partition(id) == nil || metadata.IsReserved(q.Topic):
				p.ErrorCode = kerr.UnknownTopicOrPartition.Code
				producers = nil
			case !s.mayRead(c, q.Topic):
				p.ErrorCode = kerr.TopicAuthorizationFailed.Code
				producers = nil
			case !ok:
				p.ErrorCode = kerr.NotLeaderForPartition.Code
			}
			for _, a := range producers {
				x := kmsg.NewDescribeProducersResponseTopicPartitionActiveProducer()
				x.ProducerID = a.ID
				x.ProducerEpoch = int32(a.Epoch)
				x.LastSequence = a.LastSequence
				p.ActiveProducers = append(p.ActiveProducers, x)
			}
			t.Partitions = append(t.Partitions, p)
		}
		resp.Topics = append(resp.Topics, t)
	}
	respond(resp)
}
