package kafkasink

import (
	"testing"

	"cistern/bridge/drain"
	"cistern/gossip/metadata"
)

// A fixed topic receives the records of one stream. No other stream is mixed into it.
func TestFixedTopic(t *testing.T) {
	for _, test := range []struct{ template, stream, previous, want string }{
		{"telemetry", "mqtt", "", "telemetry"},
		{"telemetry", "mqtt", "mqtt", "telemetry"},
		{"telemetry", metadata.OrphanName(1, "mqtt"), "", "telemetry"},
		{"telemetry", metadata.OrphanName(1, "mqtt"), "other-site", "other-site"},
		{"telemetry", metadata.ReceiptsStream, "", "cistern-receipts.plant"},
		{"edge.{stream}", metadata.ReceiptsStream, "", "edge.cistern-receipts.plant"},
		{"{stream}-{site}", metadata.ReceiptsStream, "", "cistern-receipts-plant"},
		{"{site}.telemetry", "mqtt", "", "plant.telemetry"},
		{"{site}.telemetry", metadata.ReceiptsStream, "", "plant.cistern-receipts"},
		{"telemetry", "alarms", "alarms", "alarms"},
		{"telemetry", "alarms", "", ""},
		{"telemetry", metadata.OrphanName(1, "alarms"), "", ""},
		{"x.{stream}", "alarms", "alarms", "x.alarms"},
	} {
		s := &Sink{cfg: Config{Topic: test.template, Site: "plant", OnlyStream: "mqtt"}}
		got, err := s.topicOf(metadata.PartitionID{Stream: test.stream}, &drain.Cursor{Target: drain.Target{Topic: test.previous}})
		if denied := err != nil && drain.KindOf(err) == drain.Denied; got != test.want || denied != (test.want == "") {
			t.Errorf("%+v: got %q, %v", test, got, err)
		}
	}
}
