package broker

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/kafka"
	"cistern/bridge/kafka/errcode"
	"cistern/gossip/metadata"
	"cistern/segstore/replica"
)

// Limits of producing.
const (
	// maxProduceBytes limits the Produce requests of all clients that are in memory, and so the size of one. franz-go
	// puts a batch for each partition into one request, of up to 1 MB each.
	maxProduceBytes      = 32 << 20
	maxProducePartitions = metadata.MaxPartitions // of one request
)

// Leader sends finished batches to the leaders of their partitions. forward.Forwarder implements it.
type Leader interface {
	// Deliver does not wait for the leader. Each Append is answered once. Batches of one partition keep their order.
	// Each gets at least the acks of its stream, so a client's record survives the same failures as an MQTT message.
	Deliver(batches []*replica.Append)
}

// produceRoute returns the route for Produce. Versions below 3 have old record formats, and are refused. They are offered
// because librdkafka below 2.11 sends uncompressed batches otherwise.
func (s *Server) produceRoute() kafka.Route {
	r := route(kmsg.NewPtrProduceRequest, 0, 9, 2*maxProducePartitions, s.produce)
	r.MaxBytes, r.Memory = maxProduceBytes, kafka.NewRequestMemory("memory for Produce requests", maxProduceBytes, s.reportShortage)
	return r
}

// produce checks the batches of a request, and sends them to their leaders. The checks run on the connection's reader, so that
// batches keep their order.
func (s *Server) produce(_ context.Context, c *client, req *kmsg.ProduceRequest, respond func(kmsg.Response)) {
	p := &pendingProduce{client: c, acks: req.Acks, respond: respond, release: c.RequestMemory().Release}
	p.resp = req.ResponseKind().(*kmsg.ProduceResponse)
	p.resp.Topics = make([]kmsg.ProduceResponseTopic, len(req.Topics))
	check, image := batchCheck{version: req.Version, permissions: c.permissions(), user: c.Holder.User, site: s.cfg.Site}, s.cfg.Image()
	if check.permissions != nil {
		check.routes = s.cfg.Routes()
	}
	var batches []*replica.Append
	for i := range req.Topics {
		in, out := &req.Topics[i], &p.resp.Topics[i]
		out.Topic, out.Partitions = in.Topic, make([]kmsg.ProduceResponseTopicPartition, len(in.Partitions))
		for j := range in.Partitions {
			response, records := &out.Partitions[j], in.Partitions[j].Records
			response.Default()
			response.Partition, response.BaseOffset = in.Partitions[j].Partition, -1
			response.LogStartOffset = 0 // with -1, Java clients wait for a better answer to UNKNOWN_PRODUCER_ID
			id := metadata.PartitionID{Stream: in.Topic, Partition: response.Partition}
			err := checkTarget(req, image, id)
			if err == nil {
				slot := takeSlot(s.checks, c.Holder)
				err = check.validate(in.Topic, records)
				slot.Release()
			}
			if err == nil && drains(image, in.Topic) && !s.takeFlash(c, len(records)) {
				err = reject(kerr.KafkaStorageError, "flash is nearly full, and this client has taken more than is left for all others")
			}
			if err != nil {
				p.fail(response, err)
				continue
			}
			response.ErrorCode = kerr.RequestTimedOut.Code // until the batch is done
			batches = append(batches, &replica.Append{Partition: id, Batch: records, Acks: metadata.Acks(req.Acks), Done: func(a *replica.Append) { p.done(a, response) }})
		}
	}
	if p.waiting = len(batches); p.waiting == 0 {
		p.answer()
		p.release()
		return
	}
	p.respondAfter(time.Duration(req.TimeoutMillis) * time.Millisecond)
	s.cfg.Leader.Deliver(batches)
}

// drains reports whether a stream's records add to the backlog. Those of other streams have reserved room.
func drains(image *metadata.Image, stream string) bool { return image.Streams[stream].Config.Drains() }

// takeFlash counts bytes for the client's share of flash, and returns false if they are refused.
func (s *Server) takeFlash(c *client, bytes int) bool {
	return s.cfg.Flash.Take(c.Holder, "kafka@"+c.address().String(), bytes)
}

// checkTarget returns an error if the request may not write to the partition.
func checkTarget(req *kmsg.ProduceRequest, image *metadata.Image, id metadata.PartitionID) error {
	switch {
	case req.Acks < -1 || req.Acks > 1:
		return reject(kerr.InvalidRequiredAcks, "acks is %d, want -1, 0 or 1", req.Acks)
	case req.TransactionID != nil:
		return reject(kerr.TransactionalIDAuthorizationFailed, "transactions are not supported")
	case metadata.IsReserved(id.Stream), metadata.IsDownlink(id.Stream):
		return reject(kerr.InvalidTopicException, "only gateways write to %q", id.Stream)
	case image.Partition(id) == nil:
		return reject(kerr.UnknownTopicOrPartition, "there is no partition %s", id)
	}
	return nil
}

// pendingProduce is a Produce request whose batches are being stored. It is answered once: when all batches are done, or
// at its timeout. Its memory is in use until all are done.
type pendingProduce struct {
	client  *client
	acks    int16
	respond func(kmsg.Response)
	release func() // the memory

	mu      sync.Mutex
	resp    *kmsg.ProduceResponse // nil after the answer
	failed  bool                  // a batch was refused
	waiting int                   // number of batches that are not done
	timer   *time.Timer
}

// fail sets the error of a batch. The mutex is held, or no batch was sent yet.
func (p *pendingProduce) fail(response *kmsg.ProduceResponseTopicPartition, err error) {
	code, text := errcode.Of(err), err.Error()
	if errors.Is(err, replica.ErrFull) { // clients try again after this code, as devices do
		code = kerr.KafkaStorageError.Code
	}
	if rejection, ok := errors.AsType[*kafka.Rejection](err); ok {
		text = rejection.Message
	}
	if ke, ok := errors.AsType[*kerr.Error](err); ok {
		code = ke.Code
	}
	response.ErrorCode, response.ErrorMessage, p.failed = code, &text, true
}

func (p *pendingProduce) respondAfter(d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.timer = time.AfterFunc(d, p.answer)
}

// done sets the result of a batch. The last batch sends the response, unless it was sent already.
func (p *pendingProduce) done(a *replica.Append, response *kmsg.ProduceResponseTopicPartition) {
	p.mu.Lock()
	switch {
	case p.resp == nil:
	case a.Err != nil:
		p.fail(response, a.Err)
	default:
		response.ErrorCode, response.BaseOffset = 0, a.BaseOffset
	}
	p.waiting--
	last := p.waiting == 0
	p.mu.Unlock()
	if last {
		p.answer()
		p.release()
	}
}

// answer sends the response, unless it was sent already. Requests with acks=0 have none: after an error the connection is
// closed, so that the client notices it.
func (p *pendingProduce) answer() {
	p.mu.Lock()
	resp, failed := p.resp, p.failed
	p.resp = nil
	if p.timer != nil {
		p.timer.Stop()
	}
	p.mu.Unlock()
	switch {
	case resp == nil:
	case p.acks != 0:
		resp.ThrottleMillis = p.client.throttle.millis()
		p.respond(resp)
	default:
		if failed {
			p.client.End()
		}
		p.respond(nil)
	}
}

// initProducerID assigns producer ids. A client that asks for another epoch gets another id, as from Kafka.
func (s *Server) initProducerID(_ context.Context, _ *client, req *kmsg.InitProducerIDRequest, respond func(kmsg.Response)) {
	resp := kmsg.NewPtrInitProducerIDResponse()
	if req.TransactionalID != nil {
		resp.ErrorCode, resp.ProducerID, resp.ProducerEpoch = kerr.TransactionalIDAuthorizationFailed.Code, -1, -1
	} else {
		resp.ProducerID = replica.NewClientID()
	}
	respond(resp)
}
