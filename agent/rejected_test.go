package agent

import (
	"slices"
	"testing"

	"cistern/agent/api"
	"cistern/bridge/mqtt"
	"cistern/gossip/base/await"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// reject appends a message to the stream of rejected messages.
func (a *Agent) reject(t *testing.T, topic string, value []byte) {
	t.Helper()
	r := batch.Record{Key: []byte(topic), Value: value, Headers: []batch.RecordHeader{{Key: "cistern.rejected", Value: []byte("why")}, {Key: "mqtt.client", Value: []byte("press-7")}}}
	await.NoError(t, a.kept.Messages.Reserve(quota.Principal{}, "press-7", len(value)))
	await.NoError(t, a.ingest.Commit(t.Context(), mqtt.KeptPartition, &r))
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
	if n := d.MQTT.RejectedStored; n != 3 || d.BacklogTotal().Records != 1 || len(d.Streams) != 1 {
		t.Errorf("got %d rejected messages and a backlog of %+v in %d streams, want 3 and 1 record in 1 stream", n, d.BacklogTotal(), len(d.Streams))
	}
}
