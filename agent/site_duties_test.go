package agent

import (
	"testing"
	"time"

	"cistern/agent/config"
	"cistern/gossip/metadata"
	"cistern/segstore/forward"
)

// TestNewStreams: a new site makes its first streams when bootstrap_expect gateways are there, or after firstStreamsWait.
// Later streams are also made with fewer gateways.
func TestNewStreams(t *testing.T) {
	c := config.Default()
	c.Site.BootstrapExpect = 3
	s := &site{a: &Agent{config: c}}
	image := metadata.NewImage()
	for id := range metadata.NodeID(2) {
		image.Members[id+1] = metadata.Member{}
	}
	if got := s.newStreams(image); len(got) != 0 {
		t.Errorf("two of three gateways of a new site: got streams %v, want none", got)
	}
	s.registered.at = time.Now().Add(-2 * firstStreamsWait)
	if got := s.newStreams(image); len(got) != 1 {
		t.Errorf("two of three gateways, and the third one has not come: got streams %v, want %s", got, metadata.DefaultStream)
	}
	s.registered.at = time.Now()
	image.Streams["alarms"] = &metadata.StreamState{}
	if got := s.newStreams(image); len(got) != 1 || got[0].Name != metadata.DefaultStream {
		t.Errorf("two of three gateways of an existing site: got streams %v, want %s", got, metadata.DefaultStream)
	}
}

// TestParkAfter: a batch waits for its leader for park_after before it is parked.
func TestParkAfter(t *testing.T) {
	for _, test := range []struct {
		toml string
		want time.Duration
	}{
		{"", forward.ParkAfterDefault},
		{"park_after = 'auto'", forward.ParkAfterDefault},
		{"park_after = '2s'", 2 * time.Second},
	} {
		now, newNumber := time.Now(), func() int64 { return 1 }
		policy := forward.Policy{ParkAfter: newAgent(t, "[site]\nkey_file = 'k'\n"+test.toml).config.Site.ParkAfter}
		q := forward.NewQueue(metadata.PartitionID{Stream: "mqtt"}, policy, newNumber, func(metadata.Acks) bool { return true }, 0, 0, forward.Remap{}, now)
		e := q.Submit(now, &forward.Item{Data: testChunk(t, 0, 1).Batches, Records: 1})
		if len(e.Send) != 1 || len(e.Park) != 0 || e.Wake.Sub(now) != test.want {
			t.Errorf("%q: got %d batches sent, %d parked at once, the next parked after %s; want 1, 0, %s", test.toml, len(e.Send), len(e.Park), e.Wake.Sub(now), test.want)
		}
	}
}
