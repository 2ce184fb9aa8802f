package site

import (
	"testing"
	"time"

	"cistern/agent/config"
	"cistern/gossip/metadata"
)

// A new site creates its first streams once bootstrap_expect gateways have joined, or after firstStreamsTimeout.
// Later streams are created even with fewer gateways.
func TestNewStreams(t *testing.T) {
	c := config.Default()
	c.Site.BootstrapExpect = 3
	s := &ReplicatedSite{Core: &Core{config: &c}}
	image := metadata.NewImage()
	for id := range metadata.NodeID(2) {
		image.Members[id+1] = metadata.Member{}
	}
	if got := s.newStreams(image); len(got) != 0 {
		t.Errorf("two of three gateways of a new site: got streams %v, want none", got)
	}
	s.registered.at = time.Now().Add(-2 * firstStreamsTimeout)
	if got := s.newStreams(image); len(got) != 1 {
		t.Errorf("two of three gateways, and the third one has not come: got streams %v, want %s", got, metadata.DefaultStream)
	}
	s.registered.at = time.Now()
	image.Streams["alarms"] = &metadata.StreamState{}
	if got := s.newStreams(image); len(got) != 1 || got[0].Name != metadata.DefaultStream {
		t.Errorf("two of three gateways of an existing site: got streams %v, want %s", got, metadata.DefaultStream)
	}
}
