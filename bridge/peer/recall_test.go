package peer

import (
	"bytes"
	"errors"
	"testing"
	"testing/synctest"

	"cistern/gossip/metadata"
	"cistern/segstore/replica"
)

// All fields of a request for lost records and of its answer arrive unchanged.
func TestRecall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id := metadata.PartitionID{Stream: "s", Partition: 3}
		var request replica.RecallRequest
		answer := &replica.RecallAnswer{}
		to, _ := start(t, &Server{Service: &service{recall: func(r *replica.RecallRequest) *replica.RecallAnswer {
			request = *r
			return answer
		}}}, 2)
		p := startPeers(t, Config{})
		for name, want := range map[string]*replica.RecallAnswer{
			"records":    {Records: bytes.Repeat([]byte("x"), 1000)},
			"damaged":    {Err: replica.ErrCorrupt, Resume: 30},
			"expired":    {Err: replica.ErrOffsetOutOfRange, Resume: 1 << 40},
			"not now":    {Err: replica.ErrNoLeader},
			"no records": {Err: replica.ErrOffsetOutOfRange},
		} {
			answer = want
			got, err := p.Recall(t.Context(), to, &replica.RecallRequest{Partition: id, Offset: 17, MaxBytes: 5000})
			if err != nil {
				t.Fatal(name, err)
			}
			if request != (replica.RecallRequest{Partition: id, Offset: 17, MaxBytes: 5000}) {
				t.Errorf("%s: got request %+v, want it unchanged", name, request)
			}
			if !errors.Is(got.Err, want.Err) || got.Resume != want.Resume || !bytes.Equal(got.Records, want.Records) {
				t.Errorf("%s: got %+v, want %+v", name, got, want)
			}
		}
	})
}

// A refusal or an empty answer must not mean that the gateway lacks the records.
func TestRecallRefused(t *testing.T) {
	id := metadata.PartitionID{Stream: "s"}
	resp := encodeFetchAnswer(&replica.FetchAnswer{Partitions: []replica.FetchedPartition{{Partition: id, Err: replica.ErrNotLeader}}})
	if got := decodeRecallAnswer(resp, id, "remote"); !errors.Is(got.Err, replica.ErrNotLeader) {
		t.Errorf("got %+v, want ErrNotLeader", got)
	}
	if got := decodeRecallAnswer(encodeFetchAnswer(nil), id, "remote"); got.Err == nil || errors.Is(got.Err, replica.ErrOffsetOutOfRange) || errors.Is(got.Err, replica.ErrCorrupt) {
		t.Errorf("empty answer: got %+v, want an error that does not mean lost records", got)
	}
}
