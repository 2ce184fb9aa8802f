package drain_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// printSink is a [drain.Sink] that prints records, and acts as its own [drain.Sender]. It has no sequence
// numbers, so delivery is at-least-once. See package kafkasink for an exactly-once sink.
type printSink struct{}

func (s printSink) Open(ctx context.Context, p metadata.PartitionID, _ *drain.Cursor, o drain.OpenOptions) (drain.Sender, error) {
	upstream := drain.Upstream{Target: drain.Target{Topic: p.Stream}, Unnumbered: true}
	if err := o.Locate(ctx, upstream); err != nil {
		return nil, err
	}
	return s, nil
}

func (printSink) Send(b []byte, _ *batch.Header, _ int32, done func(upstreamOffset int64, err error)) {
	for record, err := range batch.Records(b, batch.MaxDecodedBytes) {
		if err != nil {
			done(-1, err)
			return
		}
		fmt.Printf("sent %s\n", record.Value)
	}
	done(-1, nil)
}

func (printSink) Run(ctx context.Context) error { <-ctx.Done(); return nil }
func (printSink) Uplink() status.Uplink         { return status.Uplink{} }
func (printSink) RetryNow()                     {}
func (printSink) Traits() drain.Traits          { return drain.Traits{Unnumbered: true} }
func (printSink) Target() string                { return "stdout" }
func (printSink) Close()                        {}

// This example drains a log with two records into a sink, and stops when both are acknowledged.
func Example() {
	dir, err := os.MkdirTemp("", "drain")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	store, partition := storeWithRecords(dir, "21.5", "21.7")
	defer store.Close()

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	drainer := drain.New(drain.Config{
		Sink:  printSink{},
		State: store.State(), // keeps the cursor across restarts
		// A sink that can reject records also needs a DLQ.
		OnCursor: func(_ metadata.PartitionID, offset int64) {
			if offset == partition.HighWatermark() {
				fmt.Println("drained up to offset", offset)
				stop()
			}
		},
	})
	if err := drainer.Add(partition, drain.ProducerSession{Standalone: true}); err != nil {
		log.Fatal(err)
	}
	if err := drainer.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output:
	// sent 21.5
	// sent 21.7
	// drained up to offset 2
}

// storeWithRecords creates a store in dir and returns it along with a log that contains one record per value.
func storeWithRecords(dir string, values ...string) (*segstore.Store, *segstore.Log) {
	store, err := segstore.Open(segstore.Config{Dir: dir, MaxBytes: 64 << 20})
	if err != nil {
		log.Fatal(err)
	}
	if err := store.PutStream(metadata.DefaultStreamConfig("sensors")); err != nil {
		log.Fatal(err)
	}
	builder := batch.NewBuilder(metadata.CodecNone)
	for _, value := range values {
		if _, err := builder.Append(&batch.Record{Value: []byte(value)}); err != nil {
			log.Fatal(err)
		}
	}
	encoded, err := builder.AppendTo(nil, batch.NoProducer)
	if err != nil {
		log.Fatal(err)
	}
	partition := store.Log(metadata.PartitionID{Stream: "sensors"})
	if _, err := store.Commit(segstore.Entry{Log: partition, Batch: encoded}); err != nil {
		log.Fatal(err)
	}
	return store, partition
}
