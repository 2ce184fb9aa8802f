package broker

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/kafka/group"
	"cistern/bridge/netutil/admission"
	"cistern/gossip/metadata"
)

// maxTopics limits the number of topics in a request.
const maxTopics = metadata.MaxStreams

// metadata responds with the site's gateways, streams and leaders.
func (s *Server) metadata(_ context.Context, c *client, req *kmsg.MetadataRequest, respond func(kmsg.Response)) {
	image := s.cfg.Image()
	v := s.view(c, image)
	resp := req.ResponseKind().(*kmsg.MetadataResponse)
	resp.ClusterID = &image.Site
	resp.ControllerID = int32(v.self)
	resp.Brokers = v.brokers(image)
	for _, name := range s.requestedTopics(c, req, image) {
		resp.Topics = append(resp.Topics, v.topic(name, image.Streams[name]))
	}
	respond(resp)
}

// requestedTopics returns the topic names in req. A null list, or an empty list in version 0, selects every
// stream that the client may read.
func (s *Server) requestedTopics(c *client, req *kmsg.MetadataRequest, image *metadata.Image) (names []string) {
	if req.Topics == nil || (req.Version == 0 && len(req.Topics) == 0) {
		return s.visibleStreams(c, image)
	}
	for _, t := range req.Topics {
		if t.Topic == nil {
			names = append(names, "") // requested by topic ID, which needs a later version
			continue
		}
		names = append(names, *t.Topic)
	}
	return group.Distinct(names)
}

// visibleStreams returns the sorted names of the streams that the client may read.
func (s *Server) visibleStreams(c *client, image *metadata.Image) (names []string) {
	for name := range image.Streams {
		if s.mayRead(c, name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// view is the part of the site that one client can reach.
type view struct {
	self      metadata.NodeID
	addresses map[metadata.NodeID]address // the gateways that the client can reach
}

type address struct {
	host string
	port int32
}

// view returns a client's view of the site. A client on a loopback address may be at the far end of a tunnel,
// so it sees only this gateway, unless the whole site runs on one host.
func (s *Server) view(c *client, image *metadata.Image) *view {
	v := &view{self: s.cfg.Self(), addresses: map[metadata.NodeID]address{}}
	local := admission.IsLoopback(c.NetConn().LocalAddr().String())
	for id, m := range image.Members {
		a, ok := parseAddress(m.Kafka)
		if !ok || m.Fenced {
			continue
		}
		singleHost := admission.IsLoopback(m.Address)
		routable := !local && !admission.IsLoopback(m.Kafka)
		if singleHost || routable {
			v.addresses[id] = a
		}
	}
	connected, _ := parseAddress(c.NetConn().LocalAddr().String())
	if _, ok := v.addresses[v.self]; !ok || (s.cfg.Listener.Advertise == "" && connected.host != s.cfg.VIP.String()) {
		v.addresses[v.self] = connected
	}
	return v
}

// brokers returns the broker list for a Metadata response.
func (v *view) brokers(image *metadata.Image) (all []kmsg.MetadataResponseBroker) {
	for _, id := range slices.Sorted(maps.Keys(v.addresses)) {
		b := kmsg.MetadataResponseBroker{NodeID: int32(id), Host: v.addresses[id].host, Port: v.addresses[id].port}
		if zone := image.Members[id].Zone; zone != "" {
			b.Rack = &zone
		}
		all = append(all, b)
	}
	return all
}

// leader returns the gateway that the client should send a partition's requests to.
func (v *view) leader(p *metadata.PartitionState) metadata.NodeID {
	if _, ok := v.addresses[p.Leader]; ok {
		return p.Leader
	}
	return v.self
}

// topic returns the Metadata entry for a stream. stream is nil if the site has no stream with that name.
func (v *view) topic(name string, stream *metadata.StreamState) kmsg.MetadataResponseTopic {
	t := kmsg.NewMetadataResponseTopic()
	t.Topic = &name
	if stream == nil || metadata.IsReserved(name) {
		t.ErrorCode = kerr.UnknownTopicOrPartition.Code
		return t
	}
	for i := range stream.Partitions {
		state := &stream.Partitions[i]
		p := kmsg.NewMetadataResponseTopicPartition()
		p.Partition = int32(i)
		p.Leader = int32(v.leader(state))
		p.LeaderEpoch = state.LeaderEpoch
		p.Replicas = nodeIDs(state.Replicas)
		p.ISR = nodeIDs(state.ISR)
		t.Partitions = append(t.Partitions, p)
	}
	return t
}

func nodeIDs(nodes []metadata.NodeID) []int32 {
	ids := make([]int32, len(nodes))
	for i, n := range nodes {
		ids[i] = int32(n)
	}
	return ids
}

// AdvertisedAddress returns the address at which remote clients reach the listener, for use in
// metadata.Member. site is the address at which other gateways reach this one.
func (l Listener) AdvertisedAddress(site string) string {
	host, port, err := net.SplitHostPort(l.Address)
	if err != nil {
		return ""
	}
	if ip, err := netip.ParseAddr(host); host == "" || (err == nil && ip.IsUnspecified()) {
		host, _, _ = net.SplitHostPort(site)
	}
	if l.Advertise != "" {
		host = l.Advertise
		if h, p, err := net.SplitHostPort(l.Advertise); err == nil {
			host, port = h, p
		}
	}
	return net.JoinHostPort(host, port)
}

func parseAddress(hostPort string) (a address, ok bool) {
	host, text, err := net.SplitHostPort(hostPort)
	port, portErr := strconv.ParseUint(text, 10, 16)
	return address{host, int32(port)}, err == nil && portErr == nil
}
