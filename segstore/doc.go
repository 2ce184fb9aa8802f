// Package segstore stores records on flash. Each partition has a [Log]; the logs of a lane (a
// retention priority) share one journal.
//
// [Store.Submit] appends batches. A commit takes the queued batches of all partitions of a lane, with
// one write and one fdatasync:
//
//	Submit ─▶ queue ─▶ lane: encode │ write │ fdatasync ─▶ publish: ends move, readers wake ─▶ Done
//
// So twenty partitions that take a small batch each write 1.4 bytes to the device for each byte of
// payload. With a file for each partition it would be 23.
//
// Consequences:
//
//   - A commit takes a whole page, and a segment is freed only as a whole. So records that stay for long
//     are repacked: copied to dense, compressed files of their partition. Begin with repack.go.
//   - A segment file is used again from the front. The segment's ID is in every checksum, so
//     that data of an earlier use is not taken for newer data.
//   - Small facts (drain cursors, log starts) go into the padding of
//     commits. An idle store writes nothing.
//   - Every segment begins with a snapshot of all small facts and ends with an
//     index of its batches. Opening reads one page of each sealed segment and
//     scans the last.
//   - The first failed write or sync latches the lane. Nothing is confirmed
//     until the journal's end has been read back from the device.
//   - Readers get the offsets of records that flash has lost. If another replica has them,
//     they are fetched from there and stored in patches, which are packed files too.
//
// README.md has the format, the states after a crash and the assumptions about disks. Subpackages:
// segment and packed (these files as bytes), batch (Kafka's record batch), vfs (file operations, and their failures
// in tests), ingest (single records into batches).
package segstore
