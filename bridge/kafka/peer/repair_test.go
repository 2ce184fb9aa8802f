package peer

import (
	"bytes"
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"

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
			if err != nil {
				t.Fatal(err)
			}
			if got.Err == nil {
				t.Errorf("got %+v, want a response with an error", got)
			}
			if errors.Is(got.Err, replica.ErrOffsetOutOfRange) || errors.Is(got.Err, replica.ErrCorrupt) {
				t.Errorf("got %v, want an error that does not mean lost records", got.Err)
			}
		})
	}
}

// responding returns a Peers whose first request receives resp.
func responding(t *testing.T, resp kmsg.Response) *Peers {
	client, server := net.Pipe()
	go respondWith(server, resp.AppendTo(nil))
	return startPeers(t, Config{Dial: func(context.Context, string, string) (net.Conn, error) { return client, nil }})
}
