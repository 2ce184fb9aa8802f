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

// Limits on Produce requests.
const (
	// maxProduceBytes limits the total size of the Produce requests in memory, and therefore also the size of
	// a single one. franz-go packs one batch per partition, of up to 1 MB each, into a single request.
	maxProduceBytes      = 32 << 20
	maxProducePartitions = metadata.MaxPartitions // per request
)

// Leader sends complete batches to the leaders of their partitions. It is implemented by forward.Forwarder.
type Leader interface {
	// Deliver returns without waiting for the leader. Each Append completes exactly once, and batches stay in
	// order within a partition. Each batch gets at least its stream's acks setting, so a Kafka client's
	// record survives the same failures as an MQTT message.
	Deliver(batches []*replica.Append)
}

// produceRoute returns the route for Produce. Versions below 3 use the old record formats and are rejected.
// They are advertised anyway, because librdkafka before 2.11 would otherwise send uncompressed batches.
func (s *Server) produceRoute() kafka.Route {
	r := route(kmsg.NewPtrProduceRequest, 0, 9, 2*maxProducePartitions, s.produce)
	r.MaxBytes = maxProduceBytes
	r.Memory = kafka.NewRequestMemory("memory for Produce requests", maxProduceBytes, s.reportShortage)
	return r
}

// produce validates the batches in a request and sends them to their leaders. Validation runs on the
// connection's reader goroutine so that the batches stay in order.
func (s *Server) produce(_ context.Context, c *client, req *kmsg.ProduceRequest, respond func(kmsg.Response)) {
	p := &pendingProduce{client: c, acks: req.Acks, respond: respond, release: c.RequestMemory().Release}
	p.resp = req.ResponseKind().(*kmsg.ProduceResponse)
	p.resp.Topics = make([]kmsg.ProduceResponseTopic, len(req.Topics))
	check := batchCheck{version: req.Version, permissions: c.permissions(), user: c.Principal.User, site: s.cfg.Site}
	image := s.cfg.Image()
	if check.permissions != nil {
		check.routes = s.cfg.Routes()
	}
	var batches []*replica.Append
	for i := range req.Topics {
		in, out := &req.Topics[i], &p.resp.Topics[i]
		out.Topic = in.Topic
		out.Partitions = make([]kmsg.ProduceResponseTopicPartition, len(in.Partitions))
		for j := range in.Partitions {
			response := &out.Partitions[j]
			records := in.Partitions[j].Records
			response.Default()
			response.Partition = in.Partitions[j].Partition
			response.BaseOffset = -1
			response.LogStartOffset = 0 // with -1, Java clients that get UNKNOWN_PRODUCER_ID wait for a more definite response
			id := metadata.PartitionID{Stream: in.Topic, Partition: response.Partition}
			err := checkTarget(req, image, id)
			if err == nil {
				slot := takeSlot(s.checks, c.Principal)
				err = check.validate(in.Topic, records)
				slot.Release()
			}
			if err == nil && drains(image, in.Topic) && !s.chargeDisk(c, len(records)) {
				err = reject(kerr.KafkaStorageError, "the disk is nearly full, and this client has used more space than is left for all others")
			}
			if err != nil {
				p.fail(response, err)
				continue
			}
			response.ErrorCode = kerr.RequestTimedOut.Code // until the batch completes
			batches = append(batches, &replica.Append{Partition: id, Batch: records, Acks: metadata.Acks(req.Acks), Done: func(a *replica.Append) { p.done(a, response) }})
		}
	}
	if p.inflight = len(batches); p.inflight == 0 {
		p.sendResponse()
		p.release()
		return
	}
	p.respondAfter(time.Duration(req.TimeoutMillis) * time.Millisecond)
	s.cfg.Leader.Deliver(batches)
}

// drains reports whether a stream's records add to the backlog. Other streams have reserved space.
func drains(image *metadata.Image, stream string) bool { return image.Streams[stream].Config.Drains() }

// chargeDisk charges bytes to the client's disk quota. It returns false if the write must be rejected.
func (s *Server) chargeDisk(c *client, bytes int) bool {
	return s.cfg.Disk.Take(c.Principal, "kafka@"+c.address().String(), bytes)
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

// pendingProduce is a Produce request whose batches are being stored. It responds exactly once, either when
// all batches have completed or when the request times out. Its memory stays in use until all batches have
// completed.
type pendingProduce struct {
	client  *client
	acks    int16
	respond func(kmsg.Response)
	release func() // releases the request's memory

	mu       sync.Mutex
	resp     *kmsg.ProduceResponse // nil once the response has been sent
	failed   bool                  // whether any batch failed
	inflight int                   // number of batches still in flight
	timer    *time.Timer
}

// fail records a batch's error. p.mu must be held unless no batch has been sent yet.
func (p *pendingProduce) fail(response *kmsg.ProduceResponseTopicPartition, err error) {
	code := errcode.Of(err)
	text := err.Error()
	if errors.Is(err, replica.ErrFull) { // clients retry on this code, just as MQTT devices do
		code = kerr.KafkaStorageError.Code
	}
	if rejection, ok := errors.AsType[*kafka.Rejection](err); ok {
		text = rejection.Message
	}
	if ke, ok := errors.AsType[*kerr.Error](err); ok {
		code = ke.Code
	}
	response.ErrorCode = code
	response.ErrorMessage = &text
	p.failed = true
}

func (p *pendingProduce) respondAfter(d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.timer = time.AfterFunc(d, p.sendResponse)
}

// done records a batch's result. The last batch to complete sends the response, unless it has already been
// sent.
func (p *pendingProduce) done(a *replica.Append, response *kmsg.ProduceResponseTopicPartition) {
	p.mu.Lock()
	switch {
	case p.resp == nil:
	case a.Err != nil:
		p.fail(response, a.Err)
	default:
		response.ErrorCode = 0
		response.BaseOffset = a.BaseOffset
	}
	p.inflight--
	last := p.inflight == 0
	p.mu.Unlock()
	if last {
		p.sendResponse()
		p.release()
	}
}

// sendResponse sends the response unless it has already been sent. A request with acks=0 has no response, so on
// error the connection is closed to let the client know.
func (p *pendingProduce) sendResponse() {
	p.mu.Lock()
	resp := p.resp
	failed := p.failed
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
			p.client.Close()
		}
		p.respond(nil)
	}
}

// initProducerID assigns a producer ID. As in Kafka, a client that asks for an epoch bump receives a new ID.
func (s *Server) initProducerID(_ context.Context, _ *client, req *kmsg.InitProducerIDRequest, respond func(kmsg.Response)) {
	resp := kmsg.NewPtrInitProducerIDResponse()
	if req.TransactionalID != nil {
		resp.ErrorCode = kerr.TransactionalIDAuthorizationFailed.Code
		resp.ProducerID = -1
		resp.ProducerEpoch = -1
	} else {
		resp.ProducerID = replica.NewClientID()
	}
	respond(resp)
}
