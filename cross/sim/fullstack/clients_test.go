package fullstack

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"cistern/bridge/status"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

// publishedRecord is a message that a client has sent. Its value is its index in the ledger.
type publishedRecord struct {
	source
	span
	acked bool // acknowledged with acks=all

	// Events that can justify an exception.
	lostUpstream bool                 // it was in the upstream topic when the topic was deleted
	doubts       []status.DoubtReason // the reasons for which gateways reported it as a possible duplicate
}

func (r publishedRecord) String() string {
	return fmt.Sprintf("{%s to %s, sent %s, acknowledged %s, lostUpstream=%t doubts=%v}",
		r.origin, r.partition, formatClock(r.from), formatClock(r.to), r.lostUpstream, r.doubts)
}

// source identifies a group of records that must stay in order.
type source struct {
	origin    string
	partition metadata.PartitionID
}

// put is an acknowledged write to the table.
type put struct {
	value int
	span
}

// ledger records everything that the clients have sent.
type ledger struct {
	records []publishedRecord
	values  map[string][]put // writes to the table by key, oldest first
}

// add registers a new record and returns it along with its index.
func (l *ledger) add(origin string, p metadata.PartitionID) (*batch.Record, int) {
	l.records = append(l.records, publishedRecord{source: source{origin, p}, span: span{from: time.Now()}})
	n := len(l.records) - 1
	return &batch.Record{Timestamp: time.Now().UnixMilli(), Value: []byte(strconv.Itoa(n))}, n
}

// recordAck records an acknowledgment, unless the process died before it could have sent it.
func (p *process) recordAck(n int, acks metadata.Acks) {
	if p.g.process == p {
		p.s.recordAck(n, acks)
	}
}

func (s *site) recordAck(n int, acks metadata.Acks) {
	if acks.Stronger(s.stream.Acks) != metadata.AcksAll {
		return
	}
	l := &s.ledger
	if r := &l.records[n]; !r.acked {
		r.acked, r.to = true, time.Now()
	}
}

// startClients starts three devices and a table writer on each gateway, plus Kafka clients of every kind.
func (s *site) startClients(ctx context.Context) {
	s.ledger.values = map[string][]put{}
	every := func(d time.Duration, do func()) {
		if s.isQuiet {
			d *= 4
		}
		go func() {
			for retry.Sleep(ctx, s.upTo(2*d)) == nil {
				do()
			}
		}()
	}
	for _, g := range s.gateways {
		every(time.Second, func() { g.publishOverMQTT(ctx) })
		every(250*time.Millisecond, func() {
			g.serve(func(p *process) { p.publish(fmt.Sprint("device at ", g.name, " ", p.start), device{p}) })
		})
		publish := withdrawingPublisher()
		every(400*time.Millisecond, func() { g.serve(publish) })
		value := 0
		every(time.Second, func() {
			value++
			g.serve(func(p *process) { p.put(value) })
		})
	}
	for _, acks := range []metadata.Acks{metadata.AcksNone, metadata.AcksLeader, metadata.AcksAll} {
		for client := range 2 {
			every(700*time.Millisecond, func() { s.anyGateway().serve(func(p *process) { p.produceWithoutID(client, acks) }) })
		}
		c := &producer{s: s, acks: acks, partition: s.anyPartition()}
		every(600*time.Millisecond, c.produce)
	}
}

// serve handles a client's request in the gateway's process, if that accepts clients.
func (g *gateway) serve(request func(*process)) {
	if p := g.serving(); p != nil {
		p.do(func() { request(p) })
	}
}

// publishOverMQTT runs one connection of a device that publishes with QoS 1. It resends nothing.
func (g *gateway) publishOverMQTT(ctx context.Context) {
	s, p := g.s, g.serving()
	if p == nil || p.config.removed {
		return
	}
	c, _, err := s.connect(p, "sensor-"+g.name, false)
	if err != nil {
		return
	}
	defer c.Close()
	for retry.Sleep(ctx, s.upTo(time.Second)) == nil {
		topic := fmt.Sprint(s.stream.Name, "/", s.pick(4), "/value")
		r, n := s.ledger.add(fmt.Sprint("sensor at ", c.LocalAddr()), p.routes.Router().PartitionOf(topic))
		if c.publish(topic, r.Value) != nil {
			return
		}
		s.count("messages acknowledged over MQTT")
		s.recordAck(n, metadata.AcksNone)
	}
}

func (s *site) anyPartition() metadata.PartitionID {
	return s.partitions()[s.pick(int(s.stream.Partitions))]
}

// publish publishes a message from a device, without waiting for the acknowledgment.
func (p *process) publish(origin string, c ingest.Completion) {
	id := p.s.anyPartition()
	r, n := p.s.ledger.add(origin, id)
	var from ingest.Sender
	from.Reviewer, _ = c.(ingest.Reviewer)
	_ = p.ingest.AppendFrom(p.ctx, from, id, r, c, uint64(n)) // a rejected message is never acknowledged
}

// device implements ingest.Completion.
type device struct{ p *process }

func (d device) Flush() {}

func (d device) Complete(n uint64, _ int64, err error) bool {
	if err == nil {
		d.p.recordAck(int(n), metadata.AcksNone)
	}
	return false
}

// withdrawingDevice is the connection of a device with QoS 2. It implements ingest.Reviewer.
type withdrawingDevice struct {
	device
	ended bool
}

func (d *withdrawingDevice) Review(w ingest.Wait) ingest.Decision {
	if w.IsStalled && !d.ended {
		d.ended = true
		d.p.s.count("connections with withdrawn records")
	}
	if d.ended {
		return ingest.Withdraw
	}
	return ingest.Send
}

// withdrawingPublisher returns a function that publishes with QoS 2, reconnecting if its connection has
// closed.
func withdrawingPublisher() func(*process) {
	var d *withdrawingDevice
	connections := 0
	return func(p *process) {
		if d == nil || d.p != p || d.ended {
			d = &withdrawingDevice{device: device{p}}
			connections++
		}
		p.publish(fmt.Sprint("device with QoS 2 at ", p.g.name, " ", connections), d)
	}
}

// put sets one of the gateway's keys in the table.
func (p *process) put(value int) {
	g := p.g
	key, began := fmt.Sprint(g.name, g.s.pick(4)), time.Now()
	if p.table.Put(p.ctx, key, []byte(strconv.Itoa(value))) == nil && g.running() == p {
		l := &g.s.ledger
		l.values[key] = append(l.values[key], put{value, span{began, time.Now()}})
	}
}

// newBatch returns a batch with a new record, and the record's index.
func (s *site) newBatch(origin string, id metadata.PartitionID, by batch.Producer) ([]byte, int) {
	r, n := s.ledger.add(origin, id)
	b := batch.NewBuilder(metadata.CodecNone)
	_, appendErr := b.Append(r)
	one, err := b.AppendTo(nil, by)
	if err := errors.Join(appendErr, err); err != nil {
		panic(err)
	}
	return one, n
}

// deliver sends the batch that contains record n, the way bridge/kafka/broker does. The returned channel
// receives the result.
func (p *process) deliver(id metadata.PartitionID, one []byte, n int, acks metadata.Acks) <-chan error {
	done := make(chan error, 1)
	a := &replica.Append{Partition: id, Batch: slices.Clone(one), Acks: acks, Done: func(a *replica.Append) {
		if a.Err == nil && acks != metadata.AcksNone { // acks=0 has no response
			p.recordAck(n, acks)
		}
		done <- a.Err
	}}
	p.site.Forward.Deliver([]*replica.Append{a})
	return done
}

// produceWithoutID sends a batch from a Kafka client that has no producer ID, and waits for the result. It does not retry.
func (p *process) produceWithoutID(client int, acks metadata.Acks) {
	id := p.s.anyPartition()
	one, n := p.s.newBatch(fmt.Sprint("client ", client, " with acks ", acks, " at ", p.g.name, " ", p.start), id, batch.NoProducer)
	<-p.deliver(id, one, n, acks)
}

// producer is a Kafka client with a producer ID. It resends its batch, through any gateway, until it is
// acknowledged.
type producer struct {
	s         *site
	acks      metadata.Acks
	partition metadata.PartitionID
	next      batch.Producer
	batch     []byte // the batch that has not been acknowledged yet
	n         int    // index of its record
}

func (p *producer) produce() {
	process := p.s.anyGateway().serving()
	if process == nil {
		return
	}
	if p.next.ID == 0 {
		p.next = batch.Producer{ID: replica.NewClientID()}
	}
	if p.batch == nil {
		p.batch, p.n = p.s.newBatch(fmt.Sprint("producer ", p.next.ID), p.partition, p.next)
	}
	var response <-chan error
	if !process.inspect(func() { response = process.deliver(p.partition, p.batch, p.n, p.acks) }) {
		return
	}
	select {
	case <-process.dead:
	case <-time.After(3*time.Second + p.s.slowestCommit()):
	case err := <-response:
		switch {
		case err == nil:
			p.batch = nil
			p.next.Sequence++
		case errors.Is(err, replica.ErrOutOfOrderSequence), errors.Is(err, replica.ErrUnknownProducer): // a real client reports these to the application
			p.s.count("producers that lost their sequence")
			p.batch, p.next = nil, batch.Producer{}
		}
	}
}
