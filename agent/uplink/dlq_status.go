package uplink

import (
	"context"
	"fmt"
	"slices"
	"time"

	"cistern/agent/admin/tail"
	"cistern/agent/api"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// partitions returns the number of dead letters for each partition.
func (dq *dlq) partitions() map[metadata.PartitionID]int64 {
	records := map[metadata.PartitionID]int64{}
	for _, s := range dq.currentSets() {
		if n := s.count(); n > 0 {
			records[s.origin] += n
		}
	}
	return records
}

// status describes the dead letters, given the partitions that the drain is running. It returns nil if the
// queue is empty and healthy.
func (dq *dlq) status(running []status.PartitionDrain) *api.DLQ {
	dq.mu.Lock()
	defer dq.mu.Unlock()
	out := &api.DLQ{Streams: map[string]int64{}}
	if dq.failure != nil { // failed writes are reported by the drain
		out.Problem = dq.failure.Error()
	}
	for _, s := range dq.sets() {
		records := s.count()
		if s.retrying {
			r := api.Retry{Partition: s.origin.String(), Records: records, State: status.DrainWaiting}
			id := dq.retryLog(s).id
			if i := slices.IndexFunc(running, func(p status.PartitionDrain) bool { return p.Partition == id }); i >= 0 {
				r.State = running[i].State
				r.Error = running[i].Reason
			}
			out.Retries = append(out.Retries, r)
		}
		if records > 0 {
			out.Records += records
			out.Streams[s.origin.Stream] += records
			s.addReasons(out)
		}
	}
	if out.Records == 0 && len(out.Retries) == 0 && out.Problem == "" {
		return nil
	}
	return out
}

// addReasons adds a set's rejections to the status.
func (s *rejectedSet) addReasons(out *api.DLQ) {
	_, n := s.lastNote()
	if n == nil {
		return
	}
	for _, r := range n.sums() {
		out.Reasons = api.AddRejection(out.Reasons, r)
	}
	if n.Last.Before(out.Last) {
		return
	}
	out.Last = n.Last
	out.Reason = human.OneLine(n.Detail)
	out.Key = ""
	if r := recordAt(s.records, n.Next-1); r != nil {
		out.Key = string(r.Key)
	}
}

// losses returns the dead letters that were lost on disk.
func (dq *dlq) losses() []segstore.Loss {
	dq.mu.Lock()
	defer dq.mu.Unlock()
	if dq.store == nil {
		return nil
	}
	all := slices.DeleteFunc(dq.store.Losses(), func(l segstore.Loss) bool { return l.Partition != 0 }) // partition 1 holds notes, not records
	for i := range all {
		all[i].Stream = metadata.DLQStream
	}
	return all
}

// dismissLosses dismisses what losses returns.
func (dq *dlq) dismissLosses() error {
	dq.mu.Lock()
	defer dq.mu.Unlock()
	if dq.store == nil {
		return nil
	}
	return dq.store.DismissLosses()
}

// describeDLQ adds the dead letters and the progress of their retries to the status.
func (u *Upstream) describeDLQ(d *api.Document) {
	here := u.dlq.partitions()
	var running []status.PartitionDrain
	if u.Drain != nil && len(here) > 0 {
		running = u.Drain.Status().Partitions
	}
	d.DLQ = u.dlq.status(running)
	for s, p := range d.Partitions() {
		if s.Origin == "" {
			p.InDLQ = here[s.ID(p)]
			s.InDLQ += p.InDLQ
		}
	}
}

// dlqPollInterval is how often a tail that follows the dead-letter queue checks for new records. It has to poll,
// because sets come and go and there is no single log to watch.
const dlqPollInterval = 500 * time.Millisecond

// TailDLQ emits the dead letters that q selects. It ignores q.Since, q.Last and q.Limit.
func (u *Upstream) TailDLQ(ctx context.Context, q api.TailQuery, emit tail.Emit) error {
	from := u.dlq
	if err := from.checkOpen(); err != nil {
		return err
	}
	next := map[*segstore.Log]int64{} // next offset in each set; a log keeps its identity when it is orphaned
	for first := true; ; first = false {
		for _, s := range from.currentSets() {
			end := s.records.EndOffset()
			if first && !q.Beginning {
				next[s.records] = end
			}
			if err := s.emit(ctx, q.Filter, emit, max(next[s.records], s.records.Released()), end); err != nil {
				return err
			}
			next[s.records] = end
		}
		if !q.Follow {
			return nil
		}
		if err := retry.Sleep(ctx, dlqPollInterval); err != nil {
			return err
		}
	}
}

// emit emits a set's records from first to end-1, adding a header with each record's origin and rejection
// reason.
func (s *rejectedSet) emit(ctx context.Context, filter string, emit tail.Emit, first, end int64) error {
	at := s.notes.EndOffset()
	for ; first < end && at > 0; at-- { // go back to the note of the first record
		if n := s.note(at - 1); n != nil && n.Next <= first {
			break
		}
	}
	var n *rejectionNote
	records := tail.Range{Log: s.records, Partition: metadata.PartitionID{Stream: metadata.DLQStream, Partition: s.origin.Partition}, Next: first, End: end}
	return records.Emit(ctx, filter, func(r *api.TailRecord) error {
		for ; (n == nil || n.Next <= r.Offset) && at < s.notes.EndOffset(); at++ {
			n = s.note(at)
		}
		reason := "the reason is not known"
		if n != nil && n.First <= r.Offset && r.Offset < n.Next {
			reason = n.Reason + ": " + human.OneLine(n.Detail)
		}
		r.Headers = append(r.Headers, api.TailHeader{Key: record.HeaderRejected, Value: fmt.Sprintf("%s: %s", s.origin, reason)})
		return emit(r)
	})
}
