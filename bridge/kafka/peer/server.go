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

// Server serves a gateway's replica.Service to the other gateways.
type Server struct {
	Service replica.Service
	Logger  *slog.Logger

	fence       fence
	produceWait time.Duration // 0 means ProduceWait; tests set a shorter time
}

// Limits of the elements in a request: each partition and its stream. In Fetch also its three tagged fields, and
// a forgotten partition.
const (
	maxProduceElements = 2 * MaxProducePartitions
	maxFetchElements   = 8 * MaxPartitions
)

// Serve answers requests on the connections of ln until ctx ends or ln fails, then closes ln. ln
// must only accept gateways of the site. Serve returns when no Fetch is under way; the service may
// finish batches later.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	k := kafka.NewServer(kafka.ServerConfig{
		MaxConns:        maxConns,
		MaxPending:      maxPending,
		MaxPendingBytes: maxPendingBytes,
		Logger:          s.Logger,
	})
	k.Handle(kafka.Route{
		New:         kmsg.Produce.Request,
		Versions:    versions[kmsg.Produce],
		MaxBytes:    maxProduceFrame,
		MaxElements: maxProduceElements,
		Serve:       s.produce,
	})
	k.Handle(kafka.Route{
		New:         kmsg.Fetch.Request,
		Versions:    versions[kmsg.Fetch],
		MaxBytes:    maxFetchFrame,
		MaxElements: maxFetchElements,
		Serve:       s.fetch,
	})
	return k.Serve(ctx, ln)
}

// Drop refuses the batches that are on their way from a gateway that was declared dead. TCP would deliver them when the
// network works again. By then their devices may have repeated the messages at another gateway.
func (s *Server) Drop(gateway string) { s.fence.end(gateway) }

func (s *Server) fetch(ctx context.Context, conn *kafka.ServerConn, req kmsg.Request, respond func(kmsg.Response)) {
	fetch := req.(*kmsg.FetchRequest)
	conn.Go(func() {
		var resp *kmsg.FetchResponse
		switch {
		case fetch.ReplicaID != consumer:
			resp = encodeFetchResponse(s.Service.Fetch(ctx, decodeFetchRequest(fetch)))
		case fetch.IsolationLevel == readCommitted:
			resp = encodeReadResponse(s.Service.Read(ctx, decodeReadRequest(fetch)))
		default:
			resp = encodeReadResponse(s.recall(decodeReadRequest(fetch)))
		}
		if ctx.Err() == nil { // otherwise the connection has ended, or will end because this gateway stops
			respond(resp)
		}
	})
}

// recall answers a Fetch for lost records, which has one partition.
func (s *Server) recall(r *replica.ReadRequest) *replica.ReadResponse {
	if len(r.Partitions) != 1 {
		return &replica.ReadResponse{}
	}
	from := r.Partitions[0]
	a := s.Service.Recall(&replica.RecallRequest{Partition: from.Partition, Offset: from.Offset, MaxBytes: r.MaxBytes})
	return &replica.ReadResponse{Partitions: []replica.ReadResult{{Partition: from.Partition, Err: a.Err, Records: a.Records, Resume: a.Resume, End: a.End}}}
}

func (s *Server) produce(_ context.Context, conn *kafka.ServerConn, req kmsg.Request, respond func(kmsg.Response)) {
	if conn.State == nil {
		conn.State = newResults(cmp.Or(s.produceWait, ProduceWait))
	}
	batches := conn.State.(*results).add(req.(*kmsg.ProduceRequest), respond)
	if len(batches) == 0 {
		return
	}
	isNewest := s.fence.run(conn, func() { s.Service.Produce(batches) })
	if !isNewest {
		s.Logger.Info("refused late batches of a gateway's former process", "gateway", transport.PeerName(conn.NetConn()), "batches", len(batches))
	}
}
