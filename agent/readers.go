package agent

import (
	"context"
	"fmt"
	"net/netip"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"cistern/agent/config"
	"cistern/agent/status"
	"cistern/bridge/mqtt/source"
)

// reader reads an external broker. On a site one gateway does that at a time. If it fails, the next one connects with
// the same client ID, and gets the broker's session with all unacknowledged messages.
type reader struct {
	config source.Config
	make   func() (*source.Source, error)
	source atomic.Pointer[source.Source] // nil while another gateway reads
}

func (a *Agent) newReaders(to source.Appender) (all []*reader, err error) {
	for _, s := range a.config.MQTT.Sources {
		login, err := a.logins.Open(s.TLS, s.PasswordFile)
		if err != nil {
			return nil, fmt.Errorf("mqtt source %s: %w", s.URL, err)
		}
		r := &reader{config: s, make: func() (*source.Source, error) {
			src, err := source.New(s, login, a.router(), to, a.log)
			if m := &a.config.Uplink.MQTT; err == nil && a.config.Uplink.Centre() == config.CentreMQTT {
				src.SetUplink(source.Uplink{URL: m.URL, Prefix: m.Prefix, Origin: a.origin, IsV311: a.outbox.IsV311})
			}
			return src, err
		}}
		if _, err := r.make(); err != nil { // report mistakes at the start
			return nil, err
		}
		all = append(all, r)
	}
	return all, nil
}

// loopOf implements mqtt.Config.LoopOf. It does not matter which gateway of the site reads the source.
func (a *Agent) loopOf(ctx context.Context, bridge netip.Addr, notice, filter string) string {
	for _, c := range a.config.MQTT.Sources {
		login, err := c.TLS.Open(c.PasswordFile)
		if err != nil {
			continue
		}
		s, err := source.New(c, login, nil, nil, a.log)
		if err == nil && s.Loops(ctx, source.Bridge{Address: bridge, Notice: notice}, filter) {
			return c.URL
		}
	}
	return ""
}

// readBrokers reads external brokers until ctx ends.
func (a *Agent) readBrokers(ctx context.Context) error {
	group, reading := errgroup.WithContext(ctx)
	for _, r := range a.readers {
		group.Go(func() error { return a.site.WhileReader(reading, r.config.URL, r.read) })
	}
	if err := group.Wait(); err != nil && ctx.Err() == nil {
		return err
	}
	<-ctx.Done()
	return nil
}

// read reads until ctx ends.
func (r *reader) read(ctx context.Context) error {
	s, err := r.make()
	if err != nil {
		return err
	}
	r.source.Store(s)
	defer r.source.Store(nil)
	return s.Run(ctx)
}

// status returns the state of the connection to the broker. While another gateway reads, it has only the URL.
func (r *reader) status() source.Status {
	if s := r.source.Load(); s != nil {
		return s.Status()
	}
	return source.Status{URL: r.config.URL, Subscriptions: []source.Subscription{}}
}

// sourceStatus returns the status of external brokers.
func (a *Agent) sourceStatus() []status.Source {
	out := []status.Source{}
	for _, r := range a.readers {
		out = append(out, status.Source{Status: r.status(), Reader: a.site.Reader(r.config.URL)})
	}
	return out
}
