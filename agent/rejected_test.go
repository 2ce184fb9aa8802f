package agent

import (
	"context"
	"math/rand/v2"
	"slices"
	"testing"

	"cistern/agent/api"
	"cistern/agent/streams"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/ingest/ingesttest"
)

var rejectedPartition = metadata.PartitionID{Stream: metadata.RejectedStream}

type withoutSender struct{ *streams.Rejected }

func (w withoutSender) Append(ctx context.Context, p metadata.PartitionID, r *batch.Record, c ingest.Completion, seq uint64) error {
	return w.AppendFrom(ctx, ingest.Sender{}, p, r, c, seq)
}

// reject appends a message to the stream of rejected messages.
func (a *Agent) reject(t *testing.T, topic string, value []byte) {
	t.Helper()
	r := batch.Record{Key: []byte(topic), Value: value, Headers: []batch.RecordHeader{{Key: "cistern.rejected", Value: []byte("why")}, {Key: "mqtt.client", Value: []byte("press-7")}}}
	if err := ingesttest.Append(t.Context(), withoutSender{a.servers.Rejected}, rejectedPartition, r); err != nil {
		t.Fatal(err)
	}
}

// TestRejectedMessages checks that a tail includes rejected messages only if it names their
// stream, and that they are never drained.
func TestRejectedMessages(t *testing.T) {
	a := open(t, "")
	a.publish(t, 0, "a/x", "1")
	for _, topic := range []string{"$aws/things", "a/+", ""} {
		a.reject(t, topic, []byte("2"))
	}
	for _, test := range []struct {
		q    api.TailQuery
		want []string
	}{
		{api.TailQuery{Filter: "#", Beginning: true}, []string{"0/0 a/x=1"}},
		{api.TailQuery{Filter: "#", Beginning: true, Stream: "mqtt"}, []string{"0/0 a/x=1"}},
		{api.TailQuery{Filter: "#", Beginning: true, Stream: metadata.RejectedStream}, []string{"0/0 $aws/things=2", "0/1 a/+=2", "0/2 =2"}},
		{api.TailQuery{Filter: "$aws/#", Beginning: true, Stream: metadata.RejectedStream}, []string{"0/0 $aws/things=2"}},
	} {
		if got := tailed(t, a, test.q); !slices.Equal(got, test.want) {
			t.Errorf("%+v: got %q, want %q", test.q, got, test.want)
		}
	}
	d := a.Status()
	if n := a.servers.Rejected.Count(); n != 3 || d.BacklogTotal().Records != 1 || len(d.Streams) != 1 {
		t.Errorf("got %d rejected messages and a backlog of %+v in %d streams, want 3 and 1 record in 1 stream", n, d.BacklogTotal(), len(d.Streams))
	}
}

// TestRejectedMessagesAreBounded checks that the stream of rejected messages stays small while other records
// are not being drained.
func TestRejectedMessagesAreBounded(t *testing.T) {
	a := open(t, "[internal]\nsegment_bytes = '2MiB'\n")
	a.publish(t, 0, "a/x", "not drained")
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- a.store.Run(ctx) }()
	value := make([]byte, 256<<10)
	rng := rand.NewChaCha8([32]byte{})
	for range 20 {
		rng.Read(value)
		a.reject(t, "a/+", value)
	}
	log := a.store.Log(rejectedPartition)
	await.True(t, func() bool { return log.Bytes() <= streams.RejectedBytes+2<<20 }, "the oldest rejected messages to be deleted")
	if got := tailed(t, a, api.TailQuery{Filter: "#", Beginning: true}); len(got) != 1 {
		t.Errorf("other records: got %q, want 1", got)
	}
	stop()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}
