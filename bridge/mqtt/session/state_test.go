package session

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/metadata"
)

func TestStartsAreStored(t *testing.T) {
	want := map[string]map[metadata.PartitionID]int64{"a": {partition: 7}, "b/#": {partition: 1 << 40}}
	got := decodeState(encodeState(&State{Starts: want})).Starts
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("starts (-want +got):\n%s", diff)
	}
}
