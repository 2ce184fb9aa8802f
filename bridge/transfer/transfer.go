// Package transfer defines the messages used to export records from one gateway and import them into another.
// Package export implements both sides. The messages live in a separate package so that clients of the admin
// API do not have to link the store.
package transfer

import (
	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// Query selects the records to export.
type Query struct {
	Stream string `json:"stream"` // "" selects all streams
	From   int64  `json:"from"`   // an offset, or -1 (export.Undrained) for the drain's cursor
	To     int64  `json:"to"`     // exclusive end offset; 0 means the high watermark
	Move   bool   `json:"move"`   // make the drain skip the exported records
}

// Fragment is a piece of a partition being exported. It holds either whole batches or a range that cannot be
// read.
type Fragment struct {
	Origin      Origin
	Partition   metadata.PartitionID
	First, Next int64 // the offset range [First, Next)
	Records     int64
	Batches     []byte
	Lost        string // why the range cannot be read, or "" if it can
	SiteOnly    bool   // the stream is not drained
}

// Origin identifies the gateway that exported the records.
type Origin struct {
	Site    string `json:"site"`
	Gateway string `json:"gateway"`
	Store   string `json:"store,omitempty"` // ID of its data directory
}

// MoveRequest makes the drain skip a partition's exported records, that is, all records below offset To.
type MoveRequest struct {
	Store     string               `json:"store"`  // ID of the data directory
	Export    string               `json:"export"` // ID of the export
	Partition metadata.PartitionID `json:"partition"`
	To        int64                `json:"to"`
}

// MoveResult is the result of a MoveRequest.
type MoveResult struct {
	Skipped []status.OffsetRange `json:"skipped"`  // the ranges that the drain skips
	InDoubt bool                 `json:"in_doubt"` // the first of those records may already be upstream
}

// Chunk is a piece of an exported partition that is being imported.
type Chunk struct {
	Export    string // ID of the export
	Origin    Origin
	Partition metadata.PartitionID
	From      int64  // records below this offset have already been imported
	Drained   []Span // ranges to leave out of the import
	Batches   []byte // the last batch may be incomplete
}

// Span is a range of offsets.
//
// Its JSON is stored in export manifests, so the keys must not change.
type Span struct {
	FirstOffset int64  `json:"first_offset"`
	LastOffset  int64  `json:"last_offset"`
	Cause       string `json:"cause,omitempty"`
}

// ImportResult is the result of importing a chunk.
type ImportResult struct {
	Bytes   int64 `json:"bytes"`       // size of the complete batches
	Next    int64 `json:"next_offset"` // the last offset plus 1
	Records int64 `json:"records"`     // number of new records
	Before  int64 `json:"before"`      // number of records that had already been imported
}
