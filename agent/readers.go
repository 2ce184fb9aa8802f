package agent

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/mqtt/source"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// reader reads from an external broker. Only one gateway in a site does so at a time. If it fails, the next
// one connects with the same client ID and resumes the broker's session, including all unacknowledged
// messages.
type reader struct {
	config    source.Config
	newSource func() (*source.Source, error)
	source    atomic.Pointer[source.Source] // nil while another gateway is reading
}

func (a *Agent) newReaders(to source.Appender) (all []*reader, err error) {
	for _, s := range a.config.MQTT.Sources {
		creds, err := a.credentials.Open(s.TLS, s.PasswordFile)
		if err != nil {
			return nil, fmt.Errorf("mqtt source %s: %w", s.URL, err)
		}
		r := &reader{config: s, newSource: func() (*source.Source, error) {
			src, err := source.New(s, creds, a.router(), to, a.log)
			if err == nil {
				a.wireSource(src)
			}
			return src, err
		}}
		if _, err := r.newSource(); err != nil { // report config errors at startup
			return nil, err
		}
		all = append(all, r)
	}
	return all, nil
}

// wireSource connects a source to the site's retained messages, subscribers and uplink.
func (a *Agent) wireSource(s *source.Source) {
	s.SetRetained(a.retainedOnSite)
	s.SetUnstored(func(p metadata.PartitionID, r *batch.Record) {
		if server := a.mqtt.Load(); server != nil {
			server.PublishUnstored(p, r)
		}
	})
	if m := &a.config.Uplink.MQTT; a.config.Uplink.Upstream() == config.UpstreamMQTT {
		s.SetUplink(source.Uplink{URL: m.URL, Prefix: m.Prefix, Topics: m.Rules(), Origin: a.origin, IsV311: a.upstream.IsV311})
	}
}

// runBridge allows the uplink to connect if it is a bridge, and stores its inbound messages until ctx is
// canceled.
func (a *Agent) runBridge(ctx context.Context) {
	m := &a.config.Uplink.MQTT
	var state sync.WaitGroup
	defer state.Wait()
	state.Go(func() {
		a.publishState(ctx, stateTopic{topic: m.LocalStateTopic, from: m.URL, state: func() (up, active bool) {
			return a.upstream.UplinkState() == status.UplinkUp, a.upstream.HasBridgeID()
		}})
	})
	if len(m.Topics.Inbound()) == 0 {
		a.upstream.StartBridge(nil)
		return
	}
	s := source.NewShared(ctx, m.Inbound(), m.StaleFilters(), a.router(), a.ingest, a.log)
	a.wireSource(s)
	a.bridge.Store(s)
	a.upstream.StartBridge(s)
	<-ctx.Done()
	s.Wait()
}

// findLoop implements mqtt.Config.FindLoop. It does not matter which gateway of the site reads the source.
func (a *Agent) findLoop(ctx context.Context, bridge netip.Addr, notice, filter string) string {
	sources := a.config.MQTT.Sources
	if m := &a.config.Uplink.MQTT; m.IsBridge() {
		sources = append(slices.Clone(sources), m.Inbound())
	}
	for _, c := range sources {
		creds, err := c.TLS.Open(c.PasswordFile)
		if err != nil {
			continue
		}
		s, err := source.New(c, creds, nil, nil, a.log)
		if err == nil && s.Loops(ctx, source.Bridge{Address: bridge, Notice: notice}, filter) {
			return c.URL
		}
	}
	return ""
}

// readBrokers reads from the external brokers until ctx is canceled.
func (a *Agent) readBrokers(ctx context.Context) error {
	group, reading := errgroup.WithContext(ctx)
	for _, r := range a.readers {
		group.Go(func() error { return a.site.WhileReader(reading, r.config.URL, r.read) })
		group.Go(func() error {
			a.publishState(reading, stateTopic{topic: r.config.LocalStateTopic, state: func() (up, active bool) {
				return r.status().Connected, r.source.Load() != nil
			}})
			return nil
		})
	}
	group.Go(func() error { a.runBridge(reading); return nil })
	if err := group.Wait(); err != nil && ctx.Err() == nil {
		return err
	}
	<-ctx.Done()
	return nil
}

// read reads from the broker until ctx is canceled.
func (r *reader) read(ctx context.Context) error {
	s, err := r.newSource()
	if err != nil {
		return err
	}
	r.source.Store(s)
	defer r.source.Store(nil)
	return s.Run(ctx)
}

// status returns the state of the broker connection. While another gateway is reading, only the URL is set.
func (r *reader) status() status.MQTTSource {
	if s := r.source.Load(); s != nil {
		return s.Status()
	}
	return status.MQTTSource{URL: r.config.URL, Subscriptions: []status.SourceSubscription{}}
}

// sourceStatus returns the status of external brokers.
func (a *Agent) sourceStatus() []api.Source {
	out := []api.Source{}
	for _, r := range a.readers {
		out = append(out, api.Source{MQTTSource: r.status(), Reader: a.site.Reader(r.config.URL)})
	}
	if s := a.bridge.Load(); s != nil && a.upstream.HasBridgeID() {
		out = append(out, api.Source{MQTTSource: s.Status()})
	}
	return out
}
