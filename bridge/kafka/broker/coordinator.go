package broker

import (
	"context"
	"net"
	"net/netip"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/kafka"
	"cistern/bridge/kafka/group"
	"cistern/bridge/problem"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/gossip/transport"
	"cistern/gossip/transport/rpc"
	"cistern/segstore/table"
)

// Protocol is the name under which this server is registered on the site port. Other gateways use it to
// forward their clients' requests.
const Protocol = "cistern-broker/1"

// OffsetsTable is the name of the table that stores consumer group offsets. Its leader coordinates all
// groups.
const OffsetsTable = "offsets"

var offsetsPartition = metadata.PartitionID{Stream: metadata.TablePrefix + OffsetsTable}

const (
	// forwardTimeout is the timeout for a request forwarded to the coordinator. A member may have to wait for
	// the others for their whole rebalance timeout, which is 5 minutes by default. Most clients disconnect
	// before this expires.
	forwardTimeout = 30 * time.Minute
	createTimeout  = 5 * time.Second // for creating the offsets table
)

// findCoordinator responds with the coordinator of all groups, or with this gateway if the client can't reach
// the coordinator.
func (s *Server) findCoordinator(ctx context.Context, c *client, req *kmsg.FindCoordinatorRequest, respond func(kmsg.Response)) {
	resp := req.ResponseKind().(*kmsg.FindCoordinatorResponse)
	resp.NodeID = -1
	resp.Port = -1
	if req.CoordinatorType != 0 { // librdkafka would retry after most other error codes
		resp.ErrorCode = kerr.ClusterAuthorizationFailed.Code
		resp.ErrorMessage = new("gateways do not support transactions")
		respond(resp)
		return
	}
	c.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, createTimeout)
		defer cancel()
		if err := s.cfg.Offsets.Create(ctx); err != nil {
			resp.ErrorCode = kerr.CoordinatorNotAvailable.Code
			resp.ErrorMessage = new(err.Error())
			respond(resp)
			return
		}
		image := s.cfg.Image()
		v := s.view(c, image)
		node := v.self
		if p := image.Partition(offsetsPartition); p != nil {
			node = v.leader(p)
		}
		resp.NodeID = int32(node)
		resp.Host = v.addresses[node].host
		resp.Port = v.addresses[node].port
		respond(resp)
	})
}

// serveGroup handles a consumer group request, or forwards it to the coordinator.
func (s *Server) serveGroup(ctx context.Context, c *client, req kmsg.Request, respond func(kmsg.Response)) {
	if !c.fromPeer {
		switch r := req.(type) {
		case *kmsg.OffsetCommitRequest:
			respond = s.filterCommit(c, r, respond)
		case *kmsg.JoinGroupRequest:
			if c.permissions() != nil && len(s.visibleStreams(c, s.cfg.Image())) == 0 { // all it could do is take group names away from other users
				s.report(c, problem.SubscriptionsRejected, c.Principal.User, "a Kafka client tried to join a consumer group but may not read any stream")
				respond(group.Rejection(r, kerr.GroupAuthorizationFailed.Code))
				return
			}
		}
	}
	from := s.groupClient(c)
	serveLocally := func() { s.cfg.Groups.Serve(ctx, from, req, respond) }
	coordinator, remote := s.otherCoordinator()
	if !remote || c.fromPeer {
		// The pool makes principals take turns, which the coordinator's mutex would not. An evicted
		// connection stops waiting for its turn, because its request's memory is no longer accounted for.
		if slot, err := s.checks.Acquire(ctx, c.Principal, 1, nil); err == nil {
			defer slot.Release()
			serveLocally() // rejects the request if this gateway is not the coordinator
		}
		return
	}
	if c.forward == nil {
		c.forward = &forwarder{server: s, sent: make(chan struct{})}
		close(c.forward.sent)
		context.AfterFunc(ctx, c.forward.redialer.Close)
	}
	c.forward.forward(ctx, c, from, coordinator, req, respond, serveLocally)
}

// groupClient describes the sender of a request to the coordinator.
func (s *Server) groupClient(c *client) group.Client {
	if c.forwardedFor != nil {
		return *c.forwardedFor
	}
	from := group.Client{ID: c.ClientID(), Host: hostOf(c.NetConn().RemoteAddr()), Principal: c.Principal}
	if permissions := c.permissions(); permissions != nil {
		from.MaySeeAll = permissions.MayReceive(groupsTopic)
		from.MayChangeAll = permissions.MayPublish(groupsTopic)
	}
	return from
}

// authenticateOrIntroduce handles SaslAuthenticate. When it comes from another gateway, the request instead
// carries the group.Client on whose behalf the following requests are sent.
func (s *Server) authenticateOrIntroduce(ctx context.Context, c *client, req *kmsg.SASLAuthenticateRequest, respond func(kmsg.Response)) {
	if !c.fromPeer {
		s.saslAuthenticate(ctx, c, req, respond)
		return
	}
	first := c.forwardedFor == nil
	c.forwardedFor = new(group.Client) // if decoding fails, requests that were already read get no permissions
	if msgpack.Unmarshal(req.SASLAuthBytes, c.forwardedFor) != nil || (first && !s.countPeer(ctx, c, c.forwardedFor.Principal)) {
		c.Close()
	}
	respond(req.ResponseKind())
}

// countPeer charges a connection from another gateway to the principal of the client behind it. It returns
// false if that principal is over its quota.
func (s *Server) countPeer(ctx context.Context, c *client, h quota.Principal) bool {
	address, _ := netip.ParseAddr(h.Address)
	slot := s.peers.Add(address, c.Close)
	context.AfterFunc(ctx, slot.Remove)
	return slot.Authenticate(h.User, false)
}

// otherCoordinator returns the gateway that coordinates the groups. remote is false if that is this gateway
// or is unknown.
func (s *Server) otherCoordinator() (m metadata.Member, remote bool) {
	image := s.cfg.Image()
	p := image.Partition(offsetsPartition)
	if p == nil || p.Leader == s.cfg.Self() {
		return m, false
	}
	m, remote = image.Members[p.Leader]
	return m, remote && !m.Fenced
}

// forwarder holds one client's connection to the coordinator. Each client needs its own, because responses
// arrive in request order and a JoinGroup response can take minutes.
type forwarder struct {
	server *Server
	sent   chan struct{} // closed once the latest request has been sent; used only by the client's reader

	redialer rpc.Redialer[*kafka.Conn]

	// The remaining fields are used by one request at a time.
	conn *kafka.Conn     // the latest connection, or nil before the first
	to   metadata.Member // the gateway that conn leads to
	from *group.Client   // the client last announced on conn, or nil
}

// forward sends a request to the coordinator after all earlier ones. It calls reject if that fails.
func (f *forwarder) forward(ctx context.Context, c *client, from group.Client, to metadata.Member, req kmsg.Request, respond func(kmsg.Response), reject func()) {
	earlier := f.sent
	sent := make(chan struct{})
	f.sent = sent
	c.Go(func() {
		defer close(sent)
		<-earlier
		conn, err := f.connect(ctx, to, from)
		if err == nil {
			err = conn.Start(req, func(resp kmsg.Response, err error) {
				if err != nil {
					reject()
					return
				}
				respond(resp)
			})
		}
		if err != nil {
			reject()
		}
	})
}

// connect returns the connection to the coordinator, reconnecting if it was closed or the coordinator has
// changed.
func (f *forwarder) connect(ctx context.Context, to metadata.Member, from group.Client) (*kafka.Conn, error) {
	if f.conn != nil && (f.to.ID != to.ID || f.to.Incarnation != to.Incarnation) {
		f.conn.Close()
	}
	conn, err := f.redialer.Get(ctx, func(ctx context.Context) (*kafka.Conn, error) {
		return f.server.dial(ctx, to, kafka.Config{ClientID: from.ID, RequestTimeout: forwardTimeout})
	})
	if err != nil {
		return nil, err
	}
	if conn != f.conn {
		f.conn = conn
		f.to = to
		f.from = nil
	}
	return conn, f.introduce(from)
}

// dial connects to the server of another gateway.
func (s *Server) dial(ctx context.Context, to metadata.Member, cfg kafka.Config) (*kafka.Conn, error) {
	nc, err := transport.DialGateway(ctx, s.cfg.Dial, to.Name, to.Address, Protocol) // bounded by transport.HandshakeTimeout
	if err != nil {
		return nil, err
	}
	return kafka.Open(ctx, nc, int32(to.ID), to.Address, cfg, nil)
}

// introduce sends the client's user and permissions to the coordinator, unless it already has them. See
// authenticateOrIntroduce.
func (f *forwarder) introduce(from group.Client) (err error) {
	if f.from != nil && *f.from == from {
		return nil
	}
	req := kmsg.NewPtrSASLAuthenticateRequest()
	if req.SASLAuthBytes, err = msgpack.Marshal(&from); err == nil {
		err = f.conn.Start(req, func(kmsg.Response, error) {})
	}
	if err == nil {
		f.from = &from
	}
	return err
}

func hostOf(a net.Addr) string {
	host, _, err := net.SplitHostPort(a.String())
	if err != nil {
		return a.String()
	}
	return host
}

var _ Offsets = (*table.Table)(nil)

// Offsets creates the table that stores consumer group offsets.
type Offsets interface {
	Create(ctx context.Context) error
}
