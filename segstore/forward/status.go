package forward

import (
	"time"

	"cistern/gossip/metadata"
)

// Status describes the state of a Forwarder.
type Status struct {
	Partitions []PartitionStatus // partitions with records waiting for their leader, sorted by name
	Resent     int64             // batches that were sent again after an error, since startup
}

// PartitionStatus describes the records of one partition that its leader does not have yet.
type PartitionStatus struct {
	Partition metadata.PartitionID
	Held      int64     // records that have waited in memory for longer than heldAfter
	Since     time.Time // when the oldest of them was submitted
	Cause     string    // the leader's last error; empty after a success
}

// Status returns the partitions that have a backlog for their leader.
func (f *Forwarder) Status() Status {
	s := Status{}
	now := time.Now()
	for _, r := range f.all() {
		r.mu.Lock()
		p := r.q.status(now)
		s.Resent += r.q.Counts().Resent
		r.mu.Unlock()
		if p.Held > 0 {
			s.Partitions = append(s.Partitions, p)
		}
	}
	return s
}

// heldAfter is how long a record waits in memory before Status counts it.
const heldAfter = time.Second

func (q *Queue) status(now time.Time) PartitionStatus {
	p := PartitionStatus{Partition: q.partition}
	for _, it := range q.pending() {
		if now.Sub(it.since) < heldAfter {
			continue
		}
		if p.Since.IsZero() || it.since.Before(p.Since) {
			p.Since = it.since
		}
		p.Held += int64(it.Records)
	}
	if q.lastErr != nil {
		p.Cause = q.lastErr.Error()
	}
	return p
}
