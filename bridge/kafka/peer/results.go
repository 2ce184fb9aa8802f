package peer

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"cistern/bridge/kafka/errcode"
	"cistern/gossip/metadata"
	"cistern/segstore/replica"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// results is the leader's side of a Produce connection. It reports each batch's result in the next response,
// regardless of which request the batch arrived in, so a partition that is waiting for its followers never
// holds up a response. See the package comment.
type results struct {
	timeout time.Duration // see ProduceWait

	mu      sync.Mutex
	open    []*request                         // requests that have no response yet, oldest first
	pending map[metadata.PartitionID][]*result // unfinished, or queued behind an unfinished one; oldest first
	ready   []*result                          // to be sent in the next response
	due     bool                               // ready is overdue, so respond to the next request immediately
	gather  *time.Timer                        // runs while ready is waiting for more results; nil otherwise
}

// request is a Produce request. A request without batches is a poll.
type request struct {
	respond func(kmsg.Response)
	results []result
	pending int         // number of results that are not ready
	timer   *time.Timer // fires after resultWait, then after the rest of the timeout; nil for a poll
}

// result is the outcome of one batch.
type result struct {
	request  *request
	stream   string
	response kmsg.ProduceResponseTopicPartition
	finished bool
}

func (r *result) partition() metadata.PartitionID {
	return metadata.PartitionID{Stream: r.stream, Partition: r.response.Partition}
}

func newResults(timeout time.Duration) *results {
	return &results{timeout: timeout, pending: map[metadata.PartitionID][]*result{}}
}

// add registers a request and returns its valid batches for the caller to append.
func (rs *results) add(in *kmsg.ProduceRequest, respond func(kmsg.Response)) (batches []*replica.Append) {
	req := &request{respond: respond}
	generation := getOffset(&in.UnknownTags, generationTag)
	delay := time.Duration(getOffset(&in.UnknownTags, delayTag))
	for _, t := range in.Topics {
		req.pending += len(t.Partitions)
	}
	req.results = make([]result, 0, req.pending) // must not be reallocated, because pointers to its elements are kept

	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.open = append(rs.open, req)
	if rs.due {
		rs.respond()
	}
	if req.pending > 0 {
		req.timer = time.AfterFunc(resultWait, func() { rs.stopWaiting(req) })
	}
	for _, t := range in.Topics {
		for _, p := range t.Partitions {
			req.results = append(req.results, result{request: req, stream: t.Topic})
			r := &req.results[len(req.results)-1]
			r.response.Default()
			r.response.Partition = p.Partition
			rs.pending[r.partition()] = append(rs.pending[r.partition()], r)
			if code, text := checkBatch(in.Acks, p.Records); code != 0 {
				rs.finish(r, -1, code, text)
				continue
			}
			done := func(a *replica.Append) { rs.done(r, a) }
			batches = append(batches, &replica.Append{Partition: r.partition(), Batch: p.Records, Acks: metadata.Acks(in.Acks), Delay: delay, Generation: generation, Done: done})
		}
	}
	return batches
}

func (rs *results) done(r *result, a *replica.Append) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if a.Err != nil {
		rs.finish(r, -1, errcode.Of(a.Err), errorText(a.Err))
		return
	}
	rs.finish(r, a.BaseOffset, 0, nil)
}

// finish sets a result, unless it has already timed out. A partition's results become ready in batch order,
// because the sender has no other way to match them to their batches. rs.mu must be held.
func (rs *results) finish(r *result, base int64, code int16, text *string) {
	if r.finished {
		return
	}
	r.finished = true
	r.response.BaseOffset = base
	r.response.ErrorCode = code
	r.response.ErrorMessage = text
	id := r.partition()
	list := rs.pending[id]
	for ; len(list) > 0 && list[0].finished; list = list[1:] {
		rs.ready = append(rs.ready, list[0])
		req := list[0].request
		list[0] = nil
		if req.pending--; req.pending == 0 {
			req.timer.Stop()
			rs.respondThrough(req)
			rs.flush()
		}
	}
	rs.pending[id] = list
	if len(list) == 0 {
		delete(rs.pending, id)
	}
	if len(rs.ready) > 0 && rs.gather == nil {
		rs.gather = time.AfterFunc(resultWait, func() {
			rs.mu.Lock()
			defer rs.mu.Unlock()
			rs.flush()
		})
	}
}

// stopWaiting responds to a request whose batches are taking longer than resultWait, which frees its slot in
// the sender's window.
func (rs *results) stopWaiting(req *request) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if req.pending > 0 {
		rs.respondThrough(req)
		rs.flush()
		req.timer = time.AfterFunc(rs.timeout-resultWait, func() { rs.expire(req) })
	}
}

// expire fails a request's unfinished batches with REQUEST_TIMED_OUT.
func (rs *results) expire(req *request) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	for i := range req.results {
		rs.finish(&req.results[i], -1, kerr.RequestTimedOut.Code, nil)
	}
}

// respondThrough responds to req if it is still open, and first to all earlier requests, since responses must
// stay in order. rs.mu must be held.
func (rs *results) respondThrough(req *request) {
	for range slices.Index(rs.open, req) + 1 {
		rs.respond()
	}
}

// flush sends the ready results now if a request is open, and otherwise marks them for the next one. rs.mu
// must be held.
func (rs *results) flush() {
	for len(rs.ready) > 0 && len(rs.open) > 0 {
		rs.respond()
	}
	rs.due = len(rs.ready) > 0
}

// respond sends the ready results in the response to the oldest open request. rs.mu must be held.
func (rs *results) respond() {
	resp := kmsg.NewPtrProduceResponse()
	n := min(len(rs.ready), MaxProducePartitions)
	for i, r := range rs.ready[:n] {
		if i == 0 || r.stream != rs.ready[i-1].stream {
			resp.Topics = append(resp.Topics, kmsg.ProduceResponseTopic{Topic: r.stream})
		}
		t := &resp.Topics[len(resp.Topics)-1]
		t.Partitions = append(t.Partitions, r.response)
	}
	rs.ready = slices.Delete(rs.ready, 0, n)
	rs.due = len(rs.ready) > 0
	if rs.gather != nil {
		rs.gather.Stop()
		rs.gather = nil
	}
	rs.open[0].respond(resp)
	rs.open = slices.Delete(rs.open, 0, 1)
}

// checkBatch returns an error code if a batch is invalid, and 0 otherwise.
func checkBatch(acks int16, records []byte) (code int16, text *string) {
	switch {
	case acks != int16(metadata.AcksAll) && acks != int16(metadata.AcksLeader):
		return kerr.InvalidRequiredAcks.Code, nil
	case len(records) == 0:
		return errcode.Of(replica.ErrCorrupt), errorText(fmt.Errorf("%w: it is empty", replica.ErrCorrupt))
	case len(records) > metadata.MaxLargeBatchBytes:
		return errcode.Of(replica.ErrTooLarge), errorText(fmt.Errorf("%w: %d bytes, at most %d", replica.ErrTooLarge, len(records), metadata.MaxLargeBatchBytes))
	}
	return 0, nil
}
