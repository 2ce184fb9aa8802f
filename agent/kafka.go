package agent

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"cistern/agent/listen"
	"cistern/bridge/broker"
	"cistern/bridge/broker/group"
	"cistern/bridge/drain/shape"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica"
	"cistern/segstore/table"
)

// kafkaServer serves Kafka clients. It is zero without a site and a listener for them.
type kafkaServer struct {
	*broker.Server
	groups   *group.Coordinator
	alone    atomic.Pointer[metadata.Image] // a gateway on its own, described as a site
	creating sync.Mutex                     // held while createOwnStream runs
}

// openKafka makes the server for Kafka clients. On a site each gateway has one, since it may coordinate the consumer groups
// of clients at other gateways.
func (a *Agent) openKafka() error {
	if a.site == nil && a.config.Kafka.Address == "" {
		return nil
	}
	offsets := a.openTable(table.Config{Name: broker.OffsetsTable})
	groups := group.Config{Table: offsets, Report: a.mqtt.Report, Logger: a.log}
	if a.users != nil {
		groups.Users = a.users
	}
	a.kafka.groups = group.New(groups)
	standalone := replica.NewStandalone(a.store)
	c := broker.Config{
		Listener: a.config.Kafka,
		Site:     a.config.Gateway.Site,
		Image:    a.kafka.alone.Load,
		Self:     func() metadata.NodeID { return ownNode },
		Leader:   standalone, Producers: standalone.Producers,
		Logs:   a.findKafkaLog,
		Shaper: shape.New(shape.Config{BootAt: a.bootTimes.BootAt, Logger: a.log}),
		Groups: a.kafka.groups, Offsets: offsets,
		CreateStream: a.createStream, Folder: a.config.Gateway.Data, Size: a.sizeOf,
		Logger: a.log,
	}
	if a.site == nil {
		a.kafka.alone.Store(a.describeAlone())
		c.IsIdle = a.store.IsIdle
	} else {
		c.Image, c.Dial, c.Leader = a.site.Image, a.site.Port.Dial, a.site.Forward
		c.Producers, c.Floating = a.site.Replicas.Producers, a.config.Site.Floating().Addr()
		c.Self = func() metadata.NodeID { self, _ := a.site.Replicas.Self(); return self }
	}
	if a.config.KafkaHasUsers() {
		c.Auth = a.users
	}
	if a.users != nil {
		c.Accounts = a.users.Account
	}
	if a.access != nil {
		c.Access = a.access
	}
	c.Routes, c.Problems, c.Metrics, c.Flash = a.routes, &a.mqtt, a.metrics, a.flashShares
	a.kafka.Server = broker.New(c)
	return nil
}

// startGroups starts the coordinator of consumer groups, for clients of all gateways.
func (a *Agent) startGroups(parts *supervisor) {
	if a.kafka.Server == nil {
		return
	}
	parts.start("consumer groups", a.kafka.groups.Run)
	if a.site != nil {
		parts.start("forwarded requests", func(ctx context.Context) error {
			return a.kafka.ServePeers(ctx, a.site.Port.Listener(broker.Protocol))
		})
	}
}

// serveKafka starts to serve Kafka clients, if there is a listener for them.
func (a *Agent) serveKafka(parts *supervisor) error {
	if a.config.Kafka.Address == "" {
		return nil
	}
	if err := a.kafka.Listen(); err != nil {
		return listen.Explain(listen.KeyKafka, err)
	}
	a.log.Info("kafka: listening", "address", a.kafka.Addr().String())
	parts.start("kafka", a.site.WhileMember(a.kafka.Run))
	return nil
}

// sizeOf returns the size of a replica on this gateway.
func (a *Agent) sizeOf(p metadata.PartitionID) (bytes int64, ok bool) {
	log := a.store.Log(p)
	if log == nil {
		return 0, false
	}
	return log.Bytes(), true
}

// findKafkaLog returns a partition's log for Kafka clients.
func (a *Agent) findKafkaLog(p metadata.PartitionID) (broker.Log, error) {
	if a.site != nil {
		return a.site.Logs.Open(p)
	}
	if log := a.store.Log(p); log != nil {
		return broker.OwnLog{Log: log}, nil
	}
	return nil, fmt.Errorf("%s: %w", p, segstore.ErrUnknownStream)
}

// ownNode is the node ID of a gateway without a site.
const ownNode metadata.NodeID = 1

// describeAlone describes a gateway without a site as a site with one member.
func (a *Agent) describeAlone() *metadata.Image {
	image := metadata.NewImage()
	image.Site = fmt.Sprintf("%x", a.store.ID())
	image.Members[ownNode] = metadata.Member{ID: ownNode, Name: a.config.Gateway.Name, Version: a.version}
	only := []metadata.NodeID{ownNode}
	for _, c := range a.store.Streams() {
		stream := &metadata.StreamState{Config: c, Partitions: make([]metadata.PartitionState, c.Partitions)}
		for i := range stream.Partitions {
			p := &stream.Partitions[i]
			p.Replicas, p.ISR, p.Leader = only, only, ownNode
			if log := a.store.Log(metadata.PartitionID{Stream: c.Name, Partition: int32(i)}); log != nil {
				p.LeaderEpoch = log.Epoch()
			}
		}
		image.Streams[c.Name] = stream
	}
	return image
}
