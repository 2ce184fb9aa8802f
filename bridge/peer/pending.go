package peer

import (
	"fmt"
	"sync"
	"time"

	"cistern/bridge/kafka/errcode"
	"cistern/gossip/metadata"
	"cistern/segstore/replica"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// pendingProduce is a Produce request whose batches are being stored. It is answered once: when all
// batches are done, or after a time limit.
type pendingProduce struct {
	respond func(kmsg.Response)

	mu      sync.Mutex
	resp    *kmsg.ProduceResponse // nil after the answer
	waiting int                   // number of batches that are not done
	timer   *time.Timer
}

// newPendingProduce returns the request and its valid batches. The response begins with
// REQUEST_TIMED_OUT for each batch, and done replaces that. So the response can be sent at any
// time.
func newPendingProduce(r *kmsg.ProduceRequest, respond func(kmsg.Response)) (*pendingProduce, []*replica.Append) {
	pending := &pendingProduce{respond: respond, resp: kmsg.NewPtrProduceResponse()}
	pending.resp.Topics = make([]kmsg.ProduceResponseTopic, len(r.Topics))
	var batches []*replica.Append
	for i := range r.Topics {
		in, out := &r.Topics[i], &pending.resp.Topics[i]
		out.Topic = in.Topic
		out.Partitions = make([]kmsg.ProduceResponseTopicPartition, len(in.Partitions))
		for j := range in.Partitions {
			p, answer := &in.Partitions[j], &out.Partitions[j]
			answer.Default()
			answer.Partition, answer.BaseOffset = p.Partition, -1
			if answer.ErrorCode, answer.ErrorMessage = checkBatch(r.Acks, p.Records); answer.ErrorCode != 0 {
				continue
			}
			answer.ErrorCode = kerr.RequestTimedOut.Code
			batches = append(batches, &replica.Append{
				Partition: metadata.PartitionID{Stream: in.Topic, Partition: p.Partition},
				Batch:     p.Records,
				Acks:      metadata.Acks(r.Acks),
				Done:      func(a *replica.Append) { pending.done(a, answer) },
			})
		}
	}
	pending.waiting = len(batches)
	return pending, batches
}

// checkBatch returns an error code if a batch is invalid, else 0.
func checkBatch(acks int16, records []byte) (code int16, text *string) {
	switch {
	case acks != int16(metadata.AcksAll) && acks != int16(metadata.AcksLeader):
		return kerr.InvalidRequiredAcks.Code, nil
	case len(records) == 0:
		return errcode.Of(replica.ErrCorrupt), textOf(fmt.Errorf("%w: it is empty", replica.ErrCorrupt))
	case len(records) > metadata.LargeBatchBytesMax:
		return errcode.Of(replica.ErrTooLarge), textOf(fmt.Errorf("%w: %d bytes, at most %d", replica.ErrTooLarge, len(records), metadata.LargeBatchBytesMax))
	}
	return 0, nil
}

// answerAfter sends the response after d, even if some batches are not done.
func (p *pendingProduce) answerAfter(d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.timer = time.AfterFunc(d, p.answer)
}

// done sets the result of a batch. The last batch sends the response, unless it was sent already.
func (p *pendingProduce) done(a *replica.Append, answer *kmsg.ProduceResponseTopicPartition) {
	p.mu.Lock()
	if p.resp != nil {
		answer.ErrorCode, answer.BaseOffset = errcode.Of(a.Err), a.BaseOffset
		if a.Err != nil {
			answer.BaseOffset, answer.ErrorMessage = -1, textOf(a.Err)
		}
	}
	p.waiting--
	last := p.waiting == 0
	p.mu.Unlock()
	if last {
		p.answer()
	}
}

// answer sends the response, unless it was sent already.
func (p *pendingProduce) answer() {
	p.mu.Lock()
	resp := p.resp
	p.resp = nil
	if p.timer != nil {
		p.timer.Stop()
	}
	p.mu.Unlock()
	if resp != nil {
		p.respond(resp)
	}
}
