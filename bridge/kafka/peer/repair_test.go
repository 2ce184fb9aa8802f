package peer

import (
	"bytes"
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"

	"cistern/bridge/kafka"
	"cistern/gossip/metadata"
	"cistern/segstore/replica"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// All fields of a request for lost records and its response arrive unchanged.
func TestRepair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id := metadata.PartitionID{Stream: "s", Partition: 3}
		var request replica.RepairFetchRequest
		response := &replica.RepairFetchResponse{}
		to, _ := start(t, &Server{Service: &service{repair: func(r *replica.RepairFetchRequest) *replica.RepairFetchResponse {
			request = *r
			return response
		}}}, 2)
		p := startPeers(t, Config{})
		for name, want := range map[string]*replica.RepairFetchResponse{
			"records":      {Records: bytes.Repeat([]byte("x"), 1000)},
			"damaged":      {Err: replica.ErrCorrupt, Resume: 30},
			"expired":      {Err: replica.ErrOffsetOutOfRange, Resume: 1 << 40},
			"not now":      {Err: replica.ErrNoLeader},
			"no records":   {Err: replica.ErrOffsetOutOfRange, End: metadata.LogEnd{Epoch: -1}},
			"past the end": {Err: replica.ErrOffsetOutOfRange, End: metadata.LogEnd{Epoch: 7, Offset: 12}},
		} {
			response = want
			got, err := p.RepairFetch(t.Context(), to, &replica.RepairFetchRequest{Partition: id, Offset: 17, MaxBytes: 5000})
			if err != nil {
				t.Fatal(name, err)
			}
			if request != (replica.RepairFetchRequest{Partition: id, Offset: 17, MaxBytes: 5000}) {
				t.Errorf("%s: got request %+v, want it unchanged", name, request)
			}
			if same := got.Resume == want.Resume && got.End == want.End && bytes.Equal(got.Records, want.Records); !same || !errors.Is(got.Err, want.Err) {
				t.Errorf("%s: got %+v, want %+v", name, got, want)
			}
		}
	})
}

// An empty response, or one for another partition, must not be taken to mean that the gateway lacks the
// records.
func TestRepairWithoutResponse(t *testing.T) {
	for _, results := range [][]replica.ReadResult{nil, {{Partition: metadata.PartitionID{Stream: "other"}, Err: replica.ErrCorrupt}}} {
		synctest.Test(t, func(t *testing.T) {
			resp := encodeReadResponse(&replica.ReadResponse{Partitions: results})
			resp.Version = 12
			got, err := responding(t, resp).RepairFetch(t.Context(), metadata.Member{}, &replica.RepairFetchRequest{Partition: metadata.PartitionID{Stream: "s"}})
			if err != nil || got.Err == nil || errors.Is(got.Err, replica.ErrOffsetOutOfRange) || errors.Is(got.Err, replica.ErrCorrupt) {
				t.Errorf("got %+v and %v, want a response whose error does not mean lost records", got, err)
			}
		})
	}
}

// Version 0.9 recognizes a Fetch for lost records by these fields, and would treat any other Fetch as a
// follower's.
func TestRepairForPreviousVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := kafka.NewServer(kafka.ServerConfig{MaxConns: 1, MaxPending: 1, Logger: quiet})
		serve := func(_ context.Context, _ *kafka.ServerConn, req kmsg.Request, respond func(kmsg.Response)) {
			r := req.(*kmsg.FetchRequest)
			if r.ReplicaID != -1 || r.ReplicaState.ID != -1 || r.IsolationLevel != 0 || r.MaxBytes != 5000 || r.Topics[0].Partitions[0].PartitionMaxBytes != 5000 {
				t.Errorf("got %+v, want replica ids of -1, isolation level 0, and limits of 5000 bytes", r)
			}
			respond(r.ResponseKind())
		}
		for key, v := range versions {
			k.Handle(kafka.Route{New: key.Request, Versions: v, Serve: serve})
		}
		ln := listen()
		background(t, func(ctx context.Context) error { return k.Serve(ctx, ln) })
		if _, err := startPeers(t, Config{}).RepairFetch(t.Context(), metadata.Member{Address: ln.address}, &replica.RepairFetchRequest{MaxBytes: 5000}); err != nil {
			t.Error(err)
		}
	})
}

// responding returns a Peers whose first request receives resp.
func responding(t *testing.T, resp kmsg.Response) *Peers {
	client, server := net.Pipe()
	go respondWith(server, resp.AppendTo(nil))
	return startPeers(t, Config{Dial: func(context.Context, string, string) (net.Conn, error) { return client, nil }})
}
