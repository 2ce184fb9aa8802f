package session

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/metadata"
)

func TestLiveMessagesAreStored(t *testing.T) {
	want := &State{Ahead: []uint64{1, 1 << 63}, UnackedLive: []LiveDelivery{{PacketID: 7, Sum: 1<<64 - 1}}}
	got := decodeState(encodeState(want))
	if diff := cmp.Diff([]any{want.Ahead, want.UnackedLive}, []any{got.Ahead, got.UnackedLive}); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestStartsAreStored(t *testing.T) {
	want := map[string]map[metadata.PartitionID]int64{"a": {partition: 7}, "b/#": {partition: 1 << 40}}
	got := decodeState(encodeState(&State{Starts: want})).Starts
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("starts (-want +got):\n%s", diff)
	}
}
