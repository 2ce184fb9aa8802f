package peer

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"time"

	"cistern/bridge/kafka"
	"cistern/gossip/transport"
	"cistern/segstore/replica"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Server exposes a gateway's [replica.Service] to the other gateways.
type Server struct {
	Service replica.Service
	Logger  *slog.Logger

	fence       fence
	produceWait time.Duration // 0 means ProduceWait; tests set a shorter timeout
}

// Limits on the elements in a request. Each partition counts along with its stream, and in a Fetch also with
// its three tagged fields and a forgotten partition.
const (
	maxProduceElements = 2 * MaxProducePartitions
	maxFetchElements   = 8 * MaxPartitions
)

// Serve serves the connections from ln until ctx is canceled or ln fails, and then closes ln. ln must accept
// only gateways of this site. Serve waits for any Fetch in flight, but the service may still complete batches
// afterward. It returns nil if ctx was canceled, and the listener's error otherwise.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	k := kafka.NewServer(kafka.ServerConfig{
		MaxConns:        maxConns,
		MaxPending:      maxPending,
		MaxPendingBytes: maxPendingBytes,
		Logger:          s.Logger,
	})
	k.Handle(kafka.Route{
		New:         kafka.Factory(kmsg.NewPtrProduceRequest),
		Versions:    versions[kmsg.Produce],
		MaxBytes:    maxProduceFrame,
		MaxElements: maxProduceElements,
		Serve:       s.produce,
	})
	k.Handle(kafka.Route{
		New:         kafka.Factory(kmsg.NewPtrFetchRequest),
		Versions:    versions[kmsg.Fetch],
		MaxBytes:    maxFetchFrame,
		MaxElements: maxFetchElements,
		Serve:       s.fetch,
	})
	return k.Serve(ctx, ln)
}

// Drop rejects any batches still in transit from a gateway that has been declared dead. TCP would otherwise
// deliver them when the network recovers, and by then their devices may have resent the messages to another
// gateway.
func (s *Server) Drop(gateway string) { s.fence.drop(gateway) }

func (s *Server) fetch(ctx context.Context, conn *kafka.ServerConn, req kmsg.Request, respond func(kmsg.Response)) {
	fetch := req.(*kmsg.FetchRequest)
	conn.Go(func() {
		var resp *kmsg.FetchResponse
		switch {
		case fetch.ReplicaID != consumerReplicaID:
			resp = encodeFetchResponse(s.Service.Fetch(ctx, decodeFetchRequest(fetch)))
		case fetch.IsolationLevel == readCommitted:
			resp = encodeReadResponse(s.Service.Read(ctx, decodeReadRequest(fetch)))
		default:
			resp = encodeReadResponse(s.repair(decodeReadRequest(fetch)))
		}
		if ctx.Err() == nil { // otherwise the connection is closed, or about to be because this gateway is stopping
			respond(resp)
		}
	})
}

// repair handles a Fetch for lost records, which always names a single partition.
func (s *Server) repair(r *replica.ReadRequest) *replica.ReadResponse {
	if len(r.Partitions) != 1 {
		return &replica.ReadResponse{}
	}
	from := r.Partitions[0]
	a := s.Service.RepairFetch(&replica.RepairFetchRequest{Partition: from.Partition, Offset: from.Offset, MaxBytes: r.MaxBytes})
	return &replica.ReadResponse{Partitions: []replica.ReadResult{{Partition: from.Partition, Err: a.Err, Records: a.Records, Resume: a.Resume, End: a.End}}}
}

func (s *Server) produce(_ context.Context, conn *kafka.ServerConn, req kmsg.Request, respond func(kmsg.Response)) {
	if conn.State == nil {
		conn.State = &produceState{results: newResults(cmp.Or(s.produceWait, ProduceWait)), transit: transit{arrivedAt: conn.OpenedAt()}}
	}
	state := conn.State.(*produceState)
	request := req.(*kmsg.ProduceRequest)
	if !state.isClosed && state.isDelayed(request) {
		s.Logger.Info("rejected batches that were delayed on their way from a gateway", "gateway", transport.PeerName(conn.NetConn()))
		state.isClosed = true
		conn.Close()
	}
	if state.isClosed { // requests that were already read must not overtake the rejected one
		return
	}
	batches := state.results.add(request, respond)
	if len(batches) == 0 {
		return
	}
	newest := s.fence.run(conn, func() { s.Service.Produce(batches) })
	if !newest {
		s.Logger.Info("rejected late batches from a gateway's previous process", "gateway", transport.PeerName(conn.NetConn()), "batches", len(batches))
	}
}

// produceState is the state of a connection on which a gateway produces.
type produceState struct {
	results *results
	transit
	isClosed bool
}
