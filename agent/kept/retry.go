package kept

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"slices"
	"time"

	"cistern/agent/api"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/logreader"
	"cistern/segstore/replica"
	"cistern/segstore/table"
)

// The leader of the table carries out the operator's requests for rejected messages. A retry goes through the queue once, oldest
// first, and moves each message either to its stream or to the end of passedOver. It does so in steps:
//
//  1. Judge the next few thousand messages, and store where each one goes (plan).
//  2. Append them there as an idempotent producer (move.go).
//  3. Store that they are gone from the queue, along with the next plan.
//
// After a failure, the next leader repeats the stored step. It builds the same batches with the same sequence numbers, even if
// the ACL has changed since, so each partition stores them once.

// Judge decides whether a rejected message is allowed now. It is implemented by mqtt.Judge, where the method is documented.
type Judge interface {
	Readmit(kept *batch.Record, retryID string) (metadata.PartitionID, batch.Record, error)
}

// progress is the state of the queue. Only the leader of the table writes it.
type progress struct {
	Next    [2]position `msgpack:"next"` // of the first waiting message, by partition
	Running *retryState `msgpack:"running,omitempty"`
	Seen    seen        `msgpack:"seen,omitempty"`

	// The request that was begun last, and its result so far.
	Request string `msgpack:"request"`
	Sent    int64  `msgpack:"sent,omitempty"`
	Left    int64  `msgpack:"left,omitempty"`
	Reason  string `msgpack:"reason,omitempty"` // why the first of those is left
}

// retryState is a retry that has begun.
type retryState struct {
	Request request     `msgpack:"request,noinline"`
	End     [2]position `msgpack:"end"` // by partition
	Step    *step       `msgpack:"step,omitempty"`

	Producer int64    `msgpack:"producer"`
	Held     []uint32 `msgpack:"held,omitempty"` // sorted; see checkOrder
}

// step says where the messages at the offsets From to To-1 of a partition go.
type step struct {
	Partition int32                  `msgpack:"partition"`
	From      int64                  `msgpack:"from"`
	To        int64                  `msgpack:"to"`
	Targets   []metadata.PartitionID `msgpack:"targets"` // the first is passedOver
	Choices   []byte                 `msgpack:"choices"` // for each message, an index in Targets or dropped; empty if they are lost
}

// dropped is the choice for a second copy of a message.
const dropped = 255

// Limits of a step. It has to fit in a value of the table, and its messages for one partition in a batch.
const (
	maxStepMessages = 8192
	maxStepBytes    = metadata.MaxBatchBytes / 2
	maxStepTargets  = 32
)

const progressKey = "rejected/progress"

func (m *Messages) loadProgress() progress {
	value, _ := m.cfg.Table.Get(progressKey)
	return decode[progress](value)
}

// retryDelay is the pause after a step has failed.
const retryDelay = time.Second

// runRequests carries out the requests whenever this gateway leads the table, until ctx is canceled.
func (m *Messages) runRequests(ctx context.Context, newJudge func() (Judge, error)) {
	leadChanged, unwatch := m.cfg.Table.WatchLead()
	defer unwatch()
	for ctx.Err() == nil {
		hasAdvanced, err := m.advance(ctx, newJudge)
		var again <-chan time.Time
		if err != nil && ctx.Err() == nil {
			again = time.After(retryDelay)
			if m.problem.Swap(new(err.Error())) == nil {
				m.cfg.Logger.Warn("rejected messages can't be sent or deleted now; trying again", "error", err)
			}
		} else {
			m.problem.Store(nil)
		}
		if hasAdvanced {
			continue
		}
		select {
		case <-ctx.Done():
		case <-again:
		case <-m.changed:
		case <-leadChanged:
		}
	}
}

// advance does the next piece of work, and reports whether there was any.
func (m *Messages) advance(ctx context.Context, newJudge func() (Judge, error)) (bool, error) {
	epoch, leads := m.cfg.Table.Lead()
	if !leads {
		return false, nil
	}
	if err := m.cfg.Table.AwaitEnd(ctx); err != nil { // a previous leader, or a write that seemed to fail, may have stored a plan
		return false, err
	}
	w := &worker{Messages: m, progress: m.loadProgress()}
	req := m.loadRequest()
	isNew := req.ID != w.Request
	if !isNew && w.Running == nil {
		return false, nil
	}
	isDeletion := isNew && req.Delete
	err := w.open(ctx)
	if err == nil && !isDeletion {
		w.judge, err = newJudge()
	}
	switch {
	case err != nil:
	case isDeletion:
		w.delete(req)
	case w.Running == nil:
		err = w.begin(ctx, req)
	case w.Running.Step == nil:
		err = w.plan(ctx)
	default:
		err = w.finishStep(ctx)
	}
	if err == nil { // without a timeout: a plan that turned up later would replace one that is being carried out
		err = m.cfg.Table.Write(ctx, epoch, 0, []table.Change{{Key: progressKey, Value: encode(w.progress)}})
	}
	return err == nil, err
}

// worker changes a copy of the progress.
type worker struct {
	*Messages
	progress
	judge Judge
	logs  [2]*segstore.Log
}

func (w *worker) open(ctx context.Context) (err error) {
	for _, n := range oldestFirst {
		if w.logs[n], err = w.catchUp(ctx, n); w.logs[n] == nil {
			return cmp.Or(err, errors.New("the site has no rejected messages"))
		}
	}
	return nil
}

// endsOf returns the positions up to which a request applies.
func (w *worker) endsOf(req request) (ends [2]position) {
	ends[arrivals] = req.End
	ends[passedOver] = positionAt(w.logs[passedOver], w.logs[passedOver].HighWatermark())
	return ends
}

func (w *worker) delete(req request) {
	for n, end := range w.endsOf(req) {
		if w.Next[n].in(w.logs[n]) < end.in(w.logs[n]) {
			w.Next[n] = end
		}
	}
	w.progress = progress{Next: w.Next, Seen: w.Seen, Request: req.ID}
}

// begin begins a retry, unless that would only copy the whole queue.
func (w *worker) begin(ctx context.Context, req request) error {
	w.progress = progress{Next: w.Next, Seen: w.Seen, Request: req.ID}
	w.Running = &retryState{Request: req, End: w.endsOf(req), Producer: replica.NewGatewayID()}
	for _, n := range oldestFirst {
		from, to := w.remaining(n)
		reader := w.reader(w.logs[n], from)
		for r, gap := range reader.Until(ctx, to) {
			if gap != nil || record.KeptIDOf(r) != "" || w.choose(r).partition != w.id(passedOver) {
				w.Left = 0
				w.Reason = ""
				return nil
			}
			w.Left++
		}
		if reader.Err != nil {
			return reader.Err
		}
	}
	w.Running = nil
	return nil
}

// remaining returns the offsets of a partition that the retry has yet to go through.
func (w *worker) remaining(n int32) (from, to int64) {
	return w.Next[n].in(w.logs[n]), w.Running.End[n].in(w.logs[n])
}

type choice struct {
	partition metadata.PartitionID
	bytes     int
}

// choose returns where a message goes.
func (w *worker) choose(kept *batch.Record) choice {
	req := &w.Running.Request
	to, admitted, err := w.judge.Readmit(kept, req.ID)
	if err = w.Running.checkOrder(kept, err); err == nil {
		err = w.cfg.Records.CheckSize(to, &admitted)
	}
	selection := api.RetryRequest{Stream: req.Stream, Partition: req.Partition}
	if err == nil && !selection.Selects(to) {
		err = fmt.Errorf("it belongs to %s", to)
	}
	if err == nil {
		return choice{to, batch.SingleRecordSize(&admitted)}
	}
	if w.Reason == "" {
		w.Reason = fmt.Sprintf("%.*q from %.*q: %v", maxNameLength, kept.Key, maxNameLength, senderOf(kept), err)
	}
	return choice{w.id(passedOver), batch.SingleRecordSize(kept)}
}

// maxHeld is the number of senders' topics that checkOrder can remember.
const maxHeld = 4096

var errAllowedTooLate = errors.New("it became allowed during the retry, after earlier ones were left")

// checkOrder keeps a sender's topic in order if the ACL changes during the retry: once one of its messages is left, so are the
// later ones. It takes and returns the reason to leave a message, or nil. One that is too large says nothing about the others.
func (r *retryState) checkOrder(kept *batch.Record, reason error) error {
	hash := fnv.New32a()
	// The request's ID keeps a collision from recurring in the next retry.
	hash.Write([]byte(r.Request.ID + "\x00" + senderOf(kept) + "\x00" + record.UserOf(kept) + "\x00"))
	hash.Write(kept.Key)
	i, isHeld := slices.BinarySearch(r.Held, hash.Sum32())
	switch {
	case isHeld:
		return cmp.Or(reason, errAllowedTooLate)
	case reason != nil && !errors.Is(reason, ingest.ErrTooLarge) && len(r.Held) < maxHeld:
		r.Held = slices.Insert(r.Held, i, hash.Sum32())
	}
	return reason
}

// senderOf returns the client ID or the bridge of a rejected message.
func senderOf(r *batch.Record) string { return cmp.Or(record.ClientOf(r), record.BridgeOf(r)) }

// plan plans the next step, or ends the retry if there is none.
func (w *worker) plan(ctx context.Context) error {
	for _, n := range oldestFirst {
		from, to := w.remaining(n)
		if from >= to {
			continue
		}
		if w.cfg.IsDiskLow() { // new readings need the space, and these messages are safe where they are
			return errors.New("the backlog has nearly filled a disk")
		}
		return w.planStep(ctx, &step{Partition: n, From: from, To: from, Targets: []metadata.PartitionID{w.id(passedOver)}}, to)
	}
	w.cfg.Logger.Info("rejected messages were sent, at an operator's request", "sent", w.Sent, "left", w.Left)
	w.Running = nil
	return nil
}

// planStep extends an empty step toward end, and makes it the retry's.
func (w *worker) planStep(ctx context.Context, s *step, end int64) error {
	reader := w.reader(w.logs[s.Partition], s.From)
	var header batch.Header
	reader.Select = func(b *logreader.Batch) bool { header = b.Header; return true }
	seen := slices.Clone(w.Seen)
	bytes := 0
	for r, gap := range reader.Until(ctx, min(end, s.From+maxStepMessages)) {
		if gap != nil {
			if s.To == s.From {
				s.To = min(gap.To, end)
				w.cfg.logLoss(gap)
			}
			break
		}
		c := w.choose(r)
		if bytes += c.bytes; len(s.Choices) > 0 && (bytes > maxStepBytes || len(s.Targets) == maxStepTargets) {
			break
		}
		if !slices.Contains(s.Targets, c.partition) {
			s.Targets = append(s.Targets, c.partition)
		}
		index := byte(slices.Index(s.Targets, c.partition))
		if seen.visit(&header, r) {
			index = dropped
		}
		s.Choices = append(s.Choices, index)
		s.To++
	}
	if reader.Err != nil {
		return reader.Err
	}
	w.Seen = seen
	w.Running.Step = s
	return nil
}

// finishStep carries out the stored step.
func (w *worker) finishStep(ctx context.Context) error {
	s := w.Running.Step
	if err := w.move(ctx, s); err != nil {
		return err
	}
	for _, index := range s.Choices {
		switch index {
		case dropped:
		case 0:
			w.Left++
		default:
			w.Sent++
		}
	}
	w.Next[s.Partition] = positionAt(w.logs[s.Partition], s.To)
	w.Running.Step = nil
	_ = w.plan(ctx) // that saves a write; after an error, the next call plans
	return nil
}
