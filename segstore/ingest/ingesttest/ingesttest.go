// Package ingesttest helps tests in other packages append single records.
package ingesttest

import (
	"context"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// Appender is an ingest.Accumulator or a wrapper around one.
type Appender interface {
	Append(ctx context.Context, p metadata.PartitionID, r *batch.Record, c ingest.Completion, seq uint64) error
}

// Append appends a record and waits until it is acknowledged or rejected.
func Append(ctx context.Context, to Appender, p metadata.PartitionID, r batch.Record) error {
	done := make(ingest.Results, 1)
	if err := to.Append(ctx, p, &r, done, 0); err != nil {
		return err
	}
	return <-done
}
