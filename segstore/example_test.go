package segstore_test

import (
	"fmt"
	"log"
	"os"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// This example appends a batch to a partition's log, and reads its records back.
func Example() {
	dir, err := os.MkdirTemp("", "segstore")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	store, err := segstore.Open(segstore.Config{Dir: dir, MaxBytes: 64 << 20})
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()
	// A long-running program also calls store.Run, for retention and repacking.

	if err := store.PutStream(metadata.DefaultStreamConfig("sensors")); err != nil {
		log.Fatal(err)
	}
	partition := store.Log(metadata.PartitionID{Stream: "sensors", Partition: 0})

	builder := batch.NewBuilder(metadata.CodecNone)
	for _, value := range []string{"21.5", "21.7"} {
		if _, err := builder.Append(&batch.Record{Key: []byte("hall/temperature"), Value: []byte(value)}); err != nil {
			log.Fatal(err)
		}
	}
	encoded, err := builder.AppendTo(nil, batch.NoProducer)
	if err != nil {
		log.Fatal(err)
	}
	// Commit returns when the batch is synced to disk.
	if _, err := store.Commit(segstore.Entry{Log: partition, Batch: encoded}); err != nil {
		log.Fatal(err)
	}

	stored, err := partition.Read(0, nil, 1<<20)
	if err != nil {
		log.Fatal(err)
	}
	for record, err := range batch.Records(stored, batch.MaxDecodedBytes) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%d %s %s\n", record.Offset, record.Key, record.Value)
	}
	// Output:
	// 0 hall/temperature 21.5
	// 1 hall/temperature 21.7
}
