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
	// produceBytesMax limits the Produce requests of all clients that are in memory, and so the size of one. franz-go
	// puts a batch for each partition into one request, of up to 1 MB each.
	produceBytesMax      = 32 << 20
	producePartitionsMax = metadata.PartitionsMax // of one request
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
	r := route(kmsg.NewPtrProduceRequest, 0, 9, 2*producePartitionsMax, s.produce)
	r.BytesMax, r.Memory = produceBytesMax, kafka.NewRequestMemory("memory for Produce requests", produceBytesMax, s.reportShortage)
	return r
}

// produce checks the batches of a request, and sends them to their leaders. The checks run on the connection's reader, so that
// batches keep their order.
func (s *Server) produce(_ context.Context, c *client, req *kmsg.ProduceRequest, respond func(kmsg.Response)) {
	p := &pendingProduce{client: c, acks: req.Acks, respond: respond, release: c.RequestMemory().Release}
	p.resp = req.ResponseKind().(*kmsg.ProduceResponse)
	p.resp.Topics = make([]kmsg.ProduceResponseTopic, len(req.Topics))
	check, image := batchCheck{version: req.Version, rights: c.rights(), user: c.Holder.User, site: s.cfg.Site}, s.cfg.Image()
	if check.rights != nil {
		check.routes = s.cfg.Routes()
	}
	var batches []*replica.Append
	for i := range req.Topics {
		in, out := &req.Topics[i], &p.resp.Topics[i]
		out.Topic, out.Partitions = in.Topic, make([]kmsg.ProduceResponseTopicPartition, len(in.Partitions))
		for j := range in.Partitions {
			answer, records := &out.Partitions[j], in.Partitions[j].Records
			answer.Default()
			answer.Partition, answer.BaseOffset = in.Partitions[j].Partition, -1
			answer.LogStartOffset = 0 // with -1, Java clients wait for a better answer to UNKNOWN_PRODUCER_ID
			id := metadata.PartitionID{Stream: in.Topic, Partition: answer.Partition}
			err := checkTarget(req, image, id)
			if err == nil {
				slot := takeSlot(s.checks, c.Holder)
				err = check.validate(in.Topic, records)
				slot.Release()
			}
			if err == nil && drains(image, in.Topic) && !s.takeFlash(c, len(records)) {
				err = refuse(kerr.KafkaStorageError, "flash is nearly full, and this client has taken more than is left for all others")
			}
			if err != nil {
				p.fail(answer, err)
				continue
			}
			answer.ErrorCode = kerr.RequestTimedOut.Code // until the batch is done
			batches = append(batches, &replica.Append{Partition: id, Batch: records, Acks: metadata.Acks(req.Acks), Done: func(a *replica.Append) { p.done(a, answer) }})
		}
	}
	if p.waiting = len(batches); p.waiting == 0 {
		p.answer()
		p.release()
		return
	}
	p.answerAfter(time.Duration(req.TimeoutMillis) * time.Millisecond)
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
		return refuse(kerr.InvalidRequiredAcks, "acks is %d, want -1, 0 or 1", req.Acks)
	case req.TransactionID != nil:
		return refuse(kerr.TransactionalIDAuthorizationFailed, "transactions are not supported")
	case metadata.IsReserved(id.Stream), metadata.IsDownlink(id.Stream):
		return refuse(kerr.InvalidTopicException, "only gateways write to %q", id.Stream)
	case image.Partition(id) == nil:
		return refuse(kerr.UnknownTopicOrPartition, "there is no partition %s", id)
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
func (p *pendingProduce) fail(answer *kmsg.ProduceResponseTopicPartition, err error) {
	code, text := errcode.Of(err), err.Error()
	if errors.Is(err, replica.ErrFull) { // clients try again after this code, as devices do
		code = kerr.KafkaStorageError.Code
	}
	if refusal, ok := errors.AsType[*kafka.Refusal](err); ok {
		text = refusal.Message
	}
	if ke, ok := errors.AsType[*kerr.Error](err); ok {
		code = ke.Code
	}
	answer.ErrorCode, answer.ErrorMessage, p.failed = code, &text, true
}

func (p *pendingProduce) answerAfter(d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.timer = time.AfterFunc(d, p.answer)
}

// done sets the result of a batch. The last batch sends the response, unless it was sent already.
func (p *pendingProduce) done(a *replica.Append, answer *kmsg.ProduceResponseTopicPartition) {
	p.mu.Lock()
	switch {
	case p.resp == nil:
	case a.Err != nil:
		p.fail(answer, a.Err)
	default:
		answer.ErrorCode, answer.BaseOffset = 0, a.BaseOffset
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
