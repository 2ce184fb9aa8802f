package servers

import (
	"context"
	"fmt"
	"net/netip"

	"cistern/agent/admin/audit"
	"cistern/bridge/kafka/broker"
	"cistern/bridge/kafka/group"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore/table"
)

func (s *Servers) newKafkaConfig() broker.Config {
	c := broker.Config{
		Listener: s.config.Kafka,
		Site:     s.config.Gateway.Site,
		VIP:      s.config.Site.VIP().Addr(),
		Dir:      s.config.Gateway.Data,

		Image:        s.Upstream.Retirer.Image,
		Self:         s.nodeID,
		Logs:         func(p metadata.PartitionID) (broker.Log, error) { return s.Site.Logs.Open(p) },
		Shaper:       s.Time.Shaper(),
		Leader:       s.Site.Forward,
		Disk:         s.DiskQuota,
		Producers:    s.Site.Replicas.Producers,
		CreateStream: s.CreateStream,
		Size:         s.replicaSize,

		Accounts: s.Access,
		Access:   s.Access.ACL(),
		Routes:   s.Routes.List,

		Problems: s.Problems,
		Metrics:  s.Metrics,
		Logger:   s.Logger,
	}
	if s.config.KafkaHasUsers() {
		c.Auth = s.Access.Verifier
	}
	return c
}

// openKafka creates the consumer group coordinator and the Kafka server.
func (s *Servers) openKafka(c broker.Config) {
	offsets := s.Tables.Open(table.Config{Name: broker.OffsetsTable})
	s.groups = group.New(group.Config{Table: offsets, Users: s.Access.Verifier, MayReadMore: c.MayReadMore, Report: s.Problems.Report, Logger: s.Logger})
	c.Offsets = offsets
	c.Groups = s.groups
	s.kafka = broker.New(c)
}

func (s *Servers) nodeID() metadata.NodeID {
	self, _ := s.Site.Replicas.Self()
	return self
}

// replicaSize returns the size of a replica on this gateway.
func (s *Servers) replicaSize(p metadata.PartitionID) (bytes int64, ok bool) {
	log := s.Store.Log(p)
	if log == nil {
		return 0, false
	}
	return log.Bytes(), true
}

// CreateStream implements broker.Config.CreateStream.
func (s *Servers) CreateStream(ctx context.Context, c metadata.StreamConfig, user string, from netip.Addr) (err error) {
	record := audit.Record{Via: audit.ViaKafka, Who: audit.Anonymous, From: from.String(), Action: "stream.create"}
	if user != "" {
		record.Who = "user " + user
	}
	ctx, finish := s.Audit.Begin(ctx, record)
	audit.SetDetails(ctx, map[string]string{"stream": c.Name})
	defer func() { finish(audit.ResultOf(err)) }()
	if s.Upstream.Retirer.IsRetired(c.Name) {
		return fmt.Errorf("%w: the stream %q is retired: choose another name, or declare it in the config again", metadata.ErrNotAllowed, c.Name)
	}
	if err := s.config.CheckStreamTopic(c); err != nil {
		return fmt.Errorf("%w: the stream %q %w", metadata.ErrNotAllowed, c.Name, err)
	}
	c.FirstTarget = s.config.FirstTarget(&c)
	c.FromClient = true
	if _, err := s.Site.Submit(ctx, metadata.Change{PutStream: &metadata.PutStream{Config: c}}); err != nil {
		return err
	}
	chans.Wake(s.routesChanged)
	return s.Upstream.AddStream(c.Name)
}
