package kafkasink

import (
	"testing"

	"cistern/bridge/drain"
	"cistern/gossip/metadata"
)

func TestTopicOf(t *testing.T) {
	orphan := metadata.OrphanName(1, "mqtt")
	for _, test := range []struct{ template, own, stream, previous, want string }{
		{"telemetry", "", "mqtt", "", "telemetry"},
		{"telemetry", "", "alarms", "alarms", "telemetry"},
		{"telemetry", "", orphan, "", "telemetry"},
		{"telemetry", "", orphan, "other-site", "other-site"},
		{"telemetry", "", metadata.ReceiptsStream, "", "cistern-receipts.plant"},
		{"edge.{stream}", "", metadata.ReceiptsStream, "", "edge.cistern-receipts.plant"},
		{"{stream}-{site}", "", metadata.ReceiptsStream, "", "cistern-receipts-plant"},
		{"{site}.telemetry", "", "mqtt", "", "plant.telemetry"},
		{"{site}.telemetry", "", metadata.ReceiptsStream, "", "plant.cistern-receipts"},
		{"x.{stream}", "", "alarms", "alarms", "x.alarms"},
		{"x.{stream}", "alarms", "alrams", "x.alrams", "alarms"},
		{"x.{stream}", "{site}.{stream}", "mqtt", "x.mqtt", "plant.mqtt"},
		{"{stream}", "readings", orphan, "mqtt", "readings"},
		{"{stream}", "{site}.readings", orphan, "other.readings", "other.readings"},
	} {
		s := &Sink{cfg: Config{Topic: test.template, Site: "plant", StreamTopic: func(string) string { return test.own }}}
		if got := s.topicOf(metadata.PartitionID{Stream: test.stream}, drain.Target{Topic: test.previous}); got != test.want {
			t.Errorf("%+v: got %q", test, got)
		}
	}
}
