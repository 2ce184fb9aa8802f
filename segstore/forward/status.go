package forward

import (
	"slices"
	"time"

	"cistern/gossip/metadata"
)

// Status describes the state of a Forwarder.
type Status struct {
	Partitions []PartitionStatus // partitions with records waiting for their leader, sorted by name
	Counts     Counts            // summed over all partitions, since startup
}

// PartitionStatus describes the records of one partition that its leader does not have yet.
type PartitionStatus struct {
	Partition metadata.PartitionID
	Parked    int64     // records in the parked log that have not been handed over
	Held      int64     // records that have waited in memory for longer than heldAfter
	Since     time.Time // when the oldest record was parked or submitted; the startup time if it is from an earlier process
	Cause     string    // the leader's last error; empty after a success
}

// Status returns the partitions that have a backlog for their leader, and the counters.
func (f *Forwarder) Status() Status {
	s, now := Status{}, time.Now()
	for _, r := range f.all() {
		r.mu.Lock()
		p := r.q.status(now)
		s.Counts.Add(r.q.Counts())
		r.mu.Unlock()
		if p.Parked+p.Held > 0 || p.Cause != "" {
			s.Partitions = append(s.Partitions, p)
		}
	}
	slices.SortFunc(s.Partitions, func(a, b PartitionStatus) int { return a.Partition.Compare(b.Partition) })
	return s
}

// heldAfter is how long a record waits in memory before Status counts it.
const heldAfter = time.Second

func (q *Queue) status(now time.Time) PartitionStatus {
	p := PartitionStatus{Partition: q.partition, Parked: q.end - q.pos}
	if p.Parked > 0 {
		p.Since = q.since
	}
	for _, it := range q.pending() {
		if now.Sub(it.since) < heldAfter {
			break
		}
		if p.Since.IsZero() {
			p.Since = it.since
		}
		p.Held += int64(it.Records)
	}
	if q.lastErr != nil {
		p.Cause = q.lastErr.Error()
	}
	return p
}

// Add adds d to c.
func (c *Counts) Add(d Counts) {
	c.Parked += d.Parked
	c.Acked += d.Acked
	c.HandedOff += d.HandedOff
	c.Resent += d.Resent
	c.Renewed += d.Renewed
	c.Rejected += d.Rejected
	c.Lost += d.Lost
}
