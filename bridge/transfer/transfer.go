// Package transfer has the messages in which records are exported from a gateway, and imported into another one. Package export
// implements both sides. The messages are declared here so that clients of the admin API don't have to link the store.
package transfer

import (
	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// Query selects records to export.
type Query struct {
	Stream string `json:"stream"` // "" for every stream
	From   int64  `json:"from"`   // offset, or export.Undrained
	To     int64  `json:"to"`     // the last offset plus 1; 0 for the high watermark
	Move   bool   `json:"move"`   // the drain shall skip the records
}

// Fragment is a part of a partition: complete batches, or a range that can't be read.
type Fragment struct {
	Origin      Origin
	Partition   metadata.PartitionID
	First, Next int64 // offsets First to Next-1
	Records     int64
	Batches     []byte
	Lost        string // why the range can't be read; "" if it can
	SiteOnly    bool   // the stream is not drained
}

// Origin identifies the gateway that exported the records.
type Origin struct {
	Site    string `json:"site"`
	Gateway string `json:"gateway"`
	Store   string `json:"store,omitempty"` // the id of its data folder
}

// MoveRequest makes the drain skip the exported records of a partition: all below offset To.
type MoveRequest struct {
	Store     string               `json:"store"`  // ID of the data folder
	Export    string               `json:"export"` // ID of the export
	Partition metadata.PartitionID `json:"partition"`
	To        int64                `json:"to"`
}

// MoveResult is the result of a MoveRequest.
type MoveResult struct {
	Skipped []status.Range `json:"skipped"`  // records that the drain skips
	InDoubt bool           `json:"in_doubt"` // the first of them may be at the centre
}

// Chunk is a part of a partition in an export.
type Chunk struct {
	Export    string // the export's id
	Origin    Origin
	Partition metadata.PartitionID
	From      int64  // records below this offset were imported before
	Drained   []Span // records that are not imported
	Batches   []byte // the last one may be incomplete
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
	Before  int64 `json:"before"`      // number of records that were imported before
}
