package api

import (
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

// StoreStats holds counters since the process started, and the store's disk usage. It mirrors segstore.Stats.
type StoreStats struct {
	Commits      int64 `json:"commits"`       // one write and one flush each
	BytesWritten int64 `json:"written_bytes"` // in whole pages; includes segment footers and packed files, but not the zeros that preallocate a segment file
	Batches      int64 `json:"batches"`
	Failures     int64 `json:"failures"` // failed writes or syncs
	Damaged      int64 `json:"damaged"`  // places where the disk lost data, or returned wrong data for a while; records need not be lost

	PackedFiles      int    `json:"packed_files"`
	PackedBytes      int64  `json:"packed_bytes"`           // on disk; a part of used_bytes
	RepackWritten    int64  `json:"repack_written_bytes"`   // a part of written_bytes
	RepackedSegments int64  `json:"repacked_segments"`      // segments freed because their records are now in packed files
	RepackError      string `json:"repack_error,omitempty"` // why repacking fails; the backlog takes much more space meanwhile

	Patches        int   `json:"patches"`         // unmerged packed files of records that the local disk lost and that were fetched from another replica
	PatchedRecords int64 `json:"patched_records"` // excluding records that are no longer in their logs
	PatchedBytes   int64 `json:"patched_bytes"`

	UsedBytes     int64  `json:"used_bytes"`  // the whole data directory, as du shows it
	TotalBytes    int64  `json:"total_bytes"` // the journal, including its spare segments, and packed files
	MaxBytes      int64  `json:"max_bytes"`   // limit of total_bytes
	Segments      int    `json:"segments"`    // in use
	Failed        bool   `json:"failed"`      // a lane has stopped after a failed write or sync, and acknowledges nothing
	FailureReason string `json:"failure_reason,omitempty"`
	Full          bool   `json:"full"` // a lane has no space for records

	Unreadable []string `json:"unreadable,omitempty"` // the first ranges of records that the disk fails to read, with the error

	FlushSeconds float64 `json:"flush_seconds"` // duration of a recent flush, in the slowest lane; at least 1 while the disk keeps turning slow
}

// Loss is a range of acknowledged records that are lost: the disk lost them, no other replica has
// them, and they were not drained. It mirrors segstore.Loss.
type Loss struct {
	Stream    string  `json:"stream"`
	Partition int32   `json:"partition"`
	First     int64   `json:"first"`
	Last      int64   `json:"last"`                    // First-1 if only Unknown is lost
	Records   int64   `json:"records"`                 // number of lost records; the range may also contain intact ones
	Unknown   int64   `json:"unknown_bytes,omitempty"` // the log's tail is lost too: at most as many records as fit in this many bytes
	Seconds   float64 `json:"seconds"`                 // since the loss was found, excluding the time that the store was closed
	Dismissed bool    `json:"dismissed,omitempty"`     // see segstore.Store.DismissLosses
	Suspected bool    `json:"-"`                       // listed in StoreStats.Unreadable instead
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

// SiteLosses returns Site.Losses, or nil for a standalone gateway.
func (d *Document) SiteLosses() []metadata.Loss {
	if d.Site == nil {
		return nil
	}
	return d.Site.Losses
}
