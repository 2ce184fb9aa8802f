// Package segment reads and writes the journal's segment files. [Encoder] builds commits, and [Scan] reads
// them back, including after a power failure. Package segstore interprets their content.
//
// A segment is a fixed-size file. It is zero-filled before its first use, so that later writes only overwrite
// existing blocks. Its layout is:
//
//	page 0        header: store ID and segment ID
//	page 1 ...    commits, each starting on a page boundary
//	last pages    footer: the index of the segment, right-aligned to the end
//
// A commit is a group of frames that are synced together. A frame holds one Kafka record batch or one state
// entry (a small key-value pair; see segstore.State):
//
//	commit header │ frame header │ payload │ frame header │ payload │ … zeros to the end of the page
//
// Once all records in a segment have expired, its file is reused from the start under a higher segment ID.
// All checksums are seeded with the segment ID and the store ID (see [Identity]), so neither old commits in
// the file nor bytes that a device put into a payload can be mistaken for commits of the current segment.
//
// All integers are big-endian. segstore/README.md describes all formats, the possible states after a crash,
// and the assumptions about disks.
package segment

import "cistern/segstore/vfs"

// PageSize is the alignment of commits, in bytes.
const PageSize = vfs.PageSize

// PageAlign returns n rounded up to whole pages.
func PageAlign(n int64) int64 { return (n + PageSize - 1) &^ (PageSize - 1) }
