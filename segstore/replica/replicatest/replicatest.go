// Package replicatest provides the replicas of a standalone gateway, for tests.
package replicatest

import (
	"errors"

	"cistern/gossip/controller/standalone"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica"
)

// Standalone returns a manager that leads all partitions of the streams that store has now. Errors come from
// [replica.Manager.Apply].
func Standalone(store *segstore.Store) (*replica.Manager, error) {
	epoch := func(p metadata.PartitionID) int32 { return store.Log(p).Epoch() }
	image := standalone.New(standalone.Config{Streams: store.Streams(), Epoch: epoch}).Image()
	m := replica.NewManager(replica.Config{Store: store, Standalone: true})
	return m, errors.Join(m.Registered(standalone.Node, standalone.Incarnation), m.Apply(image))
}
