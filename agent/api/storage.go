package api

import (
	"fmt"
	"slices"

	"cistern/gossip/metadata"
)

// Storage describes the journal and its file system.
type Storage struct {
	StoreStats
	FreeBytes            int64  `json:"free_bytes"`         // of the file system
	DailyWriteBudget     int64  `json:"daily_write_budget"` // bytes; 0 for no budget
	WriteBudgetReason    string `json:"write_budget_reason"`
	WriteAllowance       int64  `json:"write_allowance_bytes"`  // how much may be written before commits are throttled
	WriteBudgetThrottled bool   `json:"write_budget_throttled"` // acknowledgments were throttled in the last minute
	Lost                 []Loss `json:"lost,omitempty"`         // acknowledged records that the disk lost and no other gateway has; newest ranges last

	// The first three fields are derived from segstore.Usage. They include the partitions that this gateway
	// follows.
	CapacityBytes int64    `json:"capacity_bytes"` // disk space that a backlog can take before records may be rejected or dropped
	BacklogBytes  int64    `json:"backlog_bytes"`  // disk space of the backlog once it is repacked
	AddedBytes    int64    `json:"added_bytes"`    // disk space that all records since startup would use as a backlog
	Forecast      Forecast `json:"forecast"`
}

// BacklogFraction returns the fraction of the capacity that the backlog takes, from 0 to 1.
func (s *Storage) BacklogFraction() float64 {
	return min(1, float64(s.BacklogBytes)/float64(max(1, s.CapacityBytes)))
}

// AddLosses adds losses to Lost, or to Unreadable while they are only suspected.
func (s *Storage) AddLosses(losses []Loss) {
	for _, l := range losses {
		if l.Suspected {
			s.Unreadable = append(s.Unreadable, fmt.Sprintf("%s/%d: the disk returns wrong data for records %d to %d", l.Stream, l.Partition, l.First, l.Last))
			continue
		}
		s.Lost = append(s.Lost, l)
	}
}

// CountLost adds the lost records in Storage.Lost to the counts of their partitions and streams.
func (d *Document) CountLost() {
	for _, l := range d.Storage.Lost {
		i := slices.IndexFunc(d.Streams, func(s Stream) bool { return s.Name == l.Stream })
		if i < 0 {
			i = slices.IndexFunc(d.Streams, func(s Stream) bool { return s.Name == metadata.Origin(l.Stream) })
		}
		if i < 0 || int(l.Partition) >= len(d.Streams[i].Partitions) {
			continue
		}
		s := &d.Streams[i]
		p := &s.Partitions[l.Partition]
		p.Lost += l.Records
		s.Lost += l.Records
		p.LostUnknown = max(p.LostUnknown, l.Unknown)
	}
}

// NewlyDropped returns the sum of Partition.NewlyDropped.
func (s *Stream) NewlyDropped() (n int64) {
	for i := range s.Partitions {
		n += s.Partitions[i].NewlyDropped
	}
	return n
}
