package replica

import (
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
)

// directCommitter is the laneCommitter of a standalone gateway, which has no followers to wait for.
type directCommitter struct{ store *segstore.Store }

func (c *directCommitter) submit(g *leaderGroup) {
	g.group.Done = g.done
	c.store.Submit(&g.group)
}

func (c *directCommitter) pauseIfSlow(time.Duration) {}

// unsharedLogs is the logSharing of a standalone gateway. Its records are committed as soon as they are on disk, and it
// never deletes a stream, so there is nothing to hide or to store.
type unsharedLogs struct{}

func (unsharedLogs) saveStreamID(metadata.PartitionID, uint64) error { return nil }
func (unsharedLogs) share(*localReplica)                             {}
func (unsharedLogs) restoreHighWatermark(*segstore.Log)              {}
func (unsharedLogs) syncHighWatermark(*localReplica) error           { return nil }
