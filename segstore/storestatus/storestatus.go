// Package storestatus defines the plain data types in which the journal and its replicas report their state. Their
// JSON is part of the admin API, whose clients must not link either.
package storestatus

// StoreStats holds counters since the process started, and the store's disk usage.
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

	FlushSeconds float64 `json:"flush_seconds"` // duration of a recent flush, in the slowest lane; at least 0.5 while the disk keeps turning slow
}

// Loss is a range of acknowledged records that are lost: the disk lost them, no other replica has
// them, and they were not drained.
type Loss struct {
	Stream    string  `json:"stream"`
	Partition int32   `json:"partition"`
	First     int64   `json:"first"`
	Last      int64   `json:"last"`                    // First-1 if only Unknown is lost
	Records   int64   `json:"records"`                 // number of lost records; the range may also contain intact ones
	Unknown   int64   `json:"unknown_bytes,omitempty"` // the log's tail is lost too: at most as many records as fit in this many bytes
	Seconds   float64 `json:"seconds"`                 // since the loss was found, excluding the time that the store was closed
	Dismissed bool    `json:"dismissed,omitempty"`     // see segstore.Store.DismissLosses
	Suspected bool    `json:"-"`                       // reads have failed only briefly, which proves nothing yet
}

// ReplicaStats are counters since the process started.
type ReplicaStats struct {
	ISRChanges int64 `json:"isr_changes"`        // requested by this gateway
	Elections  int64 `json:"elections"`          // won by this gateway
	Broken     int64 `json:"partitions_stopped"` // stopped because an invariant was violated
	Repaired   int64 `json:"records_repaired"`   // records lost by the local disk and fetched from another replica
	Scrubbed   int64 `json:"scrubbed_bytes"`     // bytes read to verify that the disk still holds the records
}

// MissingRange is a range of records that no replica has, and that a follower is therefore stuck at.
type MissingRange struct {
	First int64 `json:"first"`
	Last  int64 `json:"last"`
}
