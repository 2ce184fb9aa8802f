package kept

import (
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"strings"
	"sync/atomic"
	"time"

	"cistern/agent/api"
	"cistern/bridge/record"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore/ingest"
	"cistern/segstore/logreader"
)

// The partitions of metadata.KeptMessagesStream.
const (
	arrivals int32 = iota // new messages
	// passedOver holds those that a retry has left. In the same partition they would get mixed up with the newer ones that arrive
	// meanwhile.
	passedOver
)

var oldestFirst = []int32{passedOver, arrivals}

// Messages is the queue of rejected messages. Servers and bridges append to its first partition themselves. It implements
// mqtt.Keeper.
type Messages struct {
	queue
	quota   *quota.Disk  // divides the queue's share among the clients
	used    atomic.Int64 // bytes at the last measurement
	isSpent atomic.Bool

	changed chan struct{}          // signaled when the table has changed
	problem atomic.Pointer[string] // why this gateway's last step of a retry has failed
}

func newMessages(c *Config) *Messages {
	m := &Messages{queue: newQueue(c, metadata.KeptMessagesStream, 2), changed: make(chan struct{}, 1)}
	m.quota = quota.NewDisk(m.share(), func(quota.Shortage) {}) // the callers of Reserve name the device
	return m
}

var errNoSpace = fmt.Errorf("%w for this client's rejected messages", ingest.ErrFull)

// Reserve implements mqtt.Keeper.
func (m *Messages) Reserve(from quota.Principal, client string, size int) error {
	if !m.HasSpace(from, client) || !m.quota.Take(from, client, size) {
		return errNoSpace
	}
	return m.create(context.Background()) // even a QoS 0 message waits for that, once
}

// HasSpace implements mqtt.Keeper.
func (m *Messages) HasSpace(from quota.Principal, client string) bool {
	return !m.isSpent.Load() && !m.quota.Rejects(from, client) // the quota alone would let each new client in
}

// measure returns the number of bytes that are left of the queue's share.
func (m *Messages) measure() (free int64) {
	var used int64
	for _, n := range oldestFirst {
		if log := m.log(n); log != nil {
			used += log.UnreleasedBytes()
		}
	}
	free = max(0, m.share()-used)
	m.used.Store(used)
	m.isSpent.Store(free == 0)
	return free
}

// start returns the offset of the first waiting message in a partition.
func (m *Messages) start(n int32) int64 {
	log := m.log(n)
	if log == nil {
		return 0
	}
	return m.loadProgress().Next[n].in(log)
}

// countBefore returns the number of waiting messages, leaving out the arrivals from the given offset on.
func (m *Messages) countBefore(arrivalsEnd int64) (messages int64) {
	for _, n := range oldestFirst {
		log := m.log(n)
		if log == nil {
			continue
		}
		end := log.HighWatermark()
		if n == arrivals {
			end = min(end, arrivalsEnd)
		}
		messages += max(0, end-m.start(n))
	}
	return messages
}

// status returns nil if no message waits.
func (m *Messages) status() *api.Rejected {
	out := &api.Rejected{Messages: m.countBefore(math.MaxInt64), Bytes: m.used.Load(), MaxBytes: m.share()}
	if out.Messages == 0 {
		return nil
	}
	p := m.loadProgress()
	out.Retrying = p.Running != nil || m.loadRequest().ID != p.Request
	if problem := m.problem.Load(); problem != nil {
		out.Problem = *problem
	}
	for _, n := range oldestFirst {
		log := m.log(n)
		if log == nil || m.start(n) >= log.HighWatermark() {
			continue
		}
		if r, _ := logreader.RecordAt(log, log.HighWatermark()-1); r != nil {
			out.Client = human.Shorten(senderOf(r), maxNameLength)
			out.Topic = human.Shorten(string(r.Key), maxNameLength)
			out.Reason = record.RejectionOf(r).Reason
		}
	}
	return out
}

// maxNameLength limits the names that devices have chosen, in the status.
const maxNameLength = 64

// request is what an operator has asked for last. Any gateway puts it into the table, whose leader carries it out.
type request struct {
	ID     string   `msgpack:"id"`
	End    position `msgpack:"end"` // in arrivals; the operator has not seen later messages
	Delete bool     `msgpack:"delete,omitempty"`

	// A retry sends only to these, as in api.RetryRequest.
	Stream    string `msgpack:"stream,omitempty"`
	Partition int32  `msgpack:"partition,omitempty"`
}

const requestKey = "rejected/request"

func (m *Messages) loadRequest() request {
	value, _ := m.cfg.Table.Get(requestKey)
	return decode[request](value)
}

// Retry sends the waiting messages that are allowed now to their streams. It waits a few seconds for the result. If that takes
// longer, the site goes on by itself. It returns nil if no message waits.
func (m *Messages) Retry(ctx context.Context, selection api.RetryRequest) (*api.RejectedRetry, error) {
	end, err := m.end(ctx)
	if err != nil || m.countBefore(end.Offset) == 0 {
		return nil, err
	}
	req := request{ID: newRequestID(), End: end, Stream: selection.Stream, Partition: selection.Partition}
	p, err := m.submit(ctx, req)
	if err != nil {
		return nil, err
	}
	result := &api.RejectedRetry{Running: true}
	if p.Request == req.ID {
		result = &api.RejectedRetry{Running: p.Running != nil, Sent: p.Sent, Left: p.Left, Reason: p.Reason}
	}
	if problem := m.problem.Load(); problem != nil && result.Running {
		result.Problem = *problem
	}
	return result, nil
}

// Skip implements api.SkipDrain for metadata.RejectedStream. It deletes the waiting messages, except the arrivals from offset
// req.To on, and ends a retry.
func (m *Messages) Skip(ctx context.Context, req api.SkipRequest) (api.SkipResponse, error) {
	end, err := m.end(ctx)
	if err != nil {
		return api.SkipResponse{}, err
	}
	if req.To != api.SkipToEnd && req.To < end.Offset {
		end = positionAt(m.log(arrivals), req.To)
	}
	response := api.SkipResponse{Next: end.Offset, Records: m.countBefore(end.Offset)}
	if req.DryRun || response.Records == 0 {
		return response, nil
	}
	deletion := request{ID: newRequestID(), End: end, Delete: true}
	p, err := m.submit(ctx, deletion)
	if err != nil {
		return api.SkipResponse{}, err
	}
	m.cfg.Logger.Error("rejected messages deleted manually", "messages", response.Records, "reason", req.Reason)
	if p.Request != deletion.ID {
		return api.SkipResponse{}, fault.OutcomeUnknown.Errorf("the site has the request, but has not deleted the messages yet; `cistern status` shows how many are left")
	}
	return response, nil
}

// end returns the position after the last acknowledged arrival.
func (m *Messages) end(ctx context.Context) (position, error) {
	if _, err := m.catchUp(ctx, passedOver); err != nil {
		return position{}, err
	}
	log, err := m.catchUp(ctx, arrivals)
	if log == nil {
		return position{}, err
	}
	return positionAt(log, log.HighWatermark()), nil
}

func newRequestID() string {
	return "retry-" + time.Now().UTC().Format("20060102T150405Z") + "-" + strings.ToLower(rand.Text()[:6])
}

// submit stores a request, and waits a limited time until it is carried out. It returns the progress by then.
func (m *Messages) submit(ctx context.Context, req request) (progress, error) {
	ctx, cancel := m.withTimeout(ctx)
	defer cancel()
	if err := m.cfg.Table.Put(ctx, requestKey, encode(req)); err != nil {
		return progress{}, fault.OutcomeUnknown.Errorf("the site has not acknowledged the request: %w", err)
	}
	for range m.cfg.Table.Changes(ctx) {
		if p := m.loadProgress(); p.Request == req.ID && p.Running == nil {
			break
		}
	}
	return m.loadProgress(), nil
}
