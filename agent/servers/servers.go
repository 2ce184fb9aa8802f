// Package servers runs a gateway's servers for MQTT and Kafka clients. It configures them with the gateway's other
// parts; the protocols are in bridge/mqtt and bridge/kafka/broker.
package servers

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/VictoriaMetrics/metrics"

	"cistern/agent/access"
	"cistern/agent/admin/audit"
	"cistern/agent/bridges"
	"cistern/agent/config"
	"cistern/agent/host/clock"
	"cistern/agent/host/listen"
	"cistern/agent/part"
	"cistern/agent/site"
	"cistern/agent/streams"
	"cistern/agent/uplink"
	"cistern/bridge/downlink"
	"cistern/bridge/interest"
	"cistern/bridge/kafka/broker"
	"cistern/bridge/kafka/group"
	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/relay"
	"cistern/bridge/mqtt/roster"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/quota"
	"cistern/segstore"
	"cistern/segstore/ingest"
	"cistern/segstore/table"
)

// Parts holds the parts of a gateway that its servers use.
type Parts struct {
	Store     *segstore.Store
	DiskQuota *quota.Disk
	Site      *site.Site
	Time      *clock.Timekeeper
	Records   *ingest.Accumulator
	Interest  *interest.Registry
	Relay     *relay.Relay
	Budget    *ingest.Budget // nil if the disk does not wear
	Keeper    mqtt.Keeper
	Tables    *streams.Tables
	Sessions  *table.Table
	Routes    *streams.Routes
	Retained  *streams.Retained
	Access    *access.Control
	Upstream  *uplink.Upstream
	Bridges   bridges.Bridges
	Downlink  *downlink.Downlink

	Audit    *audit.Log
	Problems *mqtt.Problems
	Roster   *roster.Roster
	Metrics  *metrics.Set
	Logger   *slog.Logger

	SaveRoster func() // see roster.File.Save
}

// Servers serves other gateways from Start, and clients from Listen.
type Servers struct {
	Parts
	config *config.Config

	mqttConfig    mqtt.Config
	sessionConfig session.Config
	kafka         *broker.Server // nil if it would have no clients, like groups
	groups        *group.Coordinator
	peers         *peers // nil on a standalone gateway

	routesChanged chan struct{} // wakes followRoutes

	reloadMu sync.Mutex     // held by Listen and Reload
	live     *config.Config // that of the last Reload, or nil

	// Listen sets these, mqtt last. Other goroutines read them only once mqtt holds a server.
	admitsClients bool
	sessions      *session.Durable
	mqtt          atomic.Pointer[mqtt.Server]
}

// New opens the servers' tables. version is that of the binary.
func New(c *config.Config, version string, parts Parts) *Servers {
	s := &Servers{Parts: parts, config: c, routesChanged: make(chan struct{}, 1)}
	s.mqttConfig = s.newMQTTConfig(version)
	s.sessionConfig = s.newSessionConfig()
	kafka := s.newKafkaConfig()
	if site := s.Site.Replicated; site != nil {
		s.peers = &peers{site, c.Gateway.Name}
		s.mqttConfig.Site = s.peers
		s.mqttConfig.VirtualIP = c.Site.VIP().Addr()
		s.sessionConfig.Alive = s.peers.isAlive
		kafka.Dial = site.Port.Dial
		s.openKafka(kafka) // it may have to coordinate consumer groups whose clients are connected to other gateways
	} else if c.Kafka.Address != "" {
		kafka.Idle = s.Store.IsIdle
		s.openKafka(kafka)
	}
	return s
}

// Start starts the parts that serve the clients of all gateways.
func (s *Servers) Start(start part.StartFunc) {
	if s.groups != nil {
		start(part.ConsumerGroups, s.groups.Run)
	}
	if p := s.peers; p != nil {
		start(part.Relay, s.exchangeMessages)
		start(part.Interest, s.exchangeInterest)
		start(part.ForwardedRequests, func(ctx context.Context) error { return s.kafka.ServePeers(ctx, p.site.Port.Listener(broker.Protocol)) })
	}
}

// Listen creates the MQTT server, opens the listeners, and starts serving Kafka clients. Unless admitsClients is set, it
// opens none. The site must have the streams of the routes.
func (s *Servers) Listen(start part.StartFunc, admitsClients bool) error {
	s.reloadMu.Lock()
	defer s.reloadMu.Unlock()
	s.admitsClients = admitsClients
	server := s.newMQTT()
	if err := server.Listen(); err != nil {
		return listen.Explain(listen.KeyMQTT, err)
	}
	if s.servesKafka() {
		if err := s.kafka.Listen(); err != nil {
			return listen.Explain(listen.KeyKafka, err)
		}
	}
	if s.live != nil {
		s.applyLive(server)
	}
	if s.servesKafka() {
		s.Logger.Info("kafka: listening", "address", s.kafka.Addr().String())
		start(part.Kafka, s.Site.WhileMember(s.kafka.Run))
	}
	s.mqtt.Store(server)
	return nil
}

func (s *Servers) servesKafka() bool { return s.config.Kafka.Address != "" && s.admitsClients }

// Reload applies the ACLs and CRLs of live, a result of config.Config.WithLive, to all clients. It may be called before Listen.
func (s *Servers) Reload(live *config.Config) {
	s.reloadMu.Lock()
	defer s.reloadMu.Unlock()
	s.live = live
	s.Access.SetACLs(live, func() {
		if server := s.MQTT(); server != nil {
			s.applyLive(server)
		}
	})
}

// applyLive passes s.live to the listeners, which must be open.
func (s *Servers) applyLive(server *mqtt.Server) {
	server.Reload(s.live.MQTT.Listeners, s.Access.ListenerACLs())
	if s.servesKafka() {
		s.kafka.SetCRLFile(s.live.Kafka.CRLFile)
	}
}

// ServeMQTT starts serving devices. Call it after Listen.
func (s *Servers) ServeMQTT(start part.StartFunc) {
	if s.peers != nil {
		start(part.VirtualIP, s.peers.site.VIP.Run) // stops after the MQTT server, so that devices see their connections close
	}
	start(part.MQTT, s.Site.WhileMember(s.MQTT().Run))
	start(part.Routes, s.followRoutes)
}

// Reroute applies the current routes and streams to MQTT clients and bridges; see [mqtt.Server.Reroute]. Routes to a stream that the site
// lacks apply once it has that stream. It may be called before Listen.
func (s *Servers) Reroute(ctx context.Context) {
	if server := s.MQTT(); server != nil {
		server.Reroute(ctx)
	} else {
		chans.Wake(s.routesChanged) // Listen may have read the previous routes
	}
}

// followRoutes calls Reroute for those who must not wait for it, until ctx is canceled.
func (s *Servers) followRoutes(ctx context.Context) error {
	for chans.Await(ctx, s.routesChanged) == nil {
		s.Reroute(ctx)
	}
	return nil
}

// MQTT returns the MQTT server, or nil until Listen has succeeded.
func (s *Servers) MQTT() *mqtt.Server { return s.mqtt.Load() }

// SessionStore returns the sessions of the MQTT server, which must exist.
func (s *Servers) SessionStore() *session.Durable { return s.sessions }

// AdmitsClients reports whether the gateway has opened its listeners.
func (s *Servers) AdmitsClients() bool { return s.MQTT() != nil && s.admitsClients }
