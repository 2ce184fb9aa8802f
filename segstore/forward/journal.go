package forward

import (
	"context"

	"cistern/gossip/metadata"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

// Journal takes a gateway's batches to their leaders. It is a [Forwarder] in a site, and a [Direct] on a standalone
// gateway. The methods are described at Forwarder.
type Journal interface {
	ingest.Journal
	Deliver(batches []*replica.Append)
	CheckAvailable(id metadata.PartitionID, acks metadata.Acks) error
	Status() Status
	Run(ctx context.Context) error
}

// siteView is the part of a Journal that needs only the site's metadata.
type siteView struct {
	image func() *metadata.Image
}

// Stream implements ingest.Journal.
func (v siteView) Stream(name string) (metadata.StreamConfig, bool) {
	s := v.image().Streams[name]
	if s == nil {
		return metadata.StreamConfig{}, false
	}
	return s.Config, true
}

// LeaderID implements ingest.Journal.
func (v siteView) LeaderID(p metadata.PartitionID) int32 {
	if state := v.image().Partition(p); state != nil {
		return int32(state.Leader)
	}
	return int32(metadata.NoNode)
}

// raiseAcks makes a batch use at least its stream's acks setting.
func (v siteView) raiseAcks(a *replica.Append) {
	if c, ok := v.Stream(a.Partition.Stream); ok {
		a.Acks = a.Acks.Stronger(c.Acks)
	}
}
