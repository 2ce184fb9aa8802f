package site

import (
	"context"
	"errors"
	"testing"
	"time"

	"cistern/agent/config"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/segstore/table"
)

// A new site creates its first streams once bootstrap_expect gateways have joined, or after firstStreamsTimeout.
// Later streams are created even with fewer gateways.
func TestNewStreams(t *testing.T) {
	c := config.Default()
	c.Site.BootstrapExpect = 3
	s := &ReplicatedSite{Core: &Core{config: &c, cfg: Config{Live: func() *config.Config { return &c }}}}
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

// siteWithoutLeader has no metadata, and accepts no change.
type siteWithoutLeader struct {
	metadata.Quorum
	Membership
}

func (siteWithoutLeader) Image() *metadata.Image           { return metadata.NewImage() }
func (siteWithoutLeader) Watch() (<-chan struct{}, func()) { return nil, func() {} }

func (siteWithoutLeader) Propose(context.Context, metadata.Change) (metadata.Result, error) {
	return metadata.Result{}, quorum.ErrNoLeader
}

func (s siteWithoutLeader) Submit(ctx context.Context, c metadata.Change) (metadata.Result, error) {
	return s.Propose(ctx, c)
}

// The Raft log at the last stop may end with a table's creation that is never committed.
func TestUncommittedTableDoesNotExist(t *testing.T) {
	stream := table.Stream("sessions")
	hint := metadata.NewImage()
	hint.Index = 30
	hint.Streams[stream.Name] = &metadata.StreamState{Config: stream}
	s := &Site{Core: &Core{Quorum: siteWithoutLeader{}, lastStop: hint}, Membership: siteWithoutLeader{}}
	if err := s.CreateTable(t.Context(), stream); !errors.Is(err, quorum.ErrNoLeader) {
		t.Errorf("got %v, want %v", err, quorum.ErrNoLeader)
	}
}
