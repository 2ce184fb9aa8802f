package record

import (
	"slices"
	"testing"

	"cistern/gossip/metadata"
)

func TestBarrierText(t *testing.T) {
	at := func(stream string, partition int32, offset int64) Position {
		return Position{metadata.PartitionID{Stream: stream, Partition: partition}, offset}
	}
	for text, b := range map[string]Barrier{
		"":                           nil,
		"mqtt/0:17,1:4,alarms/0:2":   {at("mqtt", 0, 17), at("mqtt", 1, 4), at("alarms", 0, 2)},
		"a/1:5000000000,b/0:0,a/0:1": {at("a", 1, 5e9), at("b", 0, 0), at("a", 0, 1)},
	} {
		if got := b.String(); got != text {
			t.Errorf("%v is formatted as %q, want %q", b, got, text)
		}
		if got := ParseBarrier(text); !slices.Equal(got, b) {
			t.Errorf("%q is parsed as %v, want %v", text, got, b)
		}
	}
	if got, want := ParseBarrier("a/x:1,1:,2:7"), (Barrier{at("a", 2, 7)}); !slices.Equal(got, want) {
		t.Errorf("a malformed barrier is parsed as %v, want %v", got, want)
	}
}
