// Package segstore stores records on disk. Each partition has a [Log], and all logs in a lane (a retention
// priority class) share one journal.
//
// [Store.Submit] appends batches. A commit writes the queued batches of all partitions in a lane with a
// single write and a single fdatasync:
//
//	Submit ─▶ queue ─▶ lane: encode │ write │ fdatasync ─▶ publish: ends move, readers wake ─▶ Done
//
// With twenty partitions that each receive a small batch, this writes 1.4 bytes to the device per byte of
// payload. One file per partition would write 23.
//
// The rest of the design follows from the shared journal:
//
//   - A commit occupies at least a whole page, and a segment can only be freed as a whole. Long-lived records
//     are therefore repacked, that is, copied to dense, compressed per-partition files. See repack.go.
//   - Segment files are reused by overwriting them from the start. Every checksum is seeded with the segment
//     ID, so stale data from an earlier use is never mistaken for new data.
//   - Small state entries (drain cursors, log start offsets) are written into the padding of commits. An idle
//     store writes nothing.
//   - Every segment starts with a snapshot of all state entries and ends with an index of its batches.
//     Opening the store reads one page of each sealed segment and scans only the last segment.
//   - The first write or sync error puts the lane into a failed state. Nothing is acknowledged until the tail
//     of the journal has been read back from the device. A failed sync is never retried, because Linux may drop
//     the dirty pages and report success the next time.
//   - A commit is written only after the previous one is synced, so an intact commit after a damaged one proves
//     that the disk lost acknowledged records.
//   - A copy replaces the original only after it has been read back from disk, and a file is deleted only once the
//     state entry that makes it obsolete is durable. A missing packed file is therefore always data loss.
//   - If the disk loses records, readers get an error with the affected offsets. Records that another replica
//     still has are fetched from it and stored in patches, which are also packed files.
//
// README.md describes the on-disk format, the possible states after a crash, and the assumptions made about
// disks. Subpackages segment and packed encode the two file types, batch implements Kafka's record batch
// format, vfs abstracts file operations so that tests can inject faults, and ingest collects individual
// records into batches.
package segstore
