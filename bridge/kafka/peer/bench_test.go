package peer

import (
	"context"
	"fmt"
	"testing"

	"cistern/gossip/metadata"
	"cistern/gossip/transport"
	"cistern/gossip/transport/sitekey"
	"cistern/segstore/replica"
)

const benchBatch = 16 << 10

// startWithPorts starts two gateways with real site ports. The remote one serves s.
func startWithPorts(b *testing.B, s replica.Service) (local *transport.Port, remote metadata.Member) {
	key, err := sitekey.Generate()
	if err != nil {
		b.Fatal(err)
	}
	open := func(name string) *transport.Port {
		p, err := transport.Listen("127.0.0.1:0", key, name)
		if err != nil {
			b.Fatal(err)
		}
		p.Logger = quiet
		return p
	}
	local, other := open("local"), open("remote")
	ln := other.Listener(Protocol)
	background(b, local.Run)
	background(b, other.Run)
	background(b, func(ctx context.Context) error { return (&Server{Service: s, Logger: quiet}).Serve(ctx, ln) })
	return local, metadata.Member{ID: 2, Name: "remote", Address: other.Addr().String(), Incarnation: 5}
}

// BenchmarkProduce sends 16 KiB batches over TLS on loopback, with 1 and 64 batches in flight. The result
// includes the CPU time of both gateways.
func BenchmarkProduce(b *testing.B) {
	for _, window := range []int{1, 64} {
		b.Run(fmt.Sprint("window=", window), func(b *testing.B) {
			local, remote := startWithPorts(b, &service{produce: func(batches []*replica.Append) {
				for _, a := range batches {
					finish(a, 0, nil)
				}
			}})
			p := startPeers(b, Config{Dial: local.Dial})
			free := make(chan *replica.Append, window)
			for i := range window {
				free <- &replica.Append{
					Partition: metadata.PartitionID{Stream: "s", Partition: int32(i % 8)},
					Batch:     make([]byte, benchBatch),
					Acks:      metadata.AcksAll,
					Done:      func(a *replica.Append) { free <- a },
				}
			}
			b.SetBytes(benchBatch)
			b.ReportAllocs()
			for b.Loop() {
				a := <-free
				if a.Err != nil {
					b.Fatal(a.Err)
				}
				p.Produce(remote, []*replica.Append{a})
			}
			for range window {
				<-free
			}
		})
	}
}

// BenchmarkFetch fetches one 16 KiB batch per request.
func BenchmarkFetch(b *testing.B) {
	records := make([]byte, benchBatch)
	local, remote := startWithPorts(b, &service{fetch: func(_ context.Context, r *replica.FetchRequest) *replica.FetchResponse {
		return &replica.FetchResponse{Partitions: []replica.FetchedPartition{
			{Partition: r.Partitions[0].Partition, HighWatermark: 5, Released: 3, Records: records},
		}}
	}})
	p := startPeers(b, Config{Dial: local.Dial})
	r := &replica.FetchRequest{Node: 1, MaxBytes: 1 << 20, Partitions: []replica.FetchPartition{
		{Partition: metadata.PartitionID{Stream: "s"}, Offset: 5},
	}}
	b.SetBytes(benchBatch)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := p.Fetch(context.Background(), remote, r); err != nil {
			b.Fatal(err)
		}
	}
}
