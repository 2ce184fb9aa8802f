// Package standalone manages the metadata of a standalone gateway, which needs no raft, no gossip and no site
// port.
//
// Changes go through [controller.Apply], as on any site. The metadata is not persisted separately: the
// journal already stores the streams and the last epoch of each log, and [New] builds the initial image from
// those.
package standalone

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"

	"cistern/gossip/base/chans"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// The node ID and the incarnation of the only member.
const (
	Node        metadata.NodeID = 1
	Incarnation uint64          = 1
)

// Config configures a Quorum.
type Config struct {
	Site    string                  // see metadata.Image
	Name    string                  // name of the gateway
	Streams []metadata.StreamConfig // the streams already in the store
	// Epoch returns a leader epoch higher than that of any record in the partition.
	Epoch func(metadata.PartitionID) int32
	// PutStream makes a new or changed stream durable.
	PutStream func(metadata.StreamConfig) error
	// Apply receives each new image before Quorum.Image returns it, so that a stream has a leader as soon as
	// it is visible.
	Apply func(*metadata.Image)
}

// Quorum implements metadata.Quorum. Only changes to streams survive a restart.
type Quorum struct {
	cfg      Config
	watchers chans.Watchers

	proposing sync.Mutex
	image     atomic.Pointer[metadata.Image]
}

var _ metadata.Quorum = (*Quorum)(nil)

// New returns a quorum whose only member is registered and leads all partitions.
func New(c Config) *Quorum {
	image := metadata.NewImage()
	only := []metadata.NodeID{Node}
	image.Index = 1
	image.Site = c.Site
	// The metadata never asks for a backlog, so the gateway's own policy decides.
	image.Members[Node] = metadata.Member{ID: Node, Name: c.Name, Incarnation: Incarnation, Backlog: metadata.BacklogWaived}
	for _, config := range c.Streams {
		stream := &metadata.StreamState{Config: config}
		for n := range config.Partitions {
			epoch := c.Epoch(metadata.PartitionID{Stream: config.Name, Partition: n})
			stream.Partitions = append(stream.Partitions, metadata.PartitionState{Replicas: only, ISR: only, Leader: Node, LeaderEpoch: epoch})
		}
		image.Streams[config.Name] = stream
	}
	q := &Quorum{cfg: c}
	q.image.Store(image)
	return q
}

// Image implements metadata.Quorum.
func (q *Quorum) Image() *metadata.Image { return q.image.Load() }

// Watch implements metadata.Quorum.
func (q *Quorum) Watch() (changed <-chan struct{}, cancel func()) { return q.watchers.Watch() }

// Leader implements metadata.Quorum.
func (q *Quorum) Leader() (name string, self bool) { return q.Image().NameOf(Node), true }

// Propose implements metadata.Quorum. The only errors it returns are those of Config.PutStream.
func (q *Quorum) Propose(_ context.Context, c metadata.Change) (metadata.Result, error) {
	q.proposing.Lock()
	defer q.proposing.Unlock()
	image, r := apply(q.Image(), c)
	if c.PutStream != nil && r.Error == "" {
		if err := q.cfg.PutStream(image.Streams[c.PutStream.Config.Name].Config); err != nil {
			return metadata.Result{}, err
		}
	}
	q.cfg.Apply(image)
	q.image.Store(image)
	q.watchers.Wake()
	return r, nil
}

// apply is like controller.Apply, except that existing streams do not count against the limits when a table
// is created. Streams from the local config never go through the controller, and may exceed its limits.
func apply(before *metadata.Image, c metadata.Change) (*metadata.Image, metadata.Result) {
	if p := c.PutStream; p == nil || !metadata.IsTable(p.Config.Name) || before.Streams[p.Config.Name] != nil {
		return controller.Apply(before, before.Index+1, c)
	}
	bare := before.Clone()
	clear(bare.Streams)
	image, r := controller.Apply(bare, before.Index+1, c)
	maps.Copy(image.Streams, before.Streams)
	return image, r
}
