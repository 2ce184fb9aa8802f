// Package bridges runs the [[bridge]] sections of a gateway (docs/guides/bridges.md). Start with [New].
//
// Package source stores a bridge's inbound messages, and [mqttsink.Bridge] publishes its outbound ones. This package
// connects the two to the site. One gateway runs each bridge, and writes its positions and the state of its connection
// to a table. From there the others learn when to take over, and where to continue.
package bridges

import (
	"context"
	"fmt"
	"iter"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/auth"
	"cistern/bridge/auth/certs"
	"cistern/bridge/drain/mqttsink"
	"cistern/bridge/drain/pace"
	"cistern/bridge/interest"
	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/source"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/problem"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/replica/sitelog"
	"cistern/segstore/table"
)

// window is the maximum number of outbound messages in flight.
const window = 1024

// Config holds what the bridges need from their gateway.
type Config struct {
	File        *config.Config
	Live        func() *config.Config // File with the current routes and streams
	Credentials *certs.CredentialSet
	ACL         auth.Access // in which a bridge is the user with its name; may be nil
	Uplink      Uplink
	Site        Site
	Retained    Retained
	Table       *table.Table // see TableConfig
	Logs        *sitelog.Logs
	Routes      mqtt.Routes
	Records     *ingest.Accumulator
	Keeper      source.Keeper
	Report      func(problem.Problem)
	Interest    *interest.Registry
	Logger      *slog.Logger
}

// Uplink is implemented by uplink.Upstream, where the methods are documented.
type Uplink interface {
	Share() (client.Dialer, *pace.Limiter)
	IsV311() bool
}

// Site is implemented by site.Site, where the methods are documented.
type Site interface {
	Origin() string
	IsStandalone() bool
	WhileAssigned(ctx context.Context, bridge string, run func(context.Context) error) error
	GatewayOf(bridge string) string
	TakeBridge(ctx context.Context, bridge, from string) error
}

// Retained provides the site's committed retained messages.
type Retained interface {
	// Get returns the message of a topic, or nil if there is none. It returns an error if that is unknown at the moment.
	Get(topic string) (*record.Message, error)
	// IsCurrent implements mqttsink.Config.Current.
	IsCurrent(topic string, payload []byte) bool
	// Topics returns the topics that have a message.
	Topics() []string
}

// Server routes the inbound messages, and delivers them live. [mqtt.Server] implements it.
type Server interface {
	source.Router
	AwaitOlderValue(ctx context.Context, p metadata.PartitionID, topic string)
	PlanDelivery(*ingest.Sender, *batch.Record)
	PublishUnstored(p metadata.PartitionID, client string, r *batch.Record)
}

// Bridges holds the bridges of a gateway.
type Bridges []*bridge

type bridge struct {
	config.Bridge
	cfg     *Config
	creds   *certs.Credentials
	limiter *pace.Limiter // nil for a broker on site
	log     *slog.Logger
	start   positions              // of a new bridge, kept in case Begin can't save them
	running atomic.Pointer[halves] // nil while this gateway does not run the bridge
}

// halves holds the two directions of a running bridge. out owns the connection. It is nil if the bridge only reads,
// or is waiting for its positions.
type halves struct {
	in  *source.Source
	out *mqttsink.Bridge
}

// Check returns an error if the certificates or password files of a bridge can't be used.
func Check(c *config.Config) error {
	for _, b := range c.Bridges {
		if _, err := new(certs.CredentialSet).Open(b.TLS, b.PasswordFile); err != nil {
			return fmt.Errorf("bridge %s: %w", b.Name, err)
		}
	}
	return nil
}

// New returns the bridges in c.File. Its errors are those of Check.
func New(c Config) (all Bridges, err error) {
	for _, options := range c.File.Bridges {
		b := &bridge{Bridge: options, cfg: &c, start: positions{}, log: c.Logger.With("bridge", options.Name)}
		if b.creds, err = c.Credentials.Open(b.TLS, b.PasswordFile); err != nil {
			return nil, fmt.Errorf("bridge %s: %w", b.Name, err)
		}
		if !b.OnSite {
			b.Dial, b.limiter = c.Uplink.Share()
		}
		b.Origin = c.Site.Origin
		b.Keeper = c.Keeper
		b.Report = c.Report
		if c.ACL != nil {
			b.Permissions = c.ACL.Permissions(b.Name, "")
		}
		all = append(all, b)
	}
	return all, nil
}

// Run runs each bridge whenever it is assigned to this gateway, until ctx is canceled.
func (bs Bridges) Run(ctx context.Context, server Server) error {
	group, ctx := errgroup.WithContext(ctx)
	for _, b := range bs {
		run := func(ctx context.Context) error { return b.run(ctx, server) }
		group.Go(func() error { return b.cfg.Site.WhileAssigned(ctx, b.Name, run) })
		group.Go(func() error { return b.standBy(ctx) })
	}
	<-ctx.Done()
	return group.Wait()
}

// run runs the bridge on this gateway until ctx is canceled.
func (b *bridge) run(ctx context.Context, server Server) (err error) {
	var state sync.WaitGroup
	defer state.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	state.Go(func() { b.publishState(ctx) })
	defer b.running.Store(nil)

	h := new(halves)
	h.in = b.newSource(server, appender{b.cfg, server})
	h.in.SetUnstored(func(p metadata.PartitionID, r *batch.Record) { server.PublishUnstored(p, "", r) })
	h.in.SetRetained(func(topic string) (*record.Message, bool) {
		m, _ := b.cfg.Retained.Get(topic) // after an error, the broker's value is stored
		return m, h.out != nil && h.out.IsPending(m)
	})
	b.running.Store(&halves{in: h.in})
	if !b.Sends() {
		return h.in.Run(ctx)
	}
	for _, rule := range b.Topics.Outbound() { // the other broker's subscribers are waiting
		b.cfg.Interest.Add(rule.LocalFilter())
		defer b.cfg.Interest.Remove(rule.LocalFilter())
	}
	from, ok := b.awaitPositions(ctx)
	if !ok {
		return nil
	}
	if h.out, err = b.newSink(ctx, h.in, from); err != nil {
		return err
	}
	b.running.Store(h)
	b.runAndSave(ctx, h.out)
	return nil
}

// appender implements source.Appender.
type appender struct {
	cfg    *Config
	server Server
}

// AppendFrom keeps a retained message from overtaking an older one that waits on another gateway.
func (a appender) AppendFrom(ctx context.Context, from ingest.Sender, p metadata.PartitionID, r *batch.Record, c ingest.Completion, seq uint64) error {
	if r.IsRetained() {
		a.server.AwaitOlderValue(ctx, p, from.Topic)
	}
	a.server.PlanDelivery(&from, r)
	return a.cfg.Records.AppendFrom(ctx, from, p, r, c, seq)
}

// newSource returns the inbound half. to is nil if it will not run.
func (b *bridge) newSource(router source.Router, to source.Appender) *source.Source {
	s := source.New(b.Config, b.creds, router, to, b.log)
	if u := &b.cfg.File.Uplink; u.Upstream() == config.UpstreamMQTT {
		s.SetUplink(source.Uplink{URL: u.MQTT.URL, Prefix: u.MQTT.Prefix, IsV311: b.cfg.Uplink.IsV311})
	}
	return s
}

// newSink returns the outbound half, on whose connections in reads until ctx is canceled.
func (b *bridge) newSink(ctx context.Context, in *source.Source, from positions) (*mqttsink.Bridge, error) {
	broker := mqttsink.Config{
		URL: b.URL, FallbackURLs: b.FallbackURLs, ClientID: b.ClientID, User: b.User, Password: b.creds.Password, TLS: b.creds.TLS, ALPN: b.ALPN,
		Protocol: b.Protocol, KeepAlive: b.KeepAlive, StateTopic: b.RemoteStateTopic, QoS: 2, Window: window,
		Retain: b.Retain, Current: b.cfg.Retained.IsCurrent, Dial: b.Dial, Logger: b.log,
	}
	if len(b.Topics.Inbound()) > 0 {
		broker.Subscriber = in.Subscriber(ctx)
	}
	c := mqttsink.BridgeConfig{
		Name: b.Name, Topics: b.Topics, Omits: []string{b.Name}, CleanSession: b.LocalCleanSession, QueueQoS0: b.cfg.File.MQTT.QueueQoS0,
		Partitions: b.partitions, Positions: from, Retained: b.retained(), IsRetained: b.isRetained, IsUnrelated: b.isUnrelated, Limiter: b.limiter,
		OpenLog: func(p metadata.PartitionID) (mqttsink.Log, error) { return b.cfg.Logs.Open(p) },
	}
	for _, other := range b.cfg.File.Bridges {
		if other.Name == b.Name || !b.Topics.MayLoopWith(other.Topics) {
			continue
		}
		broker.Origin = b.Origin.OfBridges() // the two brokers may be the same, or connected
		if other.URL == b.URL {              // MQTT 3.1.1 has no place for the marker
			c.Omits = append(c.Omits, other.Name)
		}
	}
	return mqttsink.NewBridge(broker, c)
}

// partitions implements mqttsink.BridgeConfig.Partitions. A command needs a receipt from its device, which a broker
// can't give.
func (b *bridge) partitions() []metadata.PartitionID {
	return slices.DeleteFunc(b.cfg.Routes.Routable(), func(p metadata.PartitionID) bool { return metadata.IsDownlink(p.Stream) })
}

// isUnrelated implements mqttsink.BridgeConfig.IsUnrelated. Kafka clients can write any topic to any stream.
func (b *bridge) isUnrelated(stream string) bool {
	live := b.cfg.Live()
	for _, rule := range b.Topics.Outbound() {
		for _, route := range live.MQTT.Routes {
			if route.Stream == stream && packet.Overlap(route.Filter, rule.LocalFilter()) {
				return false
			}
			if topicmap.Covers(route.Filter, rule.LocalFilter()) {
				break
			}
		}
	}
	_, isDeclared := live.Stream(stream)
	return isDeclared && live.Kafka.Address == ""
}

// retained returns the value for mqttsink.BridgeConfig.Retained.
func (b *bridge) retained() iter.Seq[*record.Message] {
	outbound := b.Topics.ToRemote()
	return func(yield func(*record.Message) bool) {
		for _, topic := range b.cfg.Retained.Topics() {
			if _, rule := outbound.Map(topic); rule == nil {
				continue
			}
			m, _ := b.cfg.Retained.Get(topic) // after an error, the next connection sends it
			if topic == b.LocalStateTopic {   // the stored message predates this connection
				m = &record.Message{Topic: topic, Payload: []byte(client.StateUp), QoS: 1}
			}
			if m != nil && !metadata.IsDownlink(m.Partition.Stream) && !yield(m) {
				return
			}
		}
	}
}

// isRetained implements mqttsink.BridgeConfig.IsRetained.
func (b *bridge) isRetained(m *record.Message) bool {
	current, _ := b.cfg.Retained.Get(m.Topic) // when in doubt, an old value is not sent
	return current != nil && current.Partition == m.Partition && current.Offset == m.Offset
}

// FindLoop implements mqtt.Bridges. It does not matter which gateway runs a bridge.
func (bs Bridges) FindLoop(ctx context.Context, address netip.Addr, notice, filter string) string {
	for _, b := range bs {
		if b.newSource(b.cfg.Routes.Router(), nil).Loops(ctx, source.Bridge{Address: address, Notice: notice}, filter) {
			return b.URL
		}
	}
	return ""
}

// LocalTopic implements mqtt.Bridges.
func (bs Bridges) LocalTopic(name string, rejected *batch.Record) (string, error) {
	for _, b := range bs {
		if b.Name == name {
			return b.LocalTopic(rejected)
		}
	}
	return "", fmt.Errorf("there is no bridge %q anymore", name)
}

// Status returns the status of each bridge.
func (bs Bridges) Status() []api.Bridge {
	out := []api.Bridge{}
	for _, b := range bs {
		out = append(out, b.status())
	}
	return out
}

func (b *bridge) status() api.Bridge {
	s := api.Bridge{Name: b.Name, URL: b.URL, Gateway: b.cfg.Site.GatewayOf(b.Name), Connected: b.isConnected()}
	h := b.running.Load()
	if h == nil {
		return s
	}
	if len(b.Topics.Inbound()) > 0 {
		s.Inbound = new(h.in.Status())
		s.Error = s.Inbound.Error
	}
	if !b.Sends() {
		return s
	}
	if h.out == nil {
		s.Outbound = &status.BridgeOutbound{Stalled: "it waits for the site to read or save its position"}
		return s
	}
	s.Outbound = new(h.out.Status())
	if connected, failure := h.out.Connection(); !connected {
		s.Error = failure
	}
	return s
}
