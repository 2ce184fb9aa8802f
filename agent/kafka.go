package agent

import (
	"context"

	"cistern/agent/host/listen"
	"cistern/agent/part"
	"cistern/bridge/drain/rebatch"
	"cistern/bridge/kafka/broker"
	"cistern/bridge/kafka/group"
	"cistern/gossip/metadata"
	"cistern/segstore/table"
)

// kafkaServer serves Kafka clients. It is the zero value on a standalone gateway without a Kafka listener.
type kafkaServer struct {
	*broker.Server
	groups *group.Coordinator
}

// openKafka creates the Kafka server. In a multi-node site every gateway has one, because it may have to
// coordinate consumer groups whose clients are connected to other gateways.
func (a *Agent) openKafka() error {
	if !a.hasPeers() && a.config.Kafka.Address == "" {
		return nil
	}
	offsets := a.openTable(table.Config{Name: broker.OffsetsTable})
	groups := group.Config{Table: offsets, Users: a.users, Report: a.mqtt.Report, Logger: a.log}
	groups.MayReadMore = func(user, other string) bool { return a.kafka.Server.MayReadMore(user, other) }
	a.kafka.groups = group.New(groups)
	c := broker.Config{
		Listener: a.config.Kafka, Site: a.config.Gateway.Site, VIP: a.config.Site.VIP().Addr(),
		Image:  func() *metadata.Image { return a.upstream.Retirer.Image() },
		Leader: a.site.Forward, Producers: a.site.Replicas.Producers,
		Self:   func() metadata.NodeID { self, _ := a.site.Replicas.Self(); return self },
		Logs:   func(p metadata.PartitionID) (broker.Log, error) { return a.site.Logs.Open(p) },
		Shaper: rebatch.New(rebatch.Config{BootAt: a.bootTimes.BootAt}),
		Groups: a.kafka.groups, Offsets: offsets,
		CreateStream: a.createStream, Dir: a.config.Gateway.Data, Size: a.replicaSize,
		Logger: a.log,
	}
	if a.hasPeers() {
		c.Dial = a.site.Port.Dial
	} else {
		c.Idle = a.store.IsIdle
	}
	if a.config.KafkaHasUsers() {
		c.Auth = a.users
	}
	c.Accounts, c.LateAuth = a.users.Account, a.verifierIfUsers
	if path := a.config.MQTT.ACLFile; path != "" {
		c.Access = a.acls[path]
	}
	c.Routes, c.Problems, c.Metrics, c.Disk = a.routes, &a.mqtt, a.metrics, a.diskQuota
	a.kafka.Server = broker.New(c)
	return nil
}

// startGroups starts the consumer group coordinator, which serves the clients of all gateways.
func (a *Agent) startGroups(parts *supervisor) {
	if a.kafka.Server == nil {
		return
	}
	parts.start(part.ConsumerGroups, a.kafka.groups.Run)
	if a.hasPeers() {
		parts.start(part.ForwardedRequests, func(ctx context.Context) error {
			return a.kafka.ServePeers(ctx, a.site.Port.Listener(broker.Protocol))
		})
	}
}

// serveKafka starts serving Kafka clients if a listener is configured.
func (a *Agent) serveKafka(parts *supervisor) error {
	if a.config.Kafka.Address == "" || a.refusesClients.Load() {
		return nil
	}
	if err := a.kafka.Listen(); err != nil {
		return listen.Explain(listen.KeyKafka, err)
	}
	a.log.Info("kafka: listening", "address", a.kafka.Addr().String())
	parts.start(part.Kafka, a.site.WhileMember(a.kafka.Run))
	return nil
}

// replicaSize returns the size of a replica on this gateway.
func (a *Agent) replicaSize(p metadata.PartitionID) (bytes int64, ok bool) {
	log := a.store.Log(p)
	if log == nil {
		return 0, false
	}
	return log.Bytes(), true
}
